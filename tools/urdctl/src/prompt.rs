//! Reads passwords from the terminal, without showing them, or from standard input.

use urd_tools::login::{self, Secret};

use crate::failure::Failure;

/// Asks for a password. As in etcdctl, standard input may be a pipe.
pub(crate) fn password(question: &str) -> Result<Secret, Failure> {
    login::ask_password(question)
        .map_err(|error| Failure::error(format!("failed to ask password: {error}")))
}

/// Asks for a new password of `name`, twice.
pub(crate) fn new_password(name: &str) -> Result<String, Failure> {
    let first = password(&format!("Password of {name}: "))?;
    if first.is_empty() {
        return Err(Failure::bad_arguments("empty password"));
    }
    let second = password(&format!("Type password of {name} again for confirmation: "))?;
    if first == second {
        Ok(first.reveal().to_owned())
    } else {
        Err(Failure::bad_arguments("given passwords are different"))
    }
}

/// Reads a password without a prompt: the first line of standard input.
pub(crate) fn password_from_stdin() -> Result<String, Failure> {
    let line = login::read_line()
        .map_err(|error| Failure::error(format!("failed to read the password: {error}")))?;
    // Empty input usually means that the program that should print the password has failed.
    match line.reveal().trim() {
        "" => Err(Failure::bad_arguments("empty password: standard input must provide one")),
        password => Ok(password.to_owned()),
    }
}
