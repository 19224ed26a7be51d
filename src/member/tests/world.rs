//! A [`World`] that records what a member sends and starts. Its clock moves only when the test
//! moves it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use raft::eraftpb::Message;
use urd_base::history::DirectoryId;
use urd_base::ids::{MemberId, Revision};
use urd_base::version::{PREVIOUS_RELEASE, Version};
use urd_store::View;
use urd_store::auth::TokenChange;
use urd_store::members::Members;
use urd_wal::disk::memory::MemoryDisk;

use crate::condition::Condition;
use crate::peer_request::{PeerRequest, PeerResponse};
use crate::prefetch::Prefetched;
use crate::published::Published;
use crate::raft::PendingLogWrite;
use crate::{
    CompletedLogWrite, Measurement, MemberEvent, PeerConnection, RequestId, ShardResponse, Ticket,
    World,
};

type Job = Pin<Box<dyn Future<Output = MemberEvent<MemoryDisk>>>>;

pub(super) struct TestWorld {
    own: MemberId,
    pub(super) now: Cell<Instant>,
    pub(super) has_memory_pressure: Cell<bool>,
    /// Whether log writes stay in flight.
    pub(super) holds_writes: Cell<bool>,
    pub(super) holds_jobs: Cell<bool>,
    pub(super) are_jobs_urgent: Cell<bool>,
    /// The members that accept no connections.
    pub(super) gone: Cell<&'static [MemberId]>,
    /// A member that has stopped answering pings.
    pub(super) silent: Cell<Option<MemberId>>,
    writes: RefCell<VecDeque<PendingLogWrite>>,
    jobs: RefCell<VecDeque<Job>>,
    pub(super) messages: RefCell<Vec<Message>>,
    pub(super) requests: RefCell<Vec<(MemberId, RequestId, PeerRequest)>>,
    pub(super) peer_responses: RefCell<Vec<(Ticket, PeerResponse)>>,
    pub(super) shard_responses: RefCell<Vec<ShardResponse>>,
    pub(super) snapshot_outcomes: RefCell<Vec<Result<(), String>>>,
}

impl TestWorld {
    pub(super) fn new(own: MemberId) -> Self {
        Self {
            own,
            now: Cell::new(Instant::now()),
            has_memory_pressure: Cell::default(),
            holds_writes: Cell::default(),
            holds_jobs: Cell::default(),
            are_jobs_urgent: Cell::default(),
            gone: Cell::default(),
            silent: Cell::default(),
            writes: RefCell::default(),
            jobs: RefCell::default(),
            messages: RefCell::default(),
            requests: RefCell::default(),
            peer_responses: RefCell::default(),
            shard_responses: RefCell::default(),
            snapshot_outcomes: RefCell::default(),
        }
    }

    /// Completes the oldest log write, or else the oldest job. `None` if there is neither.
    pub(super) fn next_event(&self) -> Option<MemberEvent<MemoryDisk>> {
        if !self.holds_writes.get()
            && let Some(PendingLogWrite { bytes, done }) = self.writes.borrow_mut().pop_front()
        {
            let now = self.now();
            let written =
                CompletedLogWrite { result: block_on(done), bytes, begun: now, ended: now };
            return Some(MemberEvent::Written(written));
        }
        self.jobs.borrow_mut().pop_front_if(|_| !self.holds_jobs.get()).map(block_on)
    }
}

impl World for TestWorld {
    type Disk = MemoryDisk;

    fn now(&self) -> Instant {
        self.now.get()
    }

    fn unix_nanoseconds(&self) -> i64 {
        0
    }

    fn spawn(&self, job: impl Future<Output = MemberEvent<MemoryDisk>> + 'static) {
        self.jobs.borrow_mut().push_back(Box::pin(job));
    }

    fn write(&self, write: PendingLogWrite) {
        self.writes.borrow_mut().push_back(write);
    }

    fn is_under_memory_pressure(&self, _: &View) -> bool {
        self.has_memory_pressure.get()
    }

    fn prefetch(&self, work: impl FnOnce() -> Prefetched + Send + 'static) {
        self.spawn(async move { MemberEvent::Prefetched(work()) });
    }

    fn respond(&self, _: usize, response: ShardResponse) {
        self.shard_responses.borrow_mut().push(response);
    }

    fn publish(&self, _: Published) {}

    fn update_tokens(&self, _: Vec<TokenChange>) {}

    fn has_watchers_before(&self, _: Revision) -> bool {
        false
    }

    fn send(&self, messages: Vec<Message>) {
        self.messages.borrow_mut().extend(messages);
    }

    fn send_snapshot(&self, _: Message, _: View) {}

    fn end_snapshot(&self, outcome: Result<(), String>) {
        self.snapshot_outcomes.borrow_mut().push(outcome);
    }

    fn request(&self, to: MemberId, id: RequestId, request: PeerRequest) {
        self.requests.borrow_mut().push((to, id, request));
    }

    fn respond_to_peer(&self, ticket: Ticket, response: PeerResponse) {
        self.peer_responses.borrow_mut().push((ticket, response));
    }

    /// Each other member is connected, and reports that it serves.
    fn connection(&self, member: MemberId) -> Option<PeerConnection> {
        if member == self.own {
            return None;
        }
        Some(PeerConnection {
            age: Duration::from_secs(60),
            understands: PREVIOUS_RELEASE,
            priority: 1,
            silence: Duration::from_secs((self.silent.get() == Some(member)).into()),
            round_trip: Duration::ZERO,
            condition: Some(Condition {
                is_serving: true,
                reached_voters: 3,
                memory_limit: Some(member.0 << 30),
                ..Condition::default()
            }),
        })
    }

    fn is_gone(&self, member: MemberId) -> bool {
        self.gone.get().contains(&member)
    }

    fn report_condition(&self, _: Condition) {}

    fn disk_of(&self, _: MemberId) -> Option<DirectoryId> {
        None
    }

    fn update_connections(&self, _: &Members, _: bool) {}

    fn require_version(&self, _: Version) {}

    fn set_jobs_urgent(&self, are_urgent: bool) {
        self.are_jobs_urgent.set(are_urgent);
    }

    fn measure(&self, _: Measurement<'_>) {}
}
