//! Keeps connections from taking the file descriptors that the process needs for its files and its
//! peers.
//!
//! The kernel gives out the lowest free number. So a listener that pauses when no low number is
//! free leaves the high numbers to others, without any count.

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use urd_rpc::Scope;

/// Descriptors that clients must leave free, as in etcd. With a low limit they leave a quarter of
/// it.
const RESERVED_DESCRIPTORS: u64 = 150;

/// How often a new connection that waits checks again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Like the descriptors themselves, these are shared by the whole process.
static AWAITING_DESCRIPTORS: AtomicUsize = AtomicUsize::new(0);
static AWAITING_MEMORY: AtomicUsize = AtomicUsize::new(0);

/// Tells all shards that a connection waits, until it is dropped.
pub(super) struct Shortage(&'static AtomicUsize);

impl Shortage {
    pub(super) fn of_descriptors() -> Self {
        Self::begin(&AWAITING_DESCRIPTORS)
    }

    pub(super) fn of_memory() -> Self {
        Self::begin(&AWAITING_MEMORY)
    }

    fn begin(listeners: &'static AtomicUsize) -> Self {
        listeners.fetch_add(1, Relaxed);
        Self(listeners)
    }
}

impl Drop for Shortage {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

pub fn connections_await_descriptors() -> bool {
    AWAITING_DESCRIPTORS.load(Relaxed) > 0
}

pub fn connections_await_memory() -> bool {
    AWAITING_MEMORY.load(Relaxed) > 0
}

/// The open file limit, if there is one.
#[must_use]
pub fn descriptors_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Whether a listener of `scope` may serve the connection that it has just accepted.
pub(super) fn has_spare_descriptors(scope: Scope) -> bool {
    let Some(limit) = descriptors_max() else { return true };
    let reserved = RESERVED_DESCRIPTORS.min(limit / 4);
    // Listeners for metrics and peers leave fewer descriptors free, so they still accept when
    // clients wait.
    let reserved = match scope {
        Scope::Clients | Scope::Grpc | Scope::Http | Scope::NotReady => reserved,
        Scope::Metrics => reserved * 5 / 6,
        Scope::Peers => reserved / 2,
    };
    // Duplicating any descriptor gives a lower bound on how many are in use.
    let lowest_free = rustix::io::fcntl_dupfd_cloexec(std::io::stdin(), 0);
    lowest_free.is_ok_and(|free| u64::from(free.as_raw_fd().unsigned_abs()) + reserved <= limit)
}
