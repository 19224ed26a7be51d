//! The flags with which a member logs in at a cluster.

use urd_base::source::{Login, Password};

use super::failure::ConfigFailure;
use super::names;
use super::origin::FlagOrigin;
use super::settings::FlagValues;

/// The names of the flags of one login.
pub(super) struct LoginFlagNames {
    pub(super) user: &'static str,
    pub(super) password: &'static str,
    pub(super) password_file: &'static str,
}

impl LoginFlagNames {
    /// Fails if the password is on the command line.
    pub(super) fn check(&self, settings: &FlagValues) -> Result<(), ConfigFailure> {
        if settings.origin(self.password) != FlagOrigin::CommandLine {
            return Ok(());
        }
        Err(ConfigFailure::Invalid(format!(
            "--{} would show the password in the list of processes: set the variable {}, or put the password in a file and set \
             --{}",
            self.password,
            self.variable(),
            self.password_file
        )))
    }

    pub(super) fn read(&self, settings: &FlagValues) -> Result<Option<Login>, ConfigFailure> {
        self.check(settings)?;
        let Self { user: user_flag, password_file: file_flag, .. } = self;
        let variable = self.variable();
        let user = settings.text(self.user).to_owned();
        let text = settings.text(self.password).to_owned();
        let password = match (settings.path(self.password_file), text.is_empty()) {
            (Some(_), false) => Err(format!(
                "the password of --{user_flag} is set twice: by --{file_flag} and by {variable}; remove one of them"
            )),
            (Some(file), true) => Ok(Some(Password::File(file))),
            (None, false) => Ok(Some(Password::Text(text))),
            (None, true) => Ok(None),
        };
        match (user.is_empty(), password.map_err(ConfigFailure::Invalid)?) {
            (true, None) => Ok(None),
            (false, Some(password)) => Ok(Some(Login { user, password })),
            (true, Some(_)) => Err(ConfigFailure::Invalid(format!(
                "there is a password, but no user: set --{user_flag}"
            ))),
            (false, None) => Err(ConfigFailure::Invalid(format!(
                "--{user_flag} needs a password: put it in a file and set --{file_flag}, or set the variable {variable}"
            ))),
        }
    }

    fn variable(&self) -> String {
        names::find(self.password).expect("invariant: the table has the flag").variable()
    }
}
