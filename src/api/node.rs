//! The interface between the services and the member. [`Shard`](crate::shard::Shard) implements it.
//!
//! Each trait is one kind of need, so that a function's bounds show what it does to the member.
//! [`ApiNode`] is all of them.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use tokio::sync::oneshot;
use urd_base::coverage::RarePath;
use urd_base::error::{Error, Rejected, Unavailable};
use urd_base::ids::{LeaseId, MemberId, Revision};
use urd_base::io_scheduler::EngineUrgency;
use urd_base::progress::Operations;
use urd_base::race::after;
use urd_base::traffic::PeerTraffic;
use urd_member::defragmentation::DefragmentationStatus;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_member::published::Published;
use urd_proto::etcdserverpb::ResponseHeader;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Reply, Respond};
use urd_rpc::status::{Code, Status, fixed};
use urd_rpc::{Call, Method};
use urd_store::command::CommandKind;
use urd_store::{Checked, CompactionHash, Damage, v2};

use super::read::WaitingRead;
use super::state::ShardState;

/// Access to the member's newest published state, and to the state that a shard's services share.
pub trait StateAccess: Sized + 'static {
    fn state(&self) -> &ShardState;
    fn published(&self) -> Arc<Published>;
    /// Reports that a read of the store has met damage. The member restarts for a repair, but this
    /// call returns.
    fn report_damage(&self, damage: &Damage);
    /// Whether the member does not accept clients yet. Until then only probes and other members
    /// reach it.
    fn is_starting(&self) -> bool;
    fn is_learner(&self) -> bool;
    /// Whether v3's authentication is enabled.
    fn is_auth_enabled(&self) -> bool;
    fn is_leaderless(&self) -> bool;
    /// Bytes of the store that are in use: the size that counts against the quota.
    fn bytes_in_use(&self) -> u64;
    /// Whether requests that add data are refused, because the disks of too many voters are full.
    fn refuses_growth(&self) -> bool;
    /// The header of a response, with the newest revision of `published`.
    fn header(&self, published: &Published) -> ResponseHeader {
        self.header_at(published, published.view.revision())
    }
    fn header_at(&self, published: &Published, revision: Revision) -> ResponseHeader {
        let identity = &self.state().identity;
        ResponseHeader {
            cluster_id: identity.cluster.0,
            member_id: identity.member.0,
            revision: revision.0,
            raft_term: published.term.0,
        }
    }
}

/// Gives the services access to tasks, worker threads and the clock.
pub trait Tasks: StateAccess {
    /// Starts a task on this shard.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Starts a task on this shard. `task` makes its future from a clone of `self`, which the
    /// future may own.
    fn spawn_with<F: Future<Output = ()> + 'static>(
        self: &Rc<Self>,
        task: impl FnOnce(Rc<Self>) -> F,
    ) {
        self.spawn(task(Rc::clone(self)));
    }
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + 'static;
    /// The monotonic clock.
    fn now(&self) -> Instant;
    /// Differs among processes, but is not secret.
    fn random_number(&self) -> u64;
    fn unix_nanoseconds(&self) -> i64;
    fn unix_seconds(&self) -> u64 {
        u64::try_from(self.unix_nanoseconds() / 1_000_000_000).unwrap_or_default()
    }
    /// Whether reads of the store may wait for the disk: under memory pressure, and while the disk
    /// stalls.
    fn reads_may_block(&self) -> bool;
    /// Runs a read on another thread if [`Tasks::reads_may_block`], else at once.
    fn run_store_read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static;
    /// Like [`Tasks::run_store_read`], for one step of a long read. Short reads do not wait for those.
    fn run_store_step<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static;
    /// Runs a long computation on another thread.
    fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + 'static;
    /// Whether the member is stopping, so that streams have to end.
    fn is_draining(&self) -> bool;
    /// Waits until the member begins to stop.
    fn until_draining(&self) -> impl Future<Output = ()> + 'static;
}

/// Lets the services propose entries to the raft log, and make linearizable reads.
pub trait LogAccess: Tasks {
    /// Proposes a validated request whose response has no key-values, on behalf of the user that
    /// `reply` names.
    fn propose(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Respond>);
    /// Proposes a validated put, deletion or transaction, whose response may be large. The outcome
    /// goes to [`answer_write`](super::v3::txn::answer_write).
    fn propose_write(&self, kind: CommandKind, message: &Bytes, reply: Box<dyn Reply>);
    /// Proposes a change of v2's keys, in the turn of `share` if it has to wait. The implementor adds
    /// the value of `--v2-history` to the request.
    fn propose_v2(&self, request: v2::V2Request, share: &Share)
    -> impl Future<Output = V2Response>;
    /// Proposes a membership change: an encoded batch with one request.
    fn reconfigure(&self, change: Bytes, reply: Box<dyn Respond>);
    /// Passes `read` to [`resume_read`](super::v3::resume_read) once this member has applied all
    /// writes acknowledged before this call.
    fn queue_linearizable_read(&self, read: WaitingRead);
}

