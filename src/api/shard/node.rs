//! The shard as the services see it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::{oneshot, watch};
use urd_base::error::{Error, Rejected, Unavailable};
use urd_base::ids::{LeaseId, MemberId, Revision};
use urd_base::limits;
use urd_member::ShardRequest;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_member::published::Published;
use urd_rpc::reply::{Reply, Respond};
use urd_store::command::CommandKind;
use urd_store::v2;

use super::Shard;
use super::host::ShardHost;
use super::waiter::WriteWaiter;
use crate::node::{
    HostUpkeep, KnownLeader, LeaderAccess, LogAccess, MaintenanceAccess, StateAccess, Tasks,
    V2Response, WatchAccess,
};
use crate::read::WaitingRead;
use crate::state::ShardState;

impl<H: ShardHost> StateAccess for Shard<H> {
    fn report_damage(&self, damage: &urd_store::Damage) {
        self.host.report_damage(damage);
    }

    fn is_starting(&self) -> bool {
        self.host.publication().load().serving.is_starting()
    }

    fn state(&self) -> &ShardState {
        &self.state
    }

    fn published(&self) -> Arc<Published> {
        self.host.publication().load_full()
    }

    fn is_learner(&self) -> bool {
        self.host.publication().load().view.members().is_learner(self.state.identity.member)
    }

    fn is_auth_enabled(&self) -> bool {
        self.host.publication().is_auth_enabled()
    }

    fn is_leaderless(&self) -> bool {
        self.host.publication().load().leader.is_none()
    }

    fn bytes_in_use(&self) -> u64 {
        self.host.publication().bytes_in_use()
    }

    /// Whether requests that add data to the store are refused, because the disks of too many voters are full.
    fn refuses_growth(&self) -> bool {
        self.host.publication().refuses_growth()
    }
}

impl<H: ShardHost> Tasks for Shard<H> {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.host.spawn(task);
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        self.host.sleep(duration)
    }

    fn unix_nanoseconds(&self) -> i64 {
        self.host.unix_nanoseconds()
    }

    /// Whether a read of the store risks blocking on the disk, and so must run on another thread: under memory pressure, and
    /// while the disk stalls.
    fn reads_may_block(&self) -> bool {
        self.host.publication().reads_may_block()
    }

    /// Runs a read of the store: on another thread if it may wait for the disk, else at once.
    fn run_store_read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        self.host.aside(read)
    }

    /// Runs a long computation on another thread, so that it does not block the shard.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        self.host.compute(work)
    }

    fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Waits until the member begins to stop.
    fn until_draining(&self) -> impl Future<Output = ()> + 'static {
        wait_until_true(&self.draining)
    }
}

/// Waits until a flag of the shard is true, or the shard has ended.
fn wait_until_true(flag: &watch::Sender<bool>) -> impl Future<Output = ()> + use<> {
    let mut flag = flag.subscribe();
    async move {
        // Waiting fails only if the shard has ended. That counts as a graceful shutdown, and as a lost leader.
        flag.wait_for(|is_set| *is_set).await.ok();
    }
}

impl<H: ShardHost> Shard<H> {
    /// Adds a request to the next batch of writes. With authentication its user goes along, for the store's permission check.
    fn append_call(&self, kind: CommandKind, message: &Bytes, waiter: WriteWaiter) {
        let caller = if self.is_auth_enabled() { waiter.caller().cloned() } else { None };
        self.append_write(message.len(), waiter, |batch| {
            if let Some(caller) = caller {
                batch.append_caller(&caller);
            }
            batch.append(kind, message);
        });
    }
}

impl<H: ShardHost> LogAccess for Shard<H> {
    /// Queues a v3 request whose response has no key-values, such as a lease grant, for the next raft proposal. `reply` gets the
    /// outcome. Puts, deletions and transactions use `propose_write`.
    fn propose(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Respond>) {
        self.append_call(kind, message, WriteWaiter::OtherV3(reply));
    }

    fn propose_write(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Reply>) {
        self.append_call(kind, message, WriteWaiter::KeyWrite(reply));
    }

    /// Proposes a change of v2's keys. The request carries `--v2-history`, the number of events that the store keeps.
    fn propose_v2(&self, request: v2::V2Request) -> oneshot::Receiver<V2Response> {
        let (sender, receiver) = oneshot::channel();
        if self.state.migration.is_on() {
            // Reject v2 writes during a migration here: the store rejects them only once the migration's first entry is applied.
            sender.send(Err(Rejected::Migrating.into())).ok();
            return receiver;
        }
        let request = v2::V2Request { history: self.state.limits.v2_history, ..request };
        let bytes = request.encoded_len();
        self.append_write(bytes, WriteWaiter::V2(sender), |batch| batch.append_v2(&request));
        receiver
    }

