//! Repeats a request after a transient failure, and keeps the pause that a server asks for with `Retry-After`.

use std::time::{Duration, Instant};
use std::{io, thread};

use urd_base::mutex::Mutex;

const ATTEMPTS: u32 = 4;
/// The longest pause before the first retry of a request. It doubles with each retry; jitter shortens a pause by up to half.
const BACKOFF: Duration = Duration::from_millis(200);
/// Time since a request has begun, after which no attempt begins.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(30);
/// The longest pause that is granted to a server. One wrong header must not stop the backups for a day.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Why one attempt of a request has failed, which decides whether the request is retried.
pub(super) struct FailedAttempt {
    /// The error text.
    pub(super) reason: String,
    /// The error code in the body of the server's response, such as `NoSuchKey`. Empty if there is none.
    pub(super) code: String,
    /// The kind of the error that the caller gets.
    pub(super) kind: io::ErrorKind,
    /// Whether a retry may succeed.
    pub(super) is_transient: bool,
    /// The pause that the server asks for before a retry.
    pub(super) retry_after: Option<Duration>,
}

impl FailedAttempt {
    pub(super) fn for_now(reason: String) -> Self {
        Self { is_transient: true, ..Self::for_good(reason) }
    }

    pub(super) fn for_good(reason: String) -> Self {
        Self {
            reason,
            code: String::new(),
            kind: io::ErrorKind::Other,
            is_transient: false,
            retry_after: None,
        }
    }
}

/// A pause that a server has asked for.
#[derive(Clone)]
struct Pause {
    until: Instant,
    /// The error text of the response that has asked for it.
    reason: String,
}

/// The retries of all requests to one server. A pause also holds for the requests after the one that was refused.
#[derive(Default)]
pub(super) struct Retries(Mutex<Option<Pause>>);

impl Retries {
    /// Calls `attempt` until it succeeds, fails for good, or the attempts or the time are used up.
    pub(super) fn run<T>(&self, attempt: impl Fn() -> Result<T, FailedAttempt>) -> io::Result<T> {
        let end = Instant::now() + RETRY_TIME;
        let mut attempts = 0;
        loop {
            self.wait_for_pause(end)?;
            attempts += 1;
            let failed = match attempt() {
                Ok(result) => return Ok(result),
                Err(failed) => failed,
            };
            if failed.is_transient
                && let Some(time) = failed.retry_after
            {
                self.begin_pause(time, &failed.reason);
            }
            if !failed.is_transient || attempts == ATTEMPTS || Instant::now() >= end {
                return Err(io::Error::new(failed.kind, failed.reason));
            }
            // The first pause is between half and all of `BACKOFF`, and each further one is twice as long.
            thread::sleep((BACKOFF * (1 << attempts)).mul_f64((1.0 + fastrand::f64()) / 4.0));
        }
    }

    fn begin_pause(&self, time: Duration, reason: &str) {
        let until = Instant::now() + time.min(RETRY_AFTER_MAX);
        let pause = Pause { until, reason: reason.to_owned() };
        *self.0.lock() = Some(pause);
    }

    /// Sleeps for the rest of the pause, if there is one. Fails at once if it lasts beyond `end`.
    fn wait_for_pause(&self, end: Instant) -> io::Result<()> {
        let pause = self.0.lock().clone();
        let Some(Pause { until, reason }) = pause else { return Ok(()) };
        let rest = until.saturating_duration_since(Instant::now());
        if until > end {
            let seconds = rest.as_secs();
            return Err(io::Error::other(format!("{reason}; it asks to wait for {seconds} s")));
        }
        thread::sleep(rest);
        Ok(())
    }
}
