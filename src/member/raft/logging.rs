//! Forwards raft-rs' log lines from `slog` to `tracing`, without slog's key-value pairs: the text
//! repeats the important ones.

use slog::{Discard, Drain, Level, Logger, Never, OwnedKVList, Record, o};

/// A logger for raft-rs, under the target `raft`. It forwards nothing if that target has no
/// warnings enabled.
pub(super) fn logger() -> Logger {
    if tracing::enabled!(target: "raft", tracing::Level::WARN) {
        Logger::root(ForwardToTracing, o!())
    } else {
        Logger::root(Discard, o!())
    }
}

struct ForwardToTracing;

impl Drain for ForwardToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", record.msg()),
            Level::Warning => tracing::warn!(target: "raft", "{}", record.msg()),
            Level::Info => tracing::debug!(target: "raft", "{}", record.msg()),
            Level::Debug | Level::Trace => {}
        }
        Ok(())
    }
}
