//! The log of the process, in the format of etcd's log.
//!
//! ```text
//! {"level":"info","ts":"2026-01-02T03:04:05.678901Z","caller":"net/lib.rs:7","msg":"..","key":1}
//! ```
//!
//! Events come from `tracing`. `line` formats them, and a queue passes the lines to the thread of
//! `writer`, so that a slow output never blocks a shard. `file` appends to log files and rotates
//! them. Fields of spans are not logged.
//!
//! The configured level applies to Urd's own modules. Libraries log only warnings and errors,
//! because an HTTP/2 library logs every frame at the level `debug`.

mod file;
mod journal;
mod line;
mod sink;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::panic;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use thiserror::Error;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};
use urd_base::ownership;
use urd_config::log::{Level, LogFormat, LoggingOptions, Output, Rotation};

use self::file::LogFile;
use self::journal::Journal;
use self::line::LineLayer;
pub use self::line::{FATAL, timestamp};
pub use self::sink::Sink;
use self::writer::LogQueue;

/// How long the end of the process waits until the last lines are written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The filter of the log, for changes of its level.
static FILTER_HANDLE: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

#[derive(Debug, Error)]
pub enum LogError {
    #[error("open the log file {}: {error}{}", path.display(), ownership::explain(path, error))]
    Open { path: PathBuf, error: io::Error },
    #[error("start the logging thread: {0}")]
    Thread(io::Error),
    #[error("the log is already set up")]
    Twice,
}

/// Flushes the queued log lines when it is dropped. Keep it until the process ends.
#[must_use = "the last lines are written when this is dropped"]
pub struct Guard {
    queue: LogQueue,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.queue.flush(FLUSH_TIMEOUT);
    }
}

/// Sets up the log of the process. Panics are logged too, before the standard message about them.
pub fn init(options: &LoggingOptions) -> Result<Guard, LogError> {
    let format = options.format;
    let outputs =
        options.outputs.iter().map(|output| open_output(output, options.rotation.as_ref()));
    let outputs = outputs.collect::<Result<Vec<_>, _>>()?;
    let queue = LogQueue::start(outputs, move |lost, error| line::loss_notice(format, lost, error))
        .map_err(LogError::Thread)?;
    let (filter, handle) = reload::Layer::new(level_filter(options.level));
    let line_layer = LineLayer { queue: queue.clone(), format };
    tracing_subscriber::registry()
        .with(filter)
        .with(line_layer)
        .try_init()
        .map_err(|_| LogError::Twice)?;
    FILTER_HANDLE.set(handle).map_err(|_| LogError::Twice)?;
    log_panics(queue.clone(), format);
    Ok(Guard { queue })
}

/// Changes the level of the log. Does nothing before [`init`].
pub fn set_level(level: Level) {
    if let Some(handle) = FILTER_HANDLE.get() {
        // Ignore the result: a reload fails only without the subscriber, which lives as long as the
        // process.
        handle.reload(level_filter(level)).ok();
    }
}

fn open_output(
    output: &Output,
    rotation: Option<&Rotation>,
) -> Result<Box<dyn io::Write + Send>, LogError> {
    Ok(match output {
        Output::Journal => Box::new(Journal::new()),
        Output::Stderr if journal::has_stderr() => Box::new(Journal::of_stderr()),
        Output::Stderr => Box::new(io::stderr()),
        Output::Stdout => Box::new(io::stdout()),
        Output::File(path) => {
            let file = LogFile::open(path, rotation, file::SHARED_MODE);
            Box::new(file.map_err(|error| LogError::Open { path: path.clone(), error })?)
        }
    })
}

fn level_filter(level: Level) -> Targets {
    // A feature of `log` leaves the libraries' other messages out of the build.
    const { assert!(matches!(log::STATIC_MAX_LEVEL, log::LevelFilter::Warn)) };
    let level = LevelFilter::from(level);
    Targets::new()
        .with_target("urd", level)
        // Silence glommio: it warns if it cannot register its buffers, which Urd does not use.
        .with_target("glommio", LevelFilter::OFF)
        .with_default(level.min(LevelFilter::WARN))
}

/// Installs a panic hook that logs the panic and waits until the queued lines are written. After a
/// panic the process ends without dropping the [`Guard`], which would write them.
fn log_panics(queue: LogQueue, format: LogFormat) {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        queue.push(&line::panic_notice(format, info));
        queue.flush(FLUSH_TIMEOUT);
        previous_hook(info);
    }));
}
