//! Programs that `watch`, `exec-watch` and `lock` run.

use std::ffi::OsString;
use std::io;
use std::process::{Command, ExitStatus};

use crate::failure::Failure;
use crate::go;

/// How a program ended, or why it did not start.
#[derive(Debug)]
pub(crate) enum Ended {
    Well,
    Badly(ExitStatus),
    NotStarted(io::Error),
}

/// Runs a program to its end, with `variables` added to the environment.
pub(crate) fn run(words: &[OsString], variables: &[(&str, OsString)]) -> Ended {
    let Some((program, arguments)) = words.split_first() else { return Ended::Well };
    let mut command = Command::new(program);
    command.args(arguments).envs(variables.iter().map(|(name, value)| (name, value)));
    match command.status() {
        Ok(status) if status.success() => Ended::Well,
        Ok(status) => Ended::Badly(status),
        Err(error) => Ended::NotStarted(error),
    }
}

/// Runs a program in a thread of tokio, so that the connection stays alive meanwhile.
pub(crate) async fn run_in_thread(
    words: &[OsString],
    variables: Vec<(&'static str, OsString)>,
) -> Result<Ended, Failure> {
    let words = words.to_vec();
    tokio::task::spawn_blocking(move || run(&words, &variables)).await.map_err(Failure::error)
}

impl Ended {
    /// The exit code of the program, or 1 if it did not start or a signal ended it.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Ended::Well => 0,
            Ended::Badly(status) => {
                status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
            }
            Ended::NotStarted(_) => 1,
        }
    }

    /// The error in Go's words.
    pub(crate) fn reason(&self, words: &[OsString]) -> String {
        use std::os::unix::process::ExitStatusExt;
        match self {
            Ended::Well => String::new(),
            Ended::Badly(status) => match (status.code(), status.signal()) {
                (Some(code), _) => format!("exit status {code}"),
                (None, signal) => format!("signal: {}", signal.unwrap_or_default()),
            },
            Ended::NotStarted(error) => {
                let program = words.first().map(|word| word.to_string_lossy().into_owned());
                let program = go::quote(program.unwrap_or_default().as_bytes());
                match error.kind() {
                    io::ErrorKind::NotFound => {
                        format!("exec: {program}: executable file not found in $PATH")
                    }
                    _ => format!("exec: {program}: {error}"),
                }
            }
        }
    }
}
