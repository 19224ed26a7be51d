//! Where a value was set.

use std::path::PathBuf;

/// Where a flag's value comes from: its default, the command line, the environment or the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagOrigin {
    /// The default of the flag.
    Default,
    CommandLine,
    /// The value comes from the environment variable with the given name.
    Environment(String),
    /// The flag's value comes from the configuration file.
    File {
        path: PathBuf,
        /// The YAML key that set the value, with its sections: `client-transport-security.cert-file`.
        key: String,
        /// The line of the configuration file that set the value, counted from 1.
        line: usize,
    },
}

impl FlagOrigin {
    /// Returns a text to append to the name of the flag, such as ` (from ETCD_NAME)`. Empty for the command line and
    /// defaults.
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