    /// Proposes a change of the members. `change` is an encoded batch with one request, and is sent to the log shard at once,
    /// without other writes.
    fn reconfigure(&self, change: Bytes, reply: Box<dyn Respond>) {
        if self.batches.borrow().is_full() {
            return reply.fail(Unavailable::TooManyRequests.into());
        }
        let waiter = WriteWaiter::OtherV3(reply);
        let request = self.batches.borrow_mut().change_members(self.host.now(), change, waiter);
        self.host.post(request);
    }

    /// Queues a linearizable read. It is resumed once this member has applied all writes that were acknowledged before.
    fn queue_linearizable_read(&self, read: WaitingRead) {
        let reads_keys = matches!(
            read,
            WaitingRead::Range(..) | WaitingRead::RangeStream(..) | WaitingRead::Txn(..)
        );
        // During a migration etcd takes the writes, so a read of keys must wait for etcd's newest revision, too.
        let must_await_etcd = reads_keys && self.state.migration.is_on();
        match must_await_etcd {
            true => self.reads_awaiting_etcd.borrow_mut().push(read),
            false => self.batches.borrow_mut().add_read(read),
        }
        self.send_signal.set();
    }
}

impl<H: ShardHost> LeaderAccess for Shard<H> {
    /// Queues a request to the leader to renew a lease, or to report its remaining TTL. Fails it if too many are waiting.
    fn request_lease(&self, request: LeaseRequest) -> oneshot::Receiver<LeaseResponse> {
        let (sender, receiver) = oneshot::channel();
        if self.lease_requests.len() >= limits::LEASE_REQUESTS_PER_SHARD_MAX {
            sender.send(Err(Unavailable::TooManyRequests)).ok();
        } else {
            self.lease_requests.add(self.host.now(), request, sender);
            self.send_signal.set();
        }
        receiver
    }

    /// A random positive id: 0 means no lease.
    fn random_lease_id(&self) -> LeaseId {
        let id = self.lease_requests.new_lease_ids.borrow_mut().draw() & i64::MAX as u64;
        LeaseId(id.max(1) as i64)
    }

    /// Asks the log shard to transfer leadership to `to`. The response finds the caller by `key`.
    fn move_leader(&self, to: MemberId) -> oneshot::Receiver<Result<(), Error>> {
        let (sender, receiver) = oneshot::channel();
        let key = self.leadership_transfers.borrow_mut().insert(sender);
        self.host.post(ShardRequest::MoveLeader { key, to });
        receiver
    }

    fn leader_lost(&self) -> impl Future<Output = ()> + 'static {
        wait_until_true(&self.leader.is_lost)
    }

    /// The leader and since when this shard knows it, for the uptime in v2's statistics. A leader that is new since the last tick
    /// is recorded now. `None` without a leader.
    fn known_leader(&self) -> Option<KnownLeader> {
        self.leader.update_leader_since(self.host.publication().load().leader, || {
            self.host.unix_nanoseconds()
        })
    }
}

impl<H: ShardHost> WatchAccess for Shard<H> {
    /// Sets whether this shard has v3 watchers. While it has, the log shard notifies it of changes, and compaction waits until
    /// the shard has read their events.
    fn set_watching(&self, watching: bool) {
        let progress = self.host.watching();
        if watching && !progress.has_watchers.load(SeqCst) {
            // Mark all revisions as still needed by this shard's watchers, until the shard reports how far they have read.
            progress.next.store(0, SeqCst);
        }
        progress.has_watchers.store(watching, SeqCst);
        // Wake the task that delivers watch events: it was not notified of views published while `has_watchers` was false.
        self.events_signal.set();
    }

    /// Sets whether this shard has v2 watchers. While it has, the log shard notifies it of changes.
    fn set_v2_watching(&self, watching: bool) {
        self.host.watching().has_v2_watchers.store(watching, SeqCst);
        // Wake the task that delivers watch events: it may have missed changes while the flag was false.
        self.events_signal.set();
    }

    /// Publishes `next`, the first revision whose events this shard has not read for its watchers yet. The log shard delays a
    /// compaction until each shard with watchers has reached its revision.
    fn allow_compaction_before(&self, next: Revision) {
        self.host.watching().next.store(next.0, SeqCst);
    }
}

impl<H: ShardHost> MaintenanceAccess for Shard<H> {
    /// Asks the log shard to defragment the store. Returns the number by which the caller polls for the end.
    fn defragment(&self) -> u64 {
        let number = self.host.add_defragmentation();
        self.host.post(ShardRequest::Defragment);
        number
    }

    fn upkeep(&self) -> &dyn HostUpkeep {
        &self.host
    }
}
