//! Where a flag's value was set.

use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagOrigin {
    Default,
    CommandLine,
    /// Holds the name of the variable.
    Environment(String),
    File {
        path: PathBuf,
        /// The YAML key that set the value, with its sections:
        /// `client-transport-security.cert-file`.
        key: String,
        /// Counted from 1.
        line: usize,
    },
}

impl FlagOrigin {
    /// Returns a text to append to the name of the flag, such as ` (from ETCD_NAME)`. Empty for the
    /// command line and defaults.
    pub(super) fn message_suffix(&self) -> String {
        match self {
            FlagOrigin::Default | FlagOrigin::CommandLine => String::new(),
            FlagOrigin::Environment(variable) => format!(" (from {variable})"),
            FlagOrigin::File { path, key, line } => {
                format!(" ({key} in {}, line {line})", path.display())
            }
        }
    }
}
