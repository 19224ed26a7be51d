//! Errors of the operating system that keep a member or a proxy from running.

use std::path::{Path, PathBuf};
use std::{fs, io};

use thiserror::Error;
use urd_base::ownership;

use super::cpus::CpuError;
use super::resources::MissingResource;

#[derive(Debug, Error)]
pub enum SystemError {
    /// A signal has stopped the process while it was still starting.
    #[error("stopped during startup")]
    Stopped,
    #[error("handle signals: {0}")]
    Signals(io::Error),
    #[error(transparent)]
    Missing(#[from] MissingResource),
    #[error(transparent)]
    Cpus(#[from] CpuError),
    #[error("--io=uring: {0}; or use --io=auto, which then runs on epoll")]
    NoRing(#[from] urd_runtime::NoRing),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tls(#[from] urd_client::tls::Error),
    /// A thread did not start, or ended unexpectedly.
    #[error("{what}")]
    Executor { what: String },
}

/// An operation on a file or directory has failed.
#[derive(Debug, Error)]
pub enum FileError {
    #[error("{context} {path}: {source}{}", ownership::explain(path, source))]
    Io { context: &'static str, path: PathBuf, source: io::Error },
    #[error("{0} is not a directory: move it away, or choose another --data-dir or --wal-dir")]
    NotADirectory(PathBuf),
}

impl FileError {
    /// The error for a failed operation on `path`. `context` names the operation, such as "write".
    pub fn new(context: &'static str, path: &Path, source: io::Error) -> Self {
        // `AlreadyExists` comes from creating a directory: callers that create a file or a link
        // free its name first.
        if matches!(source.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory)
        // Look for a file where a directory should be: at `path` itself, or at its nearest parent
        // that exists.
        && let Some(existing) = path.ancestors().find(|ancestor| fs::symlink_metadata(ancestor).is_ok())
        && !existing.is_dir()
        {
            return Self::NotADirectory(existing.to_owned());
        }
        Self::Io { context, path: path.to_owned(), source }
    }
}
