//! Retries a request after a transient failure, and honours `Retry-After`.

use std::time::{Duration, Instant};
use std::{io, thread};

use urd_base::mutex::Mutex;

const ATTEMPTS_MAX: u32 = 4;
/// The longest pause before the first retry of a request. It doubles with each retry; jitter
/// shortens a pause by up to half.
const BACKOFF: Duration = Duration::from_millis(200);
/// No attempt starts later than this after the first one.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(30);
/// The longest pause that is granted to a server. One wrong header must not stop the backups for a
/// day.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Why one attempt of a request has failed, which decides whether the request is retried.
pub(super) struct FailedAttempt {
    pub(super) reason: String,
    /// The error code in the body of the server's response, such as `NoSuchKey`. Empty if there is
    /// none.
    pub(super) code: String,
    /// The kind of the error that the caller gets.
    pub(super) kind: io::ErrorKind,
    pub(super) is_transient: bool,
    pub(super) retry_after: Option<Duration>,
}

impl FailedAttempt {
    pub(super) fn transient(reason: String) -> Self {
        Self { is_transient: true, ..Self::permanent(reason) }
    }

    pub(super) fn permanent(reason: String) -> Self {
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

/// The retries of all requests to one server. A pause also holds for the requests after the one
/// that was refused.
#[derive(Default)]
pub(super) struct Retries(Mutex<Option<Pause>>);

impl Retries {
    /// Calls `attempt` until it succeeds, fails permanently, or runs out of attempts or time.
    pub(super) fn run<T>(&self, attempt: impl Fn() -> Result<T, FailedAttempt>) -> io::Result<T> {
        let deadline = Instant::now() + RETRY_TIME;
        let mut attempts = 0;
        loop {
            self.wait_for_pause(deadline)?;
            attempts += 1;
            let failure = match attempt() {
                Ok(result) => return Ok(result),
                Err(failure) => failure,
            };
            if failure.is_transient
                && let Some(pause) = failure.retry_after
            {
                self.begin_pause(pause, &failure.reason);
            }
            if !failure.is_transient || attempts == ATTEMPTS_MAX || Instant::now() >= deadline {
                return Err(io::Error::new(failure.kind, failure.reason));
            }
            let longest_pause = BACKOFF * 2_u32.pow(attempts - 1);
            thread::sleep(longest_pause.mul_f64(1.0 - fastrand::f64() / 2.0));
        }
    }

    fn begin_pause(&self, pause_time: Duration, reason: &str) {
        let until = Instant::now() + pause_time.min(RETRY_AFTER_MAX);
        *self.0.lock() = Some(Pause { until, reason: reason.to_owned() });
    }

    /// Sleeps for the rest of the pause that the server has asked for, if any. Fails at once if it
    /// ends after `deadline`, even if it is over by now: the time for retries is then over too.
    fn wait_for_pause(&self, deadline: Instant) -> io::Result<()> {
        let pause = self.0.lock().clone();
        let Some(Pause { until, reason }) = pause else { return Ok(()) };
        let remaining = until.saturating_duration_since(Instant::now());
        if until > deadline {
            let seconds = remaining.as_secs();
            return Err(io::Error::other(format!("{reason}; it asks to wait for {seconds} s")));
        }
        thread::sleep(remaining);
        Ok(())
    }
}
