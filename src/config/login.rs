//! The flags with which a member logs in at a cluster.

use urd_settings::credentials::ClientCredentials;

use super::failure::{ConfigFailure, invalid};
use super::names;
use super::origin::FlagOrigin;
use super::settings::FlagValues;

pub(super) struct LoginFlagNames {
    pub(super) user: &'static str,
    pub(super) password: &'static str,
    pub(super) password_file: &'static str,
}

impl LoginFlagNames {
    pub(super) fn refuse_password_on_command_line(
        &self,
        settings: &FlagValues,
    ) -> Result<(), ConfigFailure> {
        if settings.origin(self.password) != FlagOrigin::CommandLine {
            return Ok(());
        }
        invalid(format!(
            "--{} would show the password in the process list: set the variable {}, or put the password in a file and set \
             --{}",
            self.password,
            names::known(self.password).variable_name(),
            self.password_file
        ))
    }

    /// Fails unless both the user and the password are set, or neither.
    pub(super) fn read(&self, settings: &FlagValues) -> Result<ClientCredentials, ConfigFailure> {
        self.refuse_password_on_command_line(settings)?;
        let Self { user: user_flag, password_file: file_flag, .. } = self;
        let variable = names::known(self.password).variable_name();
        let user = settings.text(self.user).to_owned();
        match (settings.text(self.password), settings.path(self.password_file)) {
            ("", None) if user.is_empty() => Ok(ClientCredentials::None),
            ("", None) => invalid(format!(
                "--{user_flag} needs a password: put it in a file and set --{file_flag}, or set the variable {variable}"
            )),
            (password, Some(_)) if !password.is_empty() => invalid(format!(
                "the password of --{user_flag} is set twice: by --{file_flag} and by {variable}; remove one of them"
            )),
            _ if user.is_empty() => {
                invalid(format!("there is a password, but no user: set --{user_flag}"))
            }
            (_, Some(path)) => Ok(ClientCredentials::PasswordFile { user, path }),
            (password, None) => {
                Ok(ClientCredentials::Password { user, password: password.to_owned().into() })
            }
        }
    }
}
