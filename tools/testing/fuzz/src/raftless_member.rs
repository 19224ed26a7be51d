//! A member with one shard and without raft and disk: it applies proposals immediately. So requests
//! run through the real shard and services to a real store in one thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_api::node::StateAccess;
use urd_api::shard::{Publication, ShardHost};
use urd_api::v3::watch::WatchHub;
use urd_base::ids::{LeaseId, MemberId, Term};
use urd_base::limits;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_member::published::Published;
use urd_member::serving::ServingState;
use urd_member::{RequestKey, ShardRequest, ShardResponse};
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::{self as store, CommandOutcome, Store};

use super::samples;
use urd_simulator::host::{HostedShard, LIMITS, ShardParts};

/// How often the shard runs after a call. Tasks that are left then wait for an event.
const RUNS_MAX: usize = 64;
/// Sleeps up to this length end as soon as nothing else is left to do.
const SKIPPED_SLEEP_MAX: Duration = Duration::from_secs(60);
const NANOSECONDS: i64 = 1_000_000_000;

pub(super) struct RaftlessMember {
    pub(super) shard: HostedShard,
    store: RefCell<Store>,
}

impl RaftlessMember {
    /// Creates a member that has applied a few commands.
    pub(super) fn new() -> Rc<Self> {
        Self::with(&samples::commands()[..6])
    }

    /// Creates a member that has applied `commands`.
    pub(super) fn with(commands: &[Command]) -> Rc<Self> {
        let mut store = samples::first_store();
        samples::apply(&mut store, commands);
        let shard = HostedShard::start(ShardParts {
            member: MemberId(1),
            limits: LIMITS,
            hub: WatchHub::new(1 << 14),
            account: Default::default(),
            slow_readers: Default::default(),
            publication: Arc::new(Publication::new(published(&store))),
            now: Instant::now(),
            request_timeout: LIMITS.request_timeout(),
            // Each request gets its response at once.
            tick: Duration::MAX,
            scrubs: Arc::default(),
            migration: Arc::default(),
            seed: 1,
            defragmentations: None,
            on_damage: Box::new(|damage| panic!("the store is in the heap: {damage}")),
        });
        Rc::new(Self { shard, store: RefCell::new(store) })
    }

    /// Runs the shard, and responds to its requests, until no task can continue.
    pub(super) fn work(&self) {
        let host = self.shard.host();
        for _ in 0..RUNS_MAX {
            self.shard.run();
            let requests = host.requests.take();
            if requests.is_empty() {
                let is_soon = |at: &Instant| *at <= host.now() + SKIPPED_SLEEP_MAX;
                let Some(at) = host.executor.next_timer().filter(is_soon) else { return };
                host.executor.set_clock(at);
            }
            for response in requests.into_iter().filter_map(|request| self.respond(request)) {
                self.shard.receive(response);
            }
        }
    }

    /// Advances the time, and removes expired v2 nodes like a leader.
    pub(super) fn pass(&self, seconds: u16) {
        let unix = &self.shard.host().unix;
        unix.set(unix.get() + i64::from(seconds) * NANOSECONDS);
        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::V2Expiry(store::v2::Expiry {
            cutoff: unix.get(),
            nodes_max: limits::V2_NODES_PER_EXPIRY,
            history: LIMITS.v2_history,
        }));
        self.apply(batch.finish());
    }

    /// The number of clients that wait for changes of v2 keys.
    pub(super) fn v2_waiters(&self) -> usize {
        let counted = self.shard.state().v2_tally.waiters.load(Ordering::Relaxed);
        let waiters = self.shard.state().v2_watchers.borrow().len();
        assert_eq!(counted, waiters as u64, "the counter of waiting clients is correct");
        waiters
    }

    /// Checks the store.
    pub(super) fn faults(&self) -> Vec<urd_store::StoreFault> {
        self.store.borrow().check()
    }

    /// Drops all tasks, as if their clients had disconnected.
    pub(super) fn forget_tasks(&self) {
        self.shard.end();
    }

    fn respond(&self, request: ShardRequest) -> Option<ShardResponse> {
        Some(match request {
            ShardRequest::Propose { key, batch, .. }
            | ShardRequest::ProposeAsLeader { key, batch, .. } => self.applied(key, batch.finish()),
            ShardRequest::ChangeMembers { key, change } => self.applied(key, change),
            ShardRequest::ReadIndex { key } => ShardResponse::Readable { key, outcome: Ok(()) },
            ShardRequest::Leases(requests) => ShardResponse::Leases(
                requests.into_iter().map(|(key, request)| (key, ttl(request))).collect(),
            ),
            ShardRequest::MoveLeader { key, .. } => {
                ShardResponse::LeaderMoved { key, outcome: Ok(()) }
            }
            ShardRequest::Defragment | ShardRequest::Drained => return None,
        })
    }

    fn applied(&self, key: RequestKey, batch: Bytes) -> ShardResponse {
        let outcomes = self.apply(batch);
        let view = self.shard.published().view.clone();
        ShardResponse::Applied { key, outcomes, view, stages: None, slow: None }
    }

    fn apply(&self, batch: Bytes) -> Vec<CommandOutcome> {
        let batch = Batch::decode(batch).expect("a validated request can be decoded");
        let mut store = self.store.borrow_mut();
        let index = store.applied().next();
        let term = store.term();
        let outcomes = store.apply(index, term, &batch).expect("the store is in the heap");
        store.publish();
        while !store.run_compaction() {}
        store.publish();
        self.shard.host().publication().store(published(&store), false);
        self.shard.wake_watchers();
        outcomes
    }
}

