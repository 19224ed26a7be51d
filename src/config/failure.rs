//! Configuration errors. Each message says what is wrong, where it was set and how to fix it.
//!
//! Where etcd has the same check, the message begins with the text of etcd or of Go's flag package,
//! because people search for it. Our advice follows after a semicolon.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use urd_base::ownership;
use urd_settings::url_credentials;

use super::names;
use super::origin::FlagOrigin;

#[derive(Debug, Error)]
pub enum ConfigFailure {
    #[error("flag provided but not defined: -{name}{}", did_you_mean("--", *nearest))]
    UnknownFlag {
        /// Without the leading dashes.
        name: String,
        /// The most similar known flag.
        nearest: Option<&'static str>,
    },
    /// An argument that is neither a flag nor the value of one.
    #[error("{:?} is not a valid flag{}", url_credentials::hide(word), advice_for_stray_argument(*after, word))]
    NotAFlag {
        word: String,
        /// The boolean flag right before the stray argument, as in `--pre-vote false`. The error
        /// then suggests an equals sign.
        after: Option<&'static str>,
    },
    /// A flag without a name, or with too many dashes.
    #[error("bad flag syntax: {}", without_value(.0))]
    FlagSyntax(String),
    #[error("flag needs an argument: -{0}")]
    MissingValue(&'static str),
    /// A value with invalid syntax or out of range.
    #[error("{}", invalid_value_text(name, *is_boolean, value, origin, reason))]
    InvalidValue {
        name: &'static str,
        /// Go's flag package words the error differently for booleans.
        is_boolean: bool,
        value: String,
        origin: FlagOrigin,
        reason: String,
    },
    #[error("--{name}{}: {}{}", origin.message_suffix(), url_credentials::REFUSAL, advice_for_login(name))]
    UrlCredentials { name: &'static str, origin: FlagOrigin },
    #[error("{0} is not UTF-8")]
    NotUnicode(String),
    #[error("read the configuration file {}: {error}{}", path.display(), ownership::explain(path, error))]
    FileUnreadable { path: PathBuf, error: io::Error },
    #[error("configuration file {}, line {line}: {reason}", path.display())]
    FileInvalid {
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        reason: String,
    },
    /// Unsupported flags that cannot be ignored without risking security or data.
    #[error("{} cannot be used: {why}", list_with_origins(flags))]
    Refused {
        /// The flags that are refused for one common reason, and where each was set.
        flags: Vec<(&'static str, FlagOrigin)>,
        /// Why the flags are refused, and what to use instead.
        why: &'static str,
    },
    /// Values of flags contradict each other or are out of range. Holds the whole error text.
    #[error("{0}")]
    Invalid(String),
}

pub(super) fn invalid<T>(text: impl Into<String>) -> Result<T, ConfigFailure> {
    Err(ConfigFailure::Invalid(text.into()))
}

/// Returns `; did you mean --x?`, or an empty text.
pub(super) fn did_you_mean(prefix: &str, nearest: Option<&str>) -> String {
    nearest.map(|name| format!("; did you mean {prefix}{name}?")).unwrap_or_default()
}

/// Lists `flags` and where they were set, for an error message: `--a, --b (from ETCD_B)`.
fn list_with_origins(flags: &[(&str, FlagOrigin)]) -> String {
    let names = flags.iter().map(|(name, origin)| format!("--{name}{}", origin.message_suffix()));
    names.collect::<Vec<_>>().join(", ")
}

/// The value of a malformed flag may be a password.
fn without_value(argument: &str) -> String {
    match argument.split_once('=') {
        Some((name, _)) if !name.trim_start_matches('-').is_empty() => format!("{name}=***"),
        _ => argument.to_owned(),
    }
}

fn advice_for_login(flag: &str) -> &'static str {
    match flag {
        "migrate-from" => ", and set --migrate-from-user and --migrate-from-password-file",
        "discovery-endpoints" => ", and set --discovery-user and ETCD_DISCOVERY_PASSWORD",
        "archive-url" | "restore-from" => ", and set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        _ => "",
    }
}

fn advice_for_stray_argument(preceding_boolean: Option<&str>, argument: &str) -> String {
    let Some(flag) = preceding_boolean.and_then(names::find) else {
        // Containers often repeat the program name after the image's entry point.
        let program = argument.rsplit('/').next();
        return if matches!(program, Some("etcd" | "urd")) {
            "; leave out the program's name".to_owned()
        } else if argument.contains("://") {
            "; put a list with spaces in quotes, or leave out the spaces".to_owned()
        } else {
            String::new()
        };
    };
    let name = flag.name;
    let value = flag.kind.check_syntax(argument).unwrap_or_else(|_| "false".to_owned());
    format!("; a boolean takes its value after an equals sign: --{name}={value}")
}

/// For the command line, this is the text of Go's flag package.
fn invalid_value_text(
    name: &str,
    is_boolean: bool,
    value: &str,
    origin: &FlagOrigin,
    reason: &str,
) -> String {
    match origin {
        FlagOrigin::CommandLine if is_boolean => {
            format!("invalid boolean value {value:?} for -{name}: {reason}")
        }
        FlagOrigin::CommandLine | FlagOrigin::Default => {
            format!("invalid value {value:?} for flag -{name}: {reason}")
        }
        FlagOrigin::Environment(variable) => {
            format!("invalid value {value:?} for {variable}: {reason}")
        }
        FlagOrigin::File { path, key, line } => {
            format!(
                "configuration file {}, line {line}: invalid value {value:?} for {key}: {reason}",
                path.display()
            )
        }
    }
}
