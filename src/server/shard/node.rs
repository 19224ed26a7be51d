//! The shard as the services see it.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::oneshot;
use urd_api::member_report::Reported;
use urd_api::node::{
    LeaderAccess, LogAccess, MeasuredRead, StateAccess, Tasks, Upkeep, V2Response, WatchAccess,
};
use urd_api::read::WaitingRead;
use urd_api::samples::LoadSample;
use urd_api::state::ShardState;
use urd_base::error::{Error, Rejected, Unavailable};
use urd_base::ids::{LeaseId, MemberId, Revision};
use urd_base::limits;
use urd_base::traffic::PeerTraffic;
use urd_member::ShardRequest;
use urd_member::defragmentation::DefragmentationStatus;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_member::published::Published;
use urd_rpc::reply::{Reply, Respond};
use urd_runtime as runtime;
use urd_store::auth::Caller;
use urd_store::command::CommandKind;
use urd_store::{HashKv, v2};
use urd_system::logging;

use super::waiter::WriteWaiter;
use super::{MemberShared, Shard};
use crate::clock::unix_nanoseconds;

impl StateAccess for Shard {
    fn report_damage(&self, damage: &urd_store::Damage) {
        self.shared.restarter.read_failed(damage);
    }

    fn is_starting(&self) -> bool {
        !self.shared.startup.is_complete()
    }

    fn longest_stop(&self) -> Duration {
        self.shared.shards.progress.longest_stop(Instant::now())
    }

    fn state(&self) -> &ShardState {
        &self.state
    }

    fn published(&self) -> Arc<Published> {
        self.shared.publication.load_full()
    }

    fn is_learner(&self) -> bool {
        self.shared.publication.load().view.members().is_learner(self.shared.identity.member)
    }

    fn is_auth_enabled(&self) -> bool {
        self.shared.publication.is_auth_enabled()
    }

    fn is_leaderless(&self) -> bool {
        self.shared.publication.load().leader.is_none()
    }

    fn bytes_in_use(&self) -> u64 {
        self.shared.publication.bytes_in_use()
    }

    fn refuses_growth(&self) -> bool {
        self.shared.publication.refuses_growth()
    }
}

impl Tasks for Shard {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        runtime::spawn_local(task).detach();
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static {
        runtime::sleep(duration)
    }

    fn unix_nanoseconds(&self) -> i64 {
        unix_nanoseconds()
    }

    fn reads_aside(&self) -> bool {
        self.shared.publication.reads_aside()
    }

    fn aside<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        let pool = if self.reads_aside() { Some(Rc::clone(&self.threads.reading)) } else { None };
        async move {
            match pool {
                Some(pool) => pool.run(read).await,
                None => read(),
            }
        }
    }

    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static {
        self.threads.computing.run(work)
    }

    fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    fn drained(&self) -> impl Future<Output = ()> + 'static {
        let mut draining = self.draining.subscribe();
        async move {
            // Waiting fails only if the shard has ended. Treat that as the start of a graceful shutdown.
            draining.wait_for(|draining| *draining).await.ok();
        }
    }
}

impl Shard {
    fn append_call(
        &self,
        kind: CommandKind,
        message: &Bytes,
        caller: Option<Caller>,
        waiter: WriteWaiter,
    ) {
        self.append(message.len(), waiter, |batch| {
            if let Some(caller) = caller {
                batch.append_caller(&caller);
            }
            batch.append(kind, message);
        });
    }
}

impl LogAccess for Shard {
    fn propose(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Respond>) {
        let caller = if self.is_auth_enabled() { reply.caller().cloned() } else { None };
        self.append_call(kind, message, caller, WriteWaiter::Call(reply));
    }

    fn propose_write(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Reply>) {
        let caller = if self.is_auth_enabled() { reply.caller().cloned() } else { None };
        self.append_call(kind, message, caller, WriteWaiter::Write(reply));
    }

    fn propose_v2(&self, request: v2::V2Request) -> oneshot::Receiver<V2Response> {
        let (sender, receiver) = oneshot::channel();
        if self.shared.migration.is_on() {
            // Reject v2 writes during a migration here: the store rejects them only once the migration's first entry is applied.
            sender.send(Err(Rejected::Migrating.into())).ok();
            return receiver;
        }
        let request = v2::V2Request { history: self.shared.limits.v2_history, ..request };
        let bytes = request.encoded_len();
        self.append(bytes, WriteWaiter::V2(sender), |batch| batch.append_v2(&request));
        receiver
    }

