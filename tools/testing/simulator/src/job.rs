//! Jobs of a member that take a while, mostly because of its disk.

use std::future::Future;
use std::pin::Pin;
use std::task::Poll;

use urd_member::MemberEvent;
use urd_wal::disk::memory::MemoryDisk;

pub(super) struct SimulatedJob {
    /// Each poll is a step, which the cluster makes at a time of its choice.
    pub(super) future: Pin<Box<dyn Future<Output = Option<MemberEvent<MemoryDisk>>>>>,
    /// The member whose snapshot this job receives. The job ends if the link to that member breaks.
    pub(super) receives_from: Option<u64>,
}

impl SimulatedJob {
    pub(super) fn new(job: impl Future<Output = MemberEvent<MemoryDisk>> + 'static) -> Self {
        let future = Box::pin(async move { Some(job.await) });
        Self { future, receives_from: None }
    }
}

/// Is pending for `polls` polls.
pub(super) async fn wait(mut polls: u64) {
    std::future::poll_fn(|_| match polls.checked_sub(1) {
        Some(left) => {
            polls = left;
            Poll::Pending
        }
        None => Poll::Ready(()),
    })
    .await;
}
