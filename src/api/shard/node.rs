//! The shard as the services see it.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::{oneshot, watch};
use urd_base::error::{Error, Rejected, Unavailable};
use urd_base::ids::{LeaseId, MemberId, Revision, Term};
use urd_member::ShardRequest;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_member::published::Published;
use urd_memory::Kind;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Reply, Respond};
use urd_store::command::{BatchBuilder, CommandKind};
use urd_store::v2;

use super::Shard;
use super::held_writes::HeldWrite;
use super::host::{ReadLength, ShardHost};
use super::waiter::WriteWaiter;
use crate::node::{
    HostUpkeep, KnownLeader, LeaderAccess, LogAccess, MaintenanceAccess, StateAccess, Tasks,
    V2Response, WatchAccess,
};
use crate::read::WaitingRead;
use crate::state::ShardState;

/// Memory of a lease request until the log shard responds, which may be after its call has ended.
const LEASE_REQUEST_BYTES: usize = 256;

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

    fn now(&self) -> Instant {
        self.host.now()
    }

    fn random_number(&self) -> u64 {
        self.lease_requests.new_lease_ids.borrow_mut().draw()
    }

    fn unix_nanoseconds(&self) -> i64 {
        self.host.unix_nanoseconds()
    }

    fn reads_may_block(&self) -> bool {
        self.host.publication().reads_may_block()
    }

    fn run_store_read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        self.host.aside(ReadLength::Short, read)
    }

    fn run_store_step<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        self.state().turns.step(self.host.aside(ReadLength::Long, step))
    }

    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        self.host.compute(work)
    }

    fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    fn until_draining(&self) -> impl Future<Output = ()> + 'static {
        wait_until_true(&self.draining)
    }
}

/// Waits until a flag of the shard is true, or the shard has ended.
fn wait_until_true(flag: &watch::Sender<bool>) -> impl Future<Output = ()> + use<> {
    let mut flag = flag.subscribe();
    async move {
        // Waiting fails only if the shard has ended. That counts as a graceful shutdown, and as a
        // lost leader.
        flag.wait_for(|is_set| *is_set).await.ok();
    }
}

impl<H: ShardHost> Shard<H> {
    pub(super) fn append_v2(&self, request: &v2::V2Request, sender: oneshot::Sender<V2Response>) {
        if self.state.migration.is_on() {
            // Reject v2 writes during a migration here: the store rejects them only once the
            // migration's first entry is applied.
            return drop(sender.send(Err(Rejected::Migrating.into())));
        }
        let waiter = WriteWaiter::V2(sender);
        self.append_write(request.encoded_len(), waiter, |batch| batch.append_v2(request));
    }

    /// Proposes an internal command that is appended in `term` with this member as the leader, or
    /// not at all.
    pub fn propose_as_leader(
        &self,
        term: Term,
        kind: CommandKind,
        message: &Bytes,
        reply: Box<dyn Respond>,
    ) {
        let mut batch = BatchBuilder::default();
        batch.append(kind, message);
        let waiter = WriteWaiter::OtherV3(reply);
        let key =
            self.batches.borrow_mut().add_unbatched(self.host.now(), batch.byte_len(), waiter);
        self.host.post(ShardRequest::ProposeAsLeader { key, term, batch });
    }
}

impl<H: ShardHost> LogAccess for Shard<H> {
    fn propose(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Respond>) {
        self.append_call(kind, message, WriteWaiter::OtherV3(reply));
    }

    fn propose_write(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Reply>) {
        self.append_call(kind, message, WriteWaiter::KeyWrite(reply));
    }

    async fn propose_v2(&self, request: v2::V2Request, share: &Share) -> V2Response {
        let (sender, outcome) = oneshot::channel();
        let request = Rc::new(v2::V2Request { history: self.state.limits.v2_history, ..request });
        if self.batches.borrow().is_full() {
            let write = HeldWrite::V2(Rc::downgrade(&request), sender);
            self.held_writes.borrow_mut().push(self.host.now(), share, write);
        } else {
            self.append_v2(&request, sender);
        }
        // A proposal that was dropped without an outcome may still have been applied. `TimedOut`
        // leaves that open.
        outcome.await.unwrap_or(Err(Unavailable::TimedOut.into()))
    }

    /// A membership change goes to the log shard at once, in a batch of its own.
    fn reconfigure(&self, change: Bytes, reply: Box<dyn Respond>) {
        let waiter = WriteWaiter::OtherV3(reply);
        let request = self.batches.borrow_mut().change_members(self.host.now(), change, waiter);
        self.host.post(request);
    }

    fn queue_linearizable_read(&self, read: WaitingRead) {
        let reads_keys = matches!(
            read,
            WaitingRead::Range(..) | WaitingRead::RangeStream(..) | WaitingRead::Txn(..)
        );
        // During a migration etcd takes the writes, so a read of keys must wait for etcd's newest
        // revision, too.
        let must_await_etcd = reads_keys && self.state.migration.is_on();
        if must_await_etcd {
            self.reads_awaiting_etcd.borrow_mut().push(read);
        } else {
            self.batches.borrow_mut().add_read(read);
        }
        self.send_signal.set();
    }
}

impl<H: ShardHost> LeaderAccess for Shard<H> {
    fn request_lease(&self, request: LeaseRequest) -> oneshot::Receiver<LeaseResponse> {
        let (sender, receiver) = oneshot::channel();
        let charge = self.state.account.cover(Kind::Buffers, LEASE_REQUEST_BYTES);
        self.lease_requests.add(self.host.now(), request, sender, charge);
        self.send_signal.set();
        receiver
    }

    /// A random positive id: 0 means no lease.
    fn random_lease_id(&self) -> LeaseId {
        let id = self.random_number() & i64::MAX as u64;
        LeaseId(id.max(1) as i64)
    }

    fn move_leader(&self, to: MemberId) -> oneshot::Receiver<Result<(), Error>> {
        let (sender, receiver) = oneshot::channel();
        let key = self.leadership_transfers.borrow_mut().insert(sender);
        self.host.post(ShardRequest::MoveLeader { key, to });
        receiver
    }

    fn leader_lost(&self) -> impl Future<Output = ()> + 'static {
        wait_until_true(&self.leader.is_lost)
    }

    /// A leader that is new since the last tick is recorded now.
    fn known_leader(&self) -> Option<KnownLeader> {
        self.leader.update_leader_since(self.host.publication().load().leader, || {
            self.host.unix_nanoseconds()
        })
    }
}

impl<H: ShardHost> WatchAccess for Shard<H> {
    fn set_watching(&self, watching: bool) {
        let progress = self.host.watching();
        if watching && !progress.has_watchers.load(SeqCst) {
            // Mark all revisions as still needed by this shard's watchers, until the shard reports
            // how far they have read.
            progress.next.store(0, SeqCst);
        }
        progress.has_watchers.store(watching, SeqCst);
        // The delivery task was not notified of views published while the flag was false.
        self.events_signal.set();
    }

    fn set_v2_watching(&self, watching: bool) {
        self.host.watching().has_v2_watchers.store(watching, SeqCst);
        // As in `set_watching`.
        self.events_signal.set();
    }

    fn allow_compaction_before(&self, next: Revision) {
        self.host.watching().next.store(next.0, SeqCst);
    }
}

impl<H: ShardHost> MaintenanceAccess for Shard<H> {
    fn defragment(&self) -> u64 {
        let number = self.host.add_defragmentation();
        self.host.post(ShardRequest::Defragment);
        number
    }

    fn upkeep(&self) -> &impl HostUpkeep {
        &self.host
    }
}
