//! `urdctl`: a command-line client for both APIs, with the grammar, output and exit codes of
//! etcdctl.
//!
//! | API | used with | modules |
//! |---|---|---|
//! | v3, gRPC | default, as in etcdctl 3.7 | [`v3`] |
//! | v2, HTTP | `ETCDCTL_API=2` or `--api 2`, as in etcdctl 3.4 | [`v2`] |
//!
//! Both use [`options`] (flags and environment), [`output`], [`failure`] (exit codes), [`go`] (text
//! in Go's forms), [`process`] (programs run for an event), [`prompt`] (passwords) and
//! `urd_tools::tls`. A program under a lock runs in a [`supervisor`].
//!
//! Where etcdctl 3.4 and 3.7 differ, v3 follows 3.7. Only tables have the ASCII rules of 3.4, which
//! etcd's documentation shows and scripts expect.
//!
//! `urdutl` has the commands for a member's files.

#[macro_use]
extern crate urd_tools;

mod discovery;
mod failure;
mod go;
mod options;
mod output;
mod process;
mod prompt;
mod supervisor;
mod v2;
mod v3;

use std::ffi::OsString;
use std::process::ExitCode;

use failure::Failure;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let words = arguments.get(1..).unwrap_or_default();
    if arguments.first().is_some_and(|name| name == supervisor::NAME) {
        return supervisor::main(words);
    }
    // `manual` is not a clap command, since that would make `urdctl ma`, short for `make-mirror`,
    // ambiguous.
    if words.first().is_some_and(|command| command == "manual") {
        return urd_cli::manual::run(v3::command(), words);
    }
    let result = which_api(arguments).and_then(|(api, arguments)| match api {
        Api::V2 => v2::run(arguments),
        Api::V3 => v3::run(arguments),
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(text) = failure.text() {
                eprintln!("Error: {text}");
            }
            failure.exit_code()
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Api {
    V2,
    V3,
}

/// The API version that `--api` or `ETCDCTL_API` chooses, and the arguments without `--api`.
fn which_api(arguments: Vec<OsString>) -> Result<(Api, Vec<OsString>), Failure> {
    let mut version = std::env::var("ETCDCTL_API").ok().filter(|value| !value.is_empty());
    let mut other_arguments = Vec::with_capacity(arguments.len());
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let text = argument.to_string_lossy();
        if text == "--" {
            other_arguments.push(argument);
            other_arguments.extend(arguments.by_ref());
        } else if text == "--api" {
            let value = arguments.next();
            version =
                Some(value.map(|value| value.to_string_lossy().into_owned()).unwrap_or_default());
        } else if let Some(value) = text.strip_prefix("--api=") {
            version = Some(value.to_owned());
        } else {
            other_arguments.push(argument);
        }
    }
    match version.as_deref() {
        None | Some("3") => Ok((Api::V3, other_arguments)),
        Some("2") => Ok((Api::V2, other_arguments)),
        Some(other) => Err(Failure::error(format!(
            "unknown API version {}; --api and ETCDCTL_API take 2 or 3",
            go::quote(other.as_bytes())
        ))),
    }
}