fn published(store: &Store) -> Published {
    Published {
        term: Term(2),
        leader: Some(MemberId(1)),
        serving: ServingState::Serving,
        ..Published::of_store(store)
    }
}

/// Leases with odd ids exist.
fn ttl(request: LeaseRequest) -> LeaseResponse {
    let (LeaseRequest::Renew(LeaseId(id)) | LeaseRequest::Remaining(LeaseId(id))) = request;
    Ok((id % 2 == 1).then_some(7))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures_lite::future::{block_on, poll_once};
    use urd_api::node::{LeaderAccess, LogAccess};
    use urd_rpc::fair::Share;
    use urd_rpc::reply::callback;
    use urd_store::command::CommandKind;
    use urd_store::v2::{V2Request, WriteAction};

    use super::*;

    const MANY: usize = 70_000;

    #[test]
    fn writes_beyond_the_batches_wait_in_turns() {
        let member = RaftlessMember::new();
        let applied = Rc::new(Cell::new(0));
        for _ in 0..MANY {
            let applied = Rc::clone(&applied);
            let reply = callback(move |response| {
                response.expect("the write is applied");
                applied.set(applied.get() + 1);
            });
            // Disarms an alarm that is not raised.
            member.shard.propose(CommandKind::Alarm, &Bytes::from_static(b"\x08\x02"), reply);
        }
        let other_connection = Share { user: None, connection: 7 };
        let set = |path: &str| {
            let action = WriteAction::Set.into();
            let request = V2Request { action, path: path.to_owned(), ..V2Request::default() };
            member.shard.propose_v2(request, &other_connection)
        };
        assert!(block_on(poll_once(set("/cancelled"))).is_none());
        let mut write = pin!(set("/kept"));
        let event = loop {
            if let Some(outcome) = block_on(poll_once(&mut write)) {
                break outcome.unwrap().unwrap();
            }
            member.shard.run();
            let batch = member.shard.host().requests.borrow_mut().pop_front().unwrap();
            member.shard.receive(member.respond(batch).unwrap());
        };
        assert!(applied.get() < MANY, "the other connection has waited for all writes");
        let mut repeated = pin!(set("/cancelled"));
        assert!(block_on(poll_once(&mut repeated)).is_none());
        member.work();
        assert_eq!(applied.get(), MANY);
        assert!(event.is_created());
        let repeated = block_on(repeated).unwrap().unwrap();
        assert!(repeated.is_created(), "the cancelled write was applied");
    }

    #[test]
    fn any_number_of_renewals_may_wait_for_the_leader() {
        let member = RaftlessMember::new();
        let renew = |_| member.shard.request_lease(LeaseRequest::Renew(LeaseId(1)));
        let mut renewals: Vec<_> = (0..MANY).map(renew).collect();
        member.work();
        assert!(renewals.iter_mut().all(|renewal| renewal.try_recv() == Ok(Ok(Some(7)))));
    }
}
