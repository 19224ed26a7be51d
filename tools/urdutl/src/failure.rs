//! Errors and their exit codes: damaged data, or data that could not be read. Under the name
//! `etcdutl` the codes are those of etcdutl.

use std::io::{self, Write};
use std::process::ExitCode;

use urd_base::error::Rejected;
use urd_cli::command_line::is_invoked_as;
use urd_engine::EngineError;
use urd_member::raft::Fatal;
use urd_start::data_dir::DataDirError;
use urd_store::{Damage, StoreFault};
use urd_wal::ReadError;

#[derive(Debug)]
pub(crate) enum Failure {
    /// The data is damaged. Each string is one line that describes damage.
    Damaged(Vec<String>),
    /// The command cannot do its work for a reason other than damage, such as an I/O error or a
    /// missing file.
    Unusable(String),
    /// Another process, such as a running server, holds the lock on the data directory or the
    /// database.
    InUse(String),
    /// Flags or arguments do not fit together.
    Arguments(String),
    /// The command does not support the format that `--write-out` names.
    Format(String),
    /// The reader of standard output has closed the pipe, as `head` does. This has no message.
    Closed,
}

impl Failure {
    pub(crate) fn damaged(what: impl ToString) -> Failure {
        Failure::Damaged(vec![what.to_string()])
    }

    /// Fails with a line for each of `faults`, if there are any.
    pub(crate) fn damaged_if_any(faults: &[impl ToString]) -> Result<(), Failure> {
        if faults.is_empty() {
            return Ok(());
        }
        Err(Failure::Damaged(faults.iter().map(ToString::to_string).collect()))
    }

    pub(crate) fn unusable(why: impl ToString) -> Failure {
        Failure::Unusable(why.to_string())
    }

    pub(crate) fn message_lines(&self) -> &[String] {
        match self {
            Failure::Damaged(lines) => lines,
            Failure::Closed => &[],
            Failure::Unusable(line)
            | Failure::InUse(line)
            | Failure::Arguments(line)
            | Failure::Format(line) => std::slice::from_ref(line),
        }
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Failure::Damaged(_) => 1,
            _ if !is_etcdutl() => 2,
            Failure::Unusable(_) | Failure::InUse(_) | Failure::Closed => 1,
            Failure::Format(_) => 4,
            Failure::Arguments(_) => 128,
        })
    }
}

impl From<io::Error> for Failure {
    /// Converts an error of writing to standard output. Other I/O errors need a context, such as a
    /// path.
    fn from(error: io::Error) -> Failure {
        if urd_cli::output::is_closed(&error) {
            return Failure::Closed;
        }
        Failure::Unusable(format!("cannot write the result: {error}"))
    }
}

impl From<DataDirError> for Failure {
    fn from(error: DataDirError) -> Failure {
        match error {
            DataDirError::InUse(_) => Failure::InUse(error.to_string()),
            DataDirError::Identity { .. }
            | DataDirError::LogWithoutIdentity(_)
            | DataDirError::LostLogEnd { .. } => Failure::damaged(error),
            _ => Failure::unusable(error),
        }
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Failure {
        match error {
            EngineError::Damaged(_) => Failure::damaged(error),
            _ => Failure::unusable(error),
        }
    }
}

impl From<urd_wal::OpenError> for Failure {
    fn from(error: urd_wal::OpenError) -> Failure {
        match error {
            urd_wal::OpenError::Damaged(_) | urd_wal::OpenError::LostEnd(_) => {
                Failure::damaged(error)
            }
            urd_wal::OpenError::Unusable(_)
            | urd_wal::OpenError::Version { .. }
            | urd_wal::OpenError::Full { .. }
            | urd_wal::OpenError::Io { .. } => Failure::unusable(error),
        }
    }
}

impl From<Fatal> for Failure {
    fn from(error: Fatal) -> Failure {
        match error {
            Fatal::Damaged(damage) => damage.into(),
            Fatal::Read(ReadError::Io { .. }) => Failure::unusable(error),
            newer if newer.is_newer() => Failure::unusable(newer),
            other => Failure::damaged(other),
        }
    }
}

impl From<StoreFault> for Failure {
    fn from(fault: StoreFault) -> Failure {
        if fault.is_newer() { Failure::unusable(fault) } else { Failure::damaged(fault) }
    }
}

impl From<Rejected> for Failure {
    fn from(rejected: Rejected) -> Failure {
        Failure::unusable(rejected)
    }
}

pub(crate) fn is_etcdutl() -> bool {
    is_invoked_as("etcdutl")
}

/// Prints an error or a warning to standard error. Under the name `etcdutl`, errors begin with
/// "Error".
pub(crate) fn complain(text: &str) {
    let prefix = if is_etcdutl() && !text.starts_with("warning: ") { "Error" } else { "urdutl" };
    // A failed write to standard error is ignored: the exit code still reports the error.
    writeln!(io::stderr(), "{prefix}: {text}").ok();
}

impl From<Box<Damage>> for Failure {
    fn from(damage: Box<Damage>) -> Self {
        Failure::damaged(damage.with_remedy())
    }
}
