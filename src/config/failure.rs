//! Errors of the configuration. Each text says what is wrong, where it was set and what would be right.
//!
//! If etcd has the same check, the text begins with that of etcd or of Go's flag package, because people search for it. The
//! advice follows after a semicolon.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use urd_base::ownership;

use super::names;
use super::origin::FlagOrigin;

#[derive(Debug, Error)]
pub enum ConfigFailure {
    #[error("flag provided but not defined: -{name}{}", did_you_mean("--", *nearest))]
    UnknownFlag {
        /// The unknown flag's name, without the leading dashes.
        name: String,
        /// The known flag that is most similar to the unknown one. The error suggests it.
        nearest: Option<&'static str>,
    },
    /// An argument that is neither a flag nor the value of one.
    #[error("{word:?} is not a valid flag{}", advice_for_stray_argument(*after, word))]
    NotAFlag {
        word: String,
        /// The boolean flag right before the stray argument, as in `--pre-vote false`. The error then suggests an equals sign.
        after: Option<&'static str>,
    },
    /// A flag without a name, or with too many dashes.
    #[error("bad flag syntax: {0}")]
    FlagSyntax(String),
    /// The command line ends with a flag that needs a value.
    #[error("flag needs an argument: -{0}")]
    MissingValue(&'static str),
    /// A value with invalid syntax or out of range.
    #[error("{}", invalid_value_text(name, *is_boolean, value, origin, reason))]
    InvalidValue {
        name: &'static str,
        /// Whether the flag is a boolean. Go's flag package has a different error text for booleans.
        is_boolean: bool,
        value: String,
        /// Where the value was set.
        origin: FlagOrigin,
        /// Why the value is invalid.
        reason: String,
    },
    /// An argument or a variable that is not UTF-8.
    #[error("{0} is not UTF-8")]
    NotUnicode(String),
    /// The configuration file cannot be read.
    #[error("read the configuration file {}: {error}{}", path.display(), ownership::explain(path, error))]
    FileUnreadable { path: PathBuf, error: io::Error },
    /// The configuration file is invalid.
    #[error("configuration file {}, line {line}: {reason}", path.display())]
    FileInvalid {
        path: PathBuf,
        /// The number of the invalid line in the configuration file, counted from 1.
        line: usize,
        /// Why the configuration file is invalid, and how to correct it.
        reason: String,
    },
    /// Flags without an effect in this version. They are errors because ignoring them would cost security or data.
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

/// Fails with `text` as the whole error text.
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

/// Advice for an argument that belongs to no flag; may be empty. `preceding_boolean` names the boolean flag right before it, as
/// in `--pre-vote false`.
fn advice_for_stray_argument(preceding_boolean: Option<&str>, argument: &str) -> String {
    let Some(flag) = preceding_boolean.and_then(names::find) else {
        // Recognize a stray `etcd` or `urd`: containers often repeat the program's name after the entry point of the image.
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
    // Suggest the argument as the value if it is a boolean, and otherwise `false`.
    let value = flag.kind.check_syntax(argument).unwrap_or_else(|_| "false".to_owned());
    format!("; a boolean takes its value after an equals sign: --{name}={value}")
}

/// The error text for an invalid value of the flag `name`, worded for the place where it was set. For the command line it is the
/// text of Go's flag package, which differs for a boolean flag.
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
