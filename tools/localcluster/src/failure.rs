//! Errors of commands, with their exit codes.

use std::fmt::{self, Display, Formatter};
use std::io;
use std::path::Path;
use std::process::ExitCode;

#[derive(Debug)]
pub(crate) enum Failure {
    /// The command was tried and failed.
    Failed(String),
    /// The command is invalid in the current state of the cluster. Nothing was done.
    Refused(String),
}

impl Failure {
    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Failure::Failed(_) => 1,
            Failure::Refused(_) => 2,
        })
    }

    /// Adds `path` to an error of the operating system.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> Failure + '_ {
        move |error| Failure::Failed(format!("{}: {error}", path.display()))
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Failed(text) | Failure::Refused(text) => f.write_str(text),
        }
    }
}

impl From<io::Error> for Failure {
    /// Converts an error of writing to standard output. Other I/O errors use [`Failure::at`], which
    /// adds the path.
    fn from(error: io::Error) -> Failure {
        Failure::Failed(format!("cannot write the result: {error}"))
    }
}
