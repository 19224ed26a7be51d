//! Keeps connections from taking the file descriptors that the process needs for its files and its
//! peers.
//!
//! The kernel gives out the lowest free number. So a listener that pauses when no low number is
//! free leaves the high numbers to others, without any count.

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use rustix::process::{Resource, getrlimit};
use urd_rpc::Scope;

/// Descriptors that clients must leave free, as in etcd. With a low limit they leave a quarter of
/// it.
const RESERVED_DESCRIPTORS: u64 = 150;

/// Like the descriptors themselves, this is shared by the whole process.
static PAUSED_LISTENERS: AtomicUsize = AtomicUsize::new(0);

/// Tells all shards that a connection waits for a descriptor, until it is dropped.
pub(super) struct Shortage(());

impl Shortage {
    pub(super) fn begin() -> Self {
        PAUSED_LISTENERS.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for Shortage {
    fn drop(&mut self) {
        PAUSED_LISTENERS.fetch_sub(1, Relaxed);
    }
}

pub(super) fn are_awaited() -> bool {
    PAUSED_LISTENERS.load(Relaxed) > 0
}

/// Whether a listener of `scope` may serve the connection that it has just accepted.
pub(super) fn has_spare_descriptors(scope: Scope) -> bool {
    let Some(limit) = getrlimit(Resource::Nofile).current else { return true };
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
