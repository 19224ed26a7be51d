//! Descriptors that an executor on epoll waits for.

use std::cell::OnceCell;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};

use tokio::io::unix::AsyncFd;

/// A socket or a timerfd. It is registered with epoll only when a task first waits for it, so that
/// wrapping it cannot fail.
#[derive(Debug)]
pub(super) struct Polled<F> {
    /// The registration with epoll. Declared before `file`, so that it is dropped before the file
    /// is closed.
    registration: OnceCell<AsyncFd<RawFd>>,
    file: F,
}

impl<F: AsFd> Polled<F> {
    pub(super) fn new(file: F) -> Self {
        Self { registration: OnceCell::new(), file }
    }

    pub(super) fn file(&self) -> &F {
        &self.file
    }

    /// The file's registration with epoll, made at the first call. Must be called in the context of
    /// the executor.
    #[allow(unsafe_code)]
    pub(super) fn registration(&self) -> io::Result<&AsyncFd<RawFd>> {
        if let Some(registration) = self.registration.get() {
            return Ok(registration);
        }
        // SAFETY: `file` keeps the descriptor open, is never replaced, and outlives the
        // registration.
        let registration = unsafe { AsyncFd::register(self.file.as_fd().as_raw_fd()) }?;
        Ok(self.registration.get_or_init(|| registration))
    }
}
