//! Spreads the TLS handshakes of one shard over time.
//!
//! A handshake takes a fraction of a millisecond of CPU, with an RSA key more. If a thousand
//! clients connect at once, the executor would run all handshakes before it polls its sockets
//! again, and all other clients would wait. So after each computation there is a pause, in which
//! the shard serves its other connections.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use urd_runtime as runtime;

/// A poll that takes longer has done expensive cryptography, and causes a pause.
const CHEAP_POLL_MAX: Duration = Duration::from_micros(50);
/// Even the shortest pause lets the executor serve other connections.
const HANDSHAKE_PAUSE: Duration = Duration::from_micros(10);
/// More than one, because some handshakes may have no data from their client yet.
const WOKEN_PER_PAUSE: usize = 8;
const LOGGED_PER_SECOND: u32 = 10;

#[derive(Default)]
pub(super) struct Handshakes {
    is_paused: Cell<bool>,
    is_pacing_task_running: Cell<bool>,
    paused_tasks: RefCell<VecDeque<Waker>>,
    /// The second in which a handshake last failed, and the number of failures in that second.
    failures_in_second: Cell<(u64, u32)>,
}

impl Handshakes {
    /// Polls a handshake, or queues its task during a pause.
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
        if begin.elapsed() > CHEAP_POLL_MAX {
            self.is_paused.set(true);
            if !self.is_pacing_task_running.replace(true) {
                runtime::spawn_local(Rc::clone(self).pace()).detach();
            }
        }
        result
    }

    /// Wakes a few waiting handshakes after each pause, until none is left.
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

    /// `second` is the current time, for rate limiting.
    pub(super) fn log_failure(&self, address: Option<SocketAddr>, error: &io::Error, second: u64) {
        let remote = address.map(tracing::field::display);
        // Log only at debug level if the client just closed, as health checks and port scanners do,
        // or during a shutdown.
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
