//! Errors of commands with the exit codes of etcdctl.

use std::fmt::{self, Display};
use std::io;
use std::process::ExitCode;

use urd_base::error::Rejected;
use urd_settings::url_credentials;

/// An error that ends the program.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    /// The error message. `None` if the command has already printed its error, and only the exit
    /// code is needed.
    text: Option<String>,
    /// Whether the same command may succeed later, without a change by the user.
    is_transient: bool,
    /// Why the server has rejected a unary call.
    rejection: Option<Rejected>,
}

impl Failure {
    /// A general failure with exit code 1, such as a refused request.
    pub(crate) fn error(text: impl Display) -> Failure {
        Failure::with_exit_code(1, text)
    }

    /// A failure with exit code 2, as after a failed login or a failed renewal of a lease.
    pub(crate) fn connection(text: impl Display) -> Failure {
        Failure::with_exit_code(2, text)
    }

    /// The failure for invalid standard input of `txn` or `watch`.
    pub(crate) fn invalid_input(text: impl Display) -> Failure {
        Failure::with_exit_code(3, text)
    }

    pub(crate) fn bad_flag_value(text: impl Display) -> Failure {
        Failure::with_exit_code(4, text)
    }

    /// A failure with exit code 5, as after a signal or a canceled watch.
    pub(crate) fn interrupted(text: impl Display) -> Failure {
        Failure::with_exit_code(5, text)
    }

    /// The failure for missing, surplus or conflicting arguments, with exit code 128.
    pub(crate) fn bad_arguments(text: impl Display) -> Failure {
        Failure::with_exit_code(128, text)
    }

    /// A failure with only an exit code, for an error that is printed already.
    pub(crate) fn silent_exit(code: u8) -> Failure {
        Failure { code, text: None, is_transient: false, rejection: None }
    }

    pub(crate) fn with_exit_code(code: u8, text: impl Display) -> Failure {
        Failure { code, text: Some(text.to_string()), is_transient: false, rejection: None }
    }

    /// Changes the error's text to `what (text)`, where `what` names the failed step.
    pub(crate) fn context(self, what: &str) -> Failure {
        Failure { text: self.text.map(|text| format!("{what} ({text})")), ..self }
    }

    /// Appends `advice` if the error's text contains `symptom`.
    pub(crate) fn advise_on(self, symptom: &str, advice: &str) -> Failure {
        let advise =
            |text: String| if text.contains(symptom) { format!("{text}; {advice}") } else { text };
        Failure { text: self.text.map(advise), ..self }
    }

    pub(crate) fn set_exit_code(self, code: u8) -> Failure {
        Failure { code, ..self }
    }

    /// Marks an error that may pass by itself, such as a timeout or an election.
    pub(crate) fn transient(self) -> Failure {
        Failure { is_transient: true, ..self }
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.is_transient
    }

    pub(crate) fn with_rejection(self, rejection: Option<Rejected>) -> Failure {
        Failure { rejection, ..self }
    }

    pub(crate) fn is(&self, rejection: Rejected) -> bool {
        self.rejection == Some(rejection)
    }

    pub(crate) fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.code)
    }
}

/// Unless the command `has_succeeded`, fails with `exit_code` and no message: the command has
/// printed its errors already.
pub(crate) fn succeed_or_exit(has_succeeded: bool, exit_code: u8) -> Result<(), Failure> {
    if has_succeeded { Ok(()) } else { Err(Failure::silent_exit(exit_code)) }
}

/// Refuses endpoints with credentials, which would not be used, but printed.
pub(crate) fn without_credentials(endpoints: Vec<String>) -> Result<Vec<String>, Failure> {
    if url_credentials::are_in_endpoints(&endpoints.join(",")) {
        let refusal = url_credentials::REFUSAL;
        return Err(Failure::bad_arguments(format!("{refusal}, and log in with the flags")));
    }
    Ok(endpoints)
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text().unwrap_or_default())
    }
}

impl From<io::Error> for Failure {
    /// Reports an I/O error as a failure to write to standard output. Do not use it for other I/O
    /// errors.
    fn from(error: io::Error) -> Failure {
        Failure::error(format!("cannot write the result: {error}"))
    }
}
