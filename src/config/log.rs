//! Which lines are logged, their format, and the files that they are written to.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use tracing::level_filters::LevelFilter;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggingOptions {
    /// Lines below this level are not logged.
    pub level: Level,
    pub format: LogFormat,
    /// The destinations of the log, at least one. Each gets all lines.
    pub outputs: Vec<Output>,
    /// How the files in `outputs` are rotated. `None` if this process does not rotate them.
    pub rotation: Option<Rotation>,
}

/// etcd's log levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Debug,
    Info,
    Warn,
    /// Also stands for etcd's `panic` and `fatal`, so that the log always says why the process
    /// exited.
    Error,
}

impl FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Level, String> {
        match text.to_ascii_lowercase().as_str() {
            "debug" => Ok(Level::Debug),
            "info" | "" => Ok(Level::Info),
            "warn" | "warning" => Ok(Level::Warn),
            "error" | "dpanic" | "panic" | "fatal" => Ok(Level::Error),
            _ => Err(format!(
                "unrecognized level: {text:?}; must be one of debug, info, warn, error, panic, fatal"
            )),
        }
    }
}

impl From<Level> for LevelFilter {
    fn from(level: Level) -> LevelFilter {
        match level {
            Level::Debug => LevelFilter::DEBUG,
            Level::Info => LevelFilter::INFO,
            Level::Warn => LevelFilter::WARN,
            Level::Error => LevelFilter::ERROR,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Each log line is a JSON object.
    Json,
    /// Columns separated by tabs. The last one has the fields as a JSON object.
    Console,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<LogFormat, String> {
        match text {
            "json" | "" => Ok(LogFormat::Json),
            "console" => Ok(LogFormat::Console),
            _ => Err(format!("unknown log format: {text}, supported values json, console")),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Stderr,
    Stdout,
    /// systemd's journal.
    Journal,
    /// Lines are appended to this file.
    File(PathBuf),
}

impl FromStr for Output {
    type Err = String;

    /// Parses an item of `--log-outputs`.
    fn from_str(text: &str) -> Result<Output, String> {
        if let Some(url) = text.strip_prefix("file:") {
            let path = url.strip_prefix("//localhost").or(url.strip_prefix("//")).unwrap_or(url);
            if !path.starts_with('/') || path.contains(['?', '#']) {
                return Err(format!("{text} is not a URL like file:///var/log/urd.log"));
            }
            let bytes = percent_encoding::percent_decode_str(path).collect();
            return Ok(Output::File(OsString::from_vec(bytes).into()));
        }
        Ok(match text {
            "default" | "stderr" => Output::Stderr,
            "systemd/journal" => Output::Journal,
            "stdout" => Output::Stdout,
            path => Output::File(path.into()),
        })
    }
}

/// When a log file is rotated, and which rotated files are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// A file is rotated before it exceeds this size. A longer line gets its own file.
    pub file_bytes_max: u64,
    /// Rotated files older than this are removed. `None` means no age limit.
    pub age_max: Option<Duration>,
    /// The oldest rotated files are removed if there are more than this. `None` means no limit.
    pub old_files_max: Option<usize>,
    /// Whether the names of rotated files have local times instead of UTC.
    pub is_local_time: bool,
    /// Whether rotated files are compressed with gzip.
    pub compresses: bool,
}

impl Default for Rotation {
    /// etcd's defaults: files of 100 MiB, all of which are kept.
    fn default() -> Self {
        Self {
            file_bytes_max: 100 << 20,
            age_max: None,
            old_files_max: None,
            is_local_time: false,
            compresses: false,
        }
    }
}