/// The outcome of a change of v2's keys. Errors of the v2 API are in the `Ok` value.
pub type V2Response = Result<v2::Outcome, Error>;

/// Requests that need the leader, and what this member knows about the leader.
pub trait LeaderAccess: LogAccess {
    /// Sends a request about a lease to the leader.
    fn request_lease(&self, request: LeaseRequest) -> oneshot::Receiver<LeaseResponse>;
    fn random_lease_id(&self) -> LeaseId;
    /// Transfers leadership. The response comes when `to` leads, or has not become leader in time.
    fn move_leader(&self, to: MemberId) -> oneshot::Receiver<Result<(), Error>>;
    /// Waits until no leader has been known for three election timeouts.
    fn leader_lost(&self) -> impl Future<Output = ()> + 'static;
    /// `None` if no leader is known.
    fn known_leader(&self) -> Option<KnownLeader>;
}

/// The leader that a member follows.
#[derive(Clone, Copy)]
pub struct KnownLeader {
    pub id: MemberId,
    /// When the shard learned of this leader, in nanoseconds of Unix time.
    pub since: i64,
}

/// Lets a shard's watchers subscribe to changes of the store, and delay the compaction of events
/// that they need.
pub trait WatchAccess: StateAccess {
    /// Sets whether v3's [`deliver_events`](super::v3::watch::deliver_events) is called now, and after
    /// each change of the published state that may concern this shard's watchers.
    fn set_watching(&self, watching: bool);
    /// Sets whether v2's [`deliver_events`](super::v2::deliver_events) is called after each change
    /// of the published state.
    fn set_v2_watching(&self, watching: bool);
    /// Reports that this shard's watchers need no event before `next` any more, so that it may be
    /// compacted.
    fn allow_compaction_before(&self, next: Revision);
}

/// The kinds of store reads whose durations are recorded in the metrics.
#[derive(Clone, Copy, Debug)]
pub enum MeasuredRead {
    Range { is_success: bool },
    Hash,
    HashKv,
}

/// An event for the metrics.
#[derive(Clone, Copy, Debug)]
pub enum ApiMeasurement {
    RangeBegun,
    Read(MeasuredRead, Duration),
    /// The shard has written the responses to an entry, which readers first saw at `published`.
    Responses {
        published: Instant,
        count: usize,
    },
    /// The download with this id from [`HostUpkeep::snapshot_begun`] has ended, complete or not.
    SnapshotEnded(u64),
    /// A client has been sent a complete snapshot.
    BackedUp,
    /// `check` names a check of `/livez` or `/readyz`, and is empty for `/health`.
    HealthCheck {
        endpoint: &'static str,
        check: &'static str,
        passes: bool,
    },
}

/// Maintenance of this member, and its metrics.
pub trait MaintenanceAccess: Tasks {
    /// The part that only a server has.
    fn upkeep(&self) -> &impl HostUpkeep;
    /// Starts to defragment the member's store. Returns a number with which
    /// [`HostUpkeep::defragmentation_status`] polls.
    fn defragment(&self) -> u64;
}

/// The probes, metrics and maintenance that only a server has.
pub trait HostUpkeep {
    /// Lets the audit log and traces follow an admitted call.
    fn observe(&self, call: Call) -> Call;
    /// Whether calls are traced, so that writes must report their stages.
    fn is_traced(&self) -> bool;
    /// Requests a defragmentation, and returns the request's number.
    fn add_defragmentation(&self) -> u64;
    /// The state of the defragmentation for which [`MaintenanceAccess::defragment`] returned
    /// `number`.
    fn defragmentation_status(&self, number: u64) -> DefragmentationStatus;
    /// Lets the engine's jobs run at full speed until the result is dropped.
    fn urge_jobs(&self) -> Option<EngineUrgency>;
    /// The time since the least recently active shard last ran.
    fn longest_stop(&self) -> Duration;
    /// The `HashKV` result recorded for the compaction at `revision`. `None` unless that is one of
    /// the last compactions.
    fn compaction_hash(&self, revision: Revision) -> Option<CompactionHash>;
    fn peer_traffic(&self) -> Arc<Vec<PeerTraffic>>;
    /// See [`crate::conflicts`].
    fn conflicts(&self) -> Vec<(MemberId, String)>;
    fn measure(&self, measurement: ApiMeasurement);
    /// Records in the metrics that a client begins to download a snapshot. Returns an id for
    /// [`ApiMeasurement::SnapshotEnded`].
    fn snapshot_begun(&self) -> u64;
    fn operations(&self) -> Operations;
    /// Serves `Load` or `Progress`, once the caller's permission has been checked.
    fn report_on_members<N: Tasks>(
        &self,
        node: &Rc<N>,
        method: Method,
        message: Bytes,
        reply: Box<dyn Reply>,
    );
    /// The text of `/metrics`.
    fn metrics(&self, state: &ShardState) -> String;
    /// Changes the log level of the process. The error lists the levels.
    fn set_log_level(&self, level: &str) -> Result<(), String>;
}

