//! Spreads the TLS handshakes of one shard over time.
//!
//! A handshake takes a fraction of a millisecond of CPU, with an RSA key more. If a thousand clients connect at once, the
//! executor would run all handshakes before it polls its sockets again, and all other clients would wait. So after each
//! computation there is a pause, in which the shard serves its other connections.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use urd_runtime as runtime;

/// If one poll of a TLS handshake takes longer than this, it has done costly cryptography, and all handshakes pause briefly.
const CHEAP_POLL_MAX: Duration = Duration::from_micros(50);
/// Pause of all TLS handshakes after one has done costly cryptography. Any pause lets the executor serve other connections.
const HANDSHAKE_PAUSE: Duration = Duration::from_micros(10);
/// Number of throttled TLS handshakes that are woken at a time. More than one, as some may have no data from their client yet.
const WOKEN_PER_PAUSE: usize = 8;
/// Most failed TLS handshakes that are logged in one second.
const LOGGED_PER_SECOND: u32 = 10;

#[derive(Default)]
pub(super) struct Handshakes {
    /// Whether TLS handshakes must wait, so that other connections are served after one handshake's costly cryptography.
    is_paused: Cell<bool>,
    /// The task that resumes paused handshakes is running.
    is_pacing_task_running: Cell<bool>,
    paused_tasks: RefCell<VecDeque<Waker>>,
    /// For the log's rate limit: the second in which a TLS handshake last failed, and the number of failures in that second.
    failures_in_second: Cell<(u64, u32)>,
}

impl Handshakes {
    /// Polls a TLS handshake, or queues its task while handshakes are paused so that the shard can serve other connections.
    pub(super) fn poll<T>(
        self: &Rc<Self>,
        context: &mut Context<'_>,
        handshake: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        if self.is_paused.get() {
            self.paused_tasks.borrow_mut().push_back(context.waker().clone());
            return Poll::Pending;
        }
        let begin = Instant::now();
        let result = handshake(context);
        // A long poll has done costly cryptography. Pause all handshakes of the shard, until the task `pace` resumes them.
        if begin.elapsed() > CHEAP_POLL_MAX {
            self.is_paused.set(true);
            if !self.is_pacing_task_running.replace(true) {
                runtime::spawn_local(Rc::clone(self).pace()).detach();
            }
        }
        result
    }

    /// Ends the pause of TLS handshakes after each [`HANDSHAKE_PAUSE`] and wakes a few of the waiting ones, until none is left.
    async fn pace(self: Rc<Self>) {
        loop {
            runtime::sleep(HANDSHAKE_PAUSE).await;
            self.is_paused.set(false);
            let mut paused_tasks = self.paused_tasks.borrow_mut();
            if paused_tasks.is_empty() {
                self.is_pacing_task_running.set(false);
                return;
            }
            let woken_count = paused_tasks.len().min(WOKEN_PER_PAUSE);
            paused_tasks.drain(..woken_count).for_each(Waker::wake);
        }
    }

    /// Logs a failed TLS handshake, at most `LOGGED_PER_SECOND` times a second. `second` is the current time in whole seconds.
    pub(super) fn log_failure(&self, address: Option<SocketAddr>, error: &io::Error, second: u64) {
        let remote = address.map(tracing::field::display);
        // Log only at debug level if the client just closed, as health checks and port scanners do, or during a shutdown.
        if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::Interrupted) {
            tracing::debug!(remote, %error, "rejected connection on client endpoint");
            return;
        }
        let (last_second, failures) = self.failures_in_second.get();
        let failures = if last_second == second { failures + 1 } else { 1 };
        self.failures_in_second.set((second, failures));
        if failures <= LOGGED_PER_SECOND {
            tracing::warn!(remote, %error, "rejected connection on client endpoint");
        }
        if failures == LOGGED_PER_SECOND {
            tracing::warn!("no more rejected connections are logged in this second");
        }
    }
}
