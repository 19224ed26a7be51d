//! SIGTERM and SIGINT, and waits that these signals interrupt.
//!
//! A start can take long: it waits for another process's lock or port, for host names, for members
//! that do not respond, and for the replay of the log. A signal ends each of these waits. Work that
//! cannot be interrupted runs on a separate thread ([`Stop::run_until_stopped`]), which is
//! abandoned after a signal.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;

use super::error::SystemError;

/// Interval at which waiting threads and tasks check whether the process must stop, as after
/// SIGTERM.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Stop signals within this time after the first one do not force an exit. The command `timeout`,
/// for example, sends its signal twice: to its child, and to the process group.
const FORCED_EXIT_DELAY: Duration = Duration::from_secs(1);

/// Flags that all threads share.
#[derive(Clone, Debug, Default)]
pub struct Stop {
    /// Whether the member must stop, for any reason.
    must_stop: Arc<AtomicBool>,
    /// Whether SIGTERM or SIGINT has arrived.
    is_signalled: Arc<AtomicBool>,
    /// Whether the member must end its clients' requests, and go on as a voter until it is stopped.
    is_draining: Arc<AtomicBool>,
}

impl Stop {
    /// Handles SIGTERM and SIGINT. Another signal after [`FORCED_EXIT_DELAY`] ends the process at
    /// once, with exit code 1, in case the shutdown hangs.
    pub fn on_signals() -> io::Result<Self> {
        let stop = Self::default();
        let next_signal_exits = Arc::new(AtomicBool::new(false));
        let mut signals = Signals::new([SIGTERM, SIGINT])?;
        for signal in [SIGTERM, SIGINT] {
            flag::register_conditional_shutdown(signal, 1, Arc::clone(&next_signal_exits))?;
            flag::register(signal, Arc::clone(&stop.is_signalled))?;
            flag::register(signal, Arc::clone(&stop.must_stop))?;
        }
        let enable_forced_exit = move || {
            signals.forever().next();
            std::thread::sleep(FORCED_EXIT_DELAY);
            next_signal_exits.store(true, Ordering::SeqCst);
        };
        // Ignore a failure to spawn this thread: the startup checks resource limits next, and
        // reports which one is exhausted.
        urd_base::thread::spawn("urd-signals", enable_forced_exit).ok();
        Ok(stop)
    }

    /// Whether the member must stop: after SIGTERM or SIGINT, or after [`Stop::request`].
    #[inline]
    pub fn must_stop(&self) -> bool {
        self.must_stop.load(Ordering::Relaxed)
    }

    /// Whether SIGTERM or SIGINT has arrived. [`Stop::request`] does not count.
    pub fn is_signalled(&self) -> bool {
        self.is_signalled.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Begins a stop by ending the clients' requests. [`Stop::request`] must follow.
    pub fn request_drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Stops the member as a signal would.
    pub fn request(&self) {
        self.must_stop.store(true, Ordering::Relaxed);
    }

    /// Fails with [`SystemError::Stopped`] after a signal, or after the member has requested its
    /// own stop.
    pub fn check(&self) -> Result<(), SystemError> {
        if self.must_stop() { Err(SystemError::Stopped) } else { Ok(()) }
    }

    /// Repeats `attempt` while it fails with an error that `is_temporary`, for `timeout` at most.
    /// Returns its last result.
    ///
    /// # Errors
    /// [`SystemError::Stopped`] after a signal or a requested stop.
    pub fn retry<T, E>(
        &self,
        timeout: Duration,
        mut attempt: impl FnMut() -> Result<T, E>,
        is_temporary: impl Fn(&E) -> bool,
    ) -> Result<Result<T, E>, SystemError> {
        let deadline = Instant::now() + timeout;
        loop {
            self.check()?;
            match attempt() {
                Err(error) if is_temporary(&error) && Instant::now() < deadline => {
                    std::thread::sleep(POLL_INTERVAL)
                }
                result => return Ok(result),
            }
        }
    }

    /// Sleeps for `time`, rounded up to [`POLL_INTERVAL`].
    ///
    /// # Errors
    /// [`SystemError::Stopped`] after a signal or a requested stop.
    pub fn sleep(&self, time: Duration) -> Result<(), SystemError> {
        let started_at = Instant::now();
        while !self.must_stop() && started_at.elapsed() < time {
            std::thread::sleep(POLL_INTERVAL);
        }
        self.check()
    }

    /// Runs `work` on a separate thread and waits for its result, however long that takes.
    ///
    /// # Errors
    /// [`SystemError::Stopped`] after a signal or a requested stop; another error if the thread
    /// cannot be started, or panics.
    pub fn run_on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, SystemError> {
        self.run_until_stopped(Duration::MAX, work)?
            .ok_or_else(|| SystemError::Executor { what: "a thread has panicked".to_owned() })
    }

    /// Runs `work` on a separate thread and waits for its result. `None` if it panics or takes
    /// longer than `timeout`. After a timeout or a stop, the thread is left running.
    ///
    /// # Errors
    /// [`SystemError::Stopped`] after a signal or a requested stop; the system's error if the
    /// thread cannot be started.
    pub fn run_until_stopped<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Option<T>, SystemError> {
        let (sender, receiver) = mpsc::channel();
        let started_at = Instant::now();
        let run_and_send = move || {
            // The result is dropped if the caller has stopped waiting.
            sender.send(work()).ok();
        };
        urd_base::thread::spawn("urd-start", run_and_send)
            .map_err(|error| SystemError::Executor { what: error.to_string() })?;
        loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(output) => return Ok(Some(output)),
                // The thread has ended without a result: `work` has panicked.
                Err(RecvTimeoutError::Disconnected) => return Ok(None),
                Err(RecvTimeoutError::Timeout) => self.check()?,
            }
            if started_at.elapsed() >= timeout {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stopped() -> Stop {
        let stop = Stop::default();
        stop.must_stop.store(true, Ordering::Relaxed);
        stop
    }

    #[test]
    fn a_wait_ends_with_a_result_or_after_its_time_or_by_a_signal() {
        let long = Duration::from_secs(60);
        let short = Duration::from_millis(1);
        let stop = Stop::default();
        let is_busy = |error: &&str| *error == "busy";
        let mut attempts = [Err("busy"), Err("busy"), Ok("third")].into_iter();
        let third = stop.retry(long, || attempts.next().unwrap(), is_busy);
        assert_eq!(third.unwrap(), Ok("third"));
        assert_eq!(stop.retry(short, || Err::<(), _>("busy"), is_busy).unwrap(), Err("busy"));
        assert_eq!(stop.retry(long, || Err::<(), _>("broken"), is_busy).unwrap(), Err("broken"));
        assert!(matches!(stopped().sleep(long), Err(SystemError::Stopped)));

        assert_eq!(stop.run_until_stopped(long, || 7).unwrap(), Some(7));
        let sleeps = || std::thread::sleep(Duration::from_secs(5));
        assert_eq!(stop.run_until_stopped(short, sleeps).unwrap(), None);
        assert!(matches!(stopped().run_until_stopped(long, sleeps), Err(SystemError::Stopped)));
    }
}