/// Everything that the API needs of a member.
pub trait ApiNode: LeaderAccess + WatchAccess + MaintenanceAccess {}

impl<N: LeaderAccess + WatchAccess + MaintenanceAccess> ApiNode for N {}

/// A function that serves a gRPC call after an admission check, such as authentication, has passed
/// it.
pub trait Serve<N>: Fn(&Rc<N>, Call) + 'static {}

impl<N, F: Fn(&Rc<N>, Call) + 'static> Serve<N> for F {}

/// The error of a request whose read has met damage. Clients try another member.
pub const DAMAGED: Status = fixed(
    Code::Unavailable,
    "urd: a file of this member is damaged, and the member restarts to repair it",
);

/// Reports the damage that `read` has met, if any, and turns it into the client's error.
#[inline]
pub fn fail_if_damaged<N: StateAccess, T>(node: &N, read: Checked<T>) -> Result<T, Status> {
    read.map_err(|damage| {
        RarePath::DamageInRead.mark_test_coverage();
        node.report_damage(&damage);
        DAMAGED
    })
}

/// Turns both failures of a read into the client's error: damage in the files, which it also
/// reports, and a rejected request.
#[inline]
pub fn fail_if_damaged_or_rejected<N: StateAccess, T>(
    node: &N,
    read: Checked<Result<T, Rejected>>,
) -> Result<T, Status> {
    Ok(fail_if_damaged(node, read)??)
}

/// Waits until this member has applied all writes that the cluster acknowledged before this call.
pub async fn linearizable<N: LogAccess>(node: &Rc<N>) -> Result<(), Unavailable> {
    let (sender, receiver) = oneshot::channel();
    node.queue_linearizable_read(WaitingRead::Wake(sender));
    receiver.await.unwrap_or(Err(Unavailable::Stopped))
}

/// Sends a request about a lease to the leader at once, not when the returned future is polled.
pub fn ask_leader<N: LeaderAccess>(
    node: &N,
    request: LeaseRequest,
) -> impl Future<Output = LeaseResponse> + use<N> {
    let response = node.request_lease(request);
    async { response.await.unwrap_or(Err(Unavailable::Stopped)) }
}

/// Runs a stream's `work`, which returns its final status, or `None` if the client has gone. Ends
/// with `Stopped` as soon as `stopping` is ready.
pub fn until_stopped(
    stopping: impl Future<Output = ()>,
    work: impl Future<Output = Option<Status>>,
) -> impl Future<Output = Option<Status>> {
    or(after(stopping, Some(Unavailable::Stopped.into())), work)
}

/// Makes a closure that owns `state`, so that it can run on another thread. It calls `work`, and
/// returns `state` and the result.
pub fn with_owned_state<S, T>(
    mut state: S,
    work: impl FnOnce(&mut S) -> T,
) -> impl FnOnce() -> (S, T) {
    move || {
        let result = work(&mut state);
        (state, result)
    }
}

/// Runs one step of a long read with [`Tasks::run_store_step`], and reports any damage.
pub async fn run_read_step<N: Tasks, S: Send + 'static, T: Send + 'static>(
    node: &N,
    read: S,
    step: impl FnOnce(&mut S) -> Checked<T> + Send + 'static,
) -> Result<(S, T), Status> {
    let (read, result) = node.run_store_step(with_owned_state(read, step)).await;
    Ok((read, fail_if_damaged(node, result)?))
}

/// Passes the result of `read` to `then`. Spawns a task only if reads may block.
#[inline]
pub fn read_then<N: Tasks, T: Send + 'static>(
    node: &Rc<N>,
    read: impl FnOnce() -> T + Send + 'static,
    then: impl FnOnce(&Rc<N>, T) + 'static,
) {
    if !node.reads_may_block() {
        return then(node, read());
    }
    node.spawn_with(|node| async move {
        then(&node, node.state().turns.short_read(node.run_store_read(read)).await);
    });
}

/// Polls the future in `pending`, if any, and removes it once it is ready. True if no future is
/// left.
pub fn poll_done(
    pending: &mut Option<impl Future<Output = ()> + Unpin>,
    context: &mut Context<'_>,
) -> bool {
    if let Some(future) = pending
        && Pin::new(future).poll(context).is_ready()
    {
        *pending = None;
    }
    pending.is_none()
}

/// Work that is ready at once sets no timer.
pub fn with_timeout<N: Tasks, T>(
    node: &N,
    timeout: Duration,
    work: impl Future<Output = T>,
    on_timeout: impl FnOnce() -> T,
) -> impl Future<Output = T> {
    or(work, async move {
        node.sleep(timeout).await;
        on_timeout()
    })
}