    fn reconfigure(&self, change: Bytes, reply: Box<dyn Respond>) {
        if self.batches.borrow().is_full() {
            return reply.fail(Unavailable::TooManyRequests.into());
        }
        let waiter = WriteWaiter::Call(reply);
        let request = self.batches.borrow_mut().change_members(Instant::now(), change, waiter);
        self.request(request);
    }

    fn read(&self, read: WaitingRead) {
        let is_of_keys = matches!(
            read,
            WaitingRead::Range(..) | WaitingRead::RangeStream(..) | WaitingRead::Txn(..)
        );
        let is_of_etcd = is_of_keys && self.shared.migration.is_on();
        match is_of_etcd {
            true => self.reads_of_etcd.borrow_mut().push(read),
            false => self.batches.borrow_mut().add_read(read),
        }
        self.flush.set();
    }
}

impl LeaderAccess for Shard {
    fn request_lease(&self, request: LeaseRequest) -> oneshot::Receiver<LeaseResponse> {
        let (sender, receiver) = oneshot::channel();
        if self.leases.len() >= limits::LEASE_REQUESTS_PER_SHARD_MAX {
            sender.send(Err(Unavailable::TooManyRequests)).ok();
        } else {
            self.leases.add(request, sender);
            self.flush.set();
        }
        receiver
    }

    fn choose_lease(&self) -> LeaseId {
        let id = self.leases.ids.borrow_mut().draw() & i64::MAX as u64;
        LeaseId(id.max(1) as i64)
    }

    fn move_leader(&self, to: MemberId) -> oneshot::Receiver<Result<(), Error>> {
        let (sender, receiver) = oneshot::channel();
        let key = self.transfers.borrow_mut().insert(sender);
        self.request(ShardRequest::MoveLeader { key, to });
        receiver
    }

    fn leader_lost(&self) -> impl Future<Output = ()> + 'static {
        self.leader.lost()
    }

    fn leader_since(&self) -> Option<(MemberId, i64)> {
        self.leader.since(self.shared.publication.load().leader)
    }
}

impl WatchAccess for Shard {
    fn set_watching(&self, watching: bool) {
        let own = self.watching();
        if watching && !own.has_watchers.load(SeqCst) {
            // Mark all revisions as still needed by this shard's watchers, until the shard reports how far they have read.
            own.next.store(0, SeqCst);
        }
        own.has_watchers.store(watching, SeqCst);
        // Wake the task that delivers watch events: it was not notified of views published while `has_watchers` was false.
        self.news.set();
    }

    fn set_v2_watching(&self, watching: bool) {
        self.watching().has_v2_watchers.store(watching, SeqCst);
        self.news.set();
    }

    fn set_watched(&self, next: Revision) {
        self.watching().next.store(next.0, SeqCst);
    }
}

impl Upkeep for Shard {
    fn defragment(&self) -> u64 {
        let number = self.shared.defragmentations.ask();
        self.request(ShardRequest::Defragment);
        number
    }

    fn defragmentation_status(&self, number: u64) -> DefragmentationStatus {
        self.shared.defragmentations.status(number)
    }

    fn compaction_hash(&self, revision: Revision) -> Option<HashKv> {
        self.shared.compaction_hashes.get(revision)
    }

    fn conflicts(&self) -> Vec<(MemberId, String)> {
        self.shared.metrics.conflicts.get()
    }

    fn peer_traffic(&self) -> Arc<Vec<PeerTraffic>> {
        self.shared.metrics.peers.load_full()
    }

    fn count_range(&self) {
        self.ranges.set(self.ranges.get() + 1);
    }

    fn measure(&self, read: MeasuredRead, took: Duration) {
        self.shared.metrics.read(self.id, read, took);
    }

    fn snapshot_begun(&self) -> u64 {
        self.shared.metrics.snapshot_begun()
    }

    fn snapshot_ended(&self, number: u64) {
        self.shared.metrics.snapshot_ended(number);
    }

    fn count_check(&self, endpoint: &'static str, check: &'static str, passes: bool) {
        self.shared.metrics.health_checked(endpoint, check, passes);
    }

    fn member_reports(&self) -> Arc<Vec<Reported>> {
        self.shared.console.member_reports.get()
    }

    fn samples(&self, after: i64) -> Vec<LoadSample> {
        self.shared.console.samples.after(after)
    }

    fn metrics(&self) -> String {
        self.count();
        let MemberShared { metrics, identity, limits, publication, memory, monitors, .. } =
            &*self.shared;
        metrics.text(identity, limits, &publication.load(), memory, &monitors.v2_tally)
    }

    fn set_log_level(&self, level: &str) -> Result<(), String> {
        level.parse().map(logging::set_level)
    }
}
