//! The interface between a member and its surroundings, and the messages between them.
//!
//! The server's world has an executor, sockets and disks. The simulator's has queues, a seed and
//! faults. Both run the same [`Member`](super::Member).

use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::eraftpb::Message;
use urd_base::error::{Error, Unavailable};
use urd_base::history::{DirectoryId, LogId};
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_base::version::Version;
use urd_engine::{Engine, EngineError, StagedStore};
use urd_store::auth;
use urd_store::command::BatchBuilder;
use urd_store::members::Members;
use urd_store::{CommandOutcome, View};
use urd_wal::disk::Disk;
use urd_wal::{CompletedWrite, EarlierSegment, PreparedSegment, WriteError};

use crate::applied::PassResults;
use crate::condition::Condition;
use crate::lease_request::{LeaseRequest, LeaseResponse};
use crate::peer_request::{PeerRequest, PeerResponse};
use crate::published::Published;
use crate::raft::{EntriesFromDisk, PendingLogWrite, RetentionReport};
use crate::reserve::Headroom;
use crate::settings::MemberSettings;
use crate::slow::SlowEntry;
use crate::space_shortage::SpaceShortage;
use crate::stages::EntryStages;
use crate::supersession::Supersession;
use crate::waiters::{RequestKey, Ticket};

/// Identifies a request that this member has sent to a peer, so that the response can be matched to
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestId {
    Leases(usize),
    ChangeMembers(usize),
}

/// A request from a shard to the member.
pub enum ShardRequest {
    /// Propose a batch. The response is [`ShardResponse::Applied`] or [`ShardResponse::Failed`].
    Propose {
        key: RequestKey,
        /// When the first request of the batch arrived.
        since: Instant,
        batch: BatchBuilder,
    },
    /// Like `Propose`, for a decision that a change of leader outdates. The batch fails unless this
    /// member leads in `term`, and is never forwarded or repeated.
    ProposeAsLeader { key: RequestKey, term: Term, batch: BatchBuilder },
    /// Propose a membership change, as a batch of one command. It has the same responses as a
    /// proposal.
    ChangeMembers { key: RequestKey, change: Bytes },
    /// Confirm a read index for all reads that wait in the shard. The response is
    /// [`ShardResponse::Readable`].
    ReadIndex { key: RequestKey },
    /// Requests about leases. Each has one response, in a [`ShardResponse::Leases`].
    Leases(Vec<(RequestKey, LeaseRequest)>),
    /// Transfer leadership. The response is [`ShardResponse::LeaderMoved`].
    MoveLeader { key: RequestKey, to: MemberId },
    /// A defragmentation was added to
    /// [`DefragmentationRequests`](crate::defragmentation::DefragmentationRequests).
    Defragment,
    /// The shard has responded to all its calls and closed its connections.
    Drained,
}

/// A response to a shard. The data that a response depends on were published before.
pub enum ShardResponse {
    Applied {
        key: RequestKey,
        /// One outcome for each request of the batch, in order.
        outcomes: Vec<CommandOutcome>,
        /// A view that includes the applied batch. [Draft](urd_store::ResponseDraft) responses read
        /// their key-values from it.
        view: View,
        /// `None` for a membership change.
        stages: Option<EntryStages>,
        slow: Option<Box<SlowEntry>>,
    },
    /// A batch was not proposed, or its outcome will never be known.
    Failed {
        key: RequestKey,
        unavailable: Unavailable,
    },
    /// The read index that a shard requested is applied, so its linearizable reads can be served;
    /// or the request has failed.
    Readable {
        key: RequestKey,
        outcome: Result<(), Unavailable>,
    },
    Leases(Vec<(RequestKey, LeaseResponse)>),
    LeaderMoved {
        key: RequestKey,
        outcome: Result<(), Error>,
    },
}

/// An input for the member: a request, a peer's message, or the result of background work.
pub enum MemberEvent<D: Disk> {
    Request {
        shard: usize,
        request: ShardRequest,
    },
    Peer(PeerEvent),
    Written(CompletedLogWrite),
    LogRead(EntriesFromDisk),
    EarlierSegmentRead(EarlierSegment),
    SegmentPrepared(PreparedSegment<D>),
    /// A background job of the storage engine other than a checkpoint has ended.
    JobDone(Box<urd_engine::JobResult>),
    /// A checkpoint has ended. `reserve` is an error if the disk has no space for that.
    CheckpointDone {
        done: Box<urd_engine::JobResult>,
        reserve: Headroom,
    },
    ReserveRestored(Headroom),
    SnapshotArrived(Box<ArrivedSnapshot<D>>),
    SnapshotLackedSpace(SpaceShortage),
    /// The free bytes on the store's disk.
    FreeSpace(u64),
    SnapshotInstalled(Result<Box<Installed>, EngineError>),
    /// A snapshot that this member does not need was deleted.
    SnapshotDiscarded,
    Prefetched(Prefetched),
}

/// A received snapshot whose files are durable, but have not replaced the store's checkpoint yet.
pub struct ArrivedSnapshot<D: Disk> {
    /// The raft message that announced the snapshot.
    pub message: Message,
    pub incoming: StagedStore<D>,
}

/// A snapshot that has replaced the checkpoint.
pub struct Installed {
    pub(super) message: Message,
    pub(super) engine: Engine,
}

/// The result of a prefetch on another thread.
#[derive(Debug)]
pub enum Prefetched {
    /// A job has read store pages that a raft entry needs. `prepared` is `None` for an invalid
    /// entry, which fails when applied.
    Entry { index: Index, term: Term, prepared: Option<crate::raft::PreparedEntry> },
    /// The store's pages for the leases that expire next were read into memory.
    Leases,
    /// A record or an entry was read for a member under repair. `piece` is `None` if this member
    /// does not have it.
    Piece { ticket: Ticket, piece: Option<Bytes> },
}

/// A message or a request of another member, or the outcome of one that was sent to it.
pub enum PeerEvent {
    Message(Message),
    /// Messages to the peer were lost.
    Unreachable(MemberId),
    /// A peer sends a request. The response goes to [`World::respond_to_peer`].
    Request {
        ticket: Ticket,
        request: PeerRequest,
    },
    /// A peer's response to a request of this member. `response` is `None` if no valid one has
    /// arrived in time.
    Response {
        id: RequestId,
        response: Option<PeerResponse>,
    },
    /// The transfer of a snapshot to a peer has ended, with or without its installation.
    SnapshotSent {
        to: MemberId,
        index: Index,
        is_installed: bool,
    },
    /// A peer reports that this member was removed from the cluster.
    Removed,
}

/// A write to the log that has completed or failed.
pub struct CompletedLogWrite {
    pub result: Result<CompletedWrite, WriteError>,
    /// Total payload bytes of the raft entries in this WAL write.
    pub bytes: usize,
    pub begun: Instant,
    pub ended: Instant,
}

/// The connection to another member, and what that member has reported on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerConnection {
    /// How long this member and the peer have been connected in both directions.
    pub age: Duration,
    /// The highest cluster version that the peer understands.
    pub understands: Version,
    /// The peer's `--leader-priority`.
    pub priority: u32,
    /// The time since the peer has last responded to a ping.
    pub silence: Duration,
    /// A running average of the time that a ping takes.
    pub round_trip: Duration,
    /// The peer's last report. `None` before the first one.
    pub condition: Option<Condition>,
}

/// Measurements for metrics and log messages. They have no influence on what the member does.
pub enum Measurement<'a> {
    LogWrite {
        took: Duration,
        bytes: usize,
    },
    /// Time from the commit of an entry until it was published.
    Commit(Duration),
    /// Entries were applied and published.
    Applied {
        applied: &'a PassResults,
        took: Duration,
    },
    Stages {
        stages: EntryStages,
        requests: usize,
    },
    /// A checkpoint is durable, and has taken this long.
    Checkpoint(Duration),
    /// One job of a compaction has ended. `ended`: how long the whole compaction took, if this job
    /// was the last.
    Compaction {
        took: Duration,
        changes: u64,
        ended: Option<Duration>,
    },
    Retention(&'a RetentionReport),
    DefragmentationBegun,
    DefragmentationEnded(Duration),
    RequestsFailed(usize),
    /// Number of read index requests that were not confirmed in time, and are sent again.
    ReadsRepeated(usize),
    ReadsFailed(usize),
    LeasesRenewed(u64),
    /// The member has begun to prefetch the store pages that one raft entry needs.
    EntryPrefetched,
    /// The installation of a snapshot has begun (`true`) or ended (`false`).
    Installing(bool),
    /// Number of this member's proposals that wait for their outcome.
    Pending(usize),
    /// The store's size has reached the quota's warning level (`true`), or has fallen again
    /// (`false`).
    QuotaNearlyUsed(bool),
}

/// A member's access to clocks, disk, peers and shards. The server and the simulator each implement
/// it.
pub trait World: 'static {
    type Disk: Disk;

    /// The monotonic clock.
    fn now(&self) -> Instant;
    fn unix_nanoseconds(&self) -> i64;
    /// Runs `job` in the background, and delivers the event that it returns to the member.
    fn spawn(&self, job: impl Future<Output = MemberEvent<Self::Disk>> + 'static);

    /// Starts a WAL write. [`MemberEvent::Written`] follows.
    fn write(&self, write: PendingLogWrite);

    /// Whether the pages of `view` do not fit into memory, so that the member must prefetch them
    /// before it applies entries.
    fn is_under_memory_pressure(&self, view: &View) -> bool;
    /// Runs `work`, which reads pages, on another thread. [`MemberEvent::Prefetched`] follows with
    /// its result.
    fn prefetch(&self, work: impl FnOnce() -> Prefetched + Send + 'static);

    fn respond(&self, shard: usize, response: ShardResponse);
    /// Makes the member's newest view of the store, and its raft status, visible to readers on all
    /// shards.
    fn publish(&self, published: Published);
    /// Applies the logins and token invalidations of published entries. Called before the responses
    /// that depend on them.
    fn update_tokens(&self, changes: Vec<auth::TokenChange>);
    /// Whether a watcher may still need changes before `revision`.
    fn has_watchers_before(&self, revision: Revision) -> bool;

    /// Sends messages of raft. A lost message does no harm.
    fn send(&self, messages: Vec<Message>);
    /// Sends a snapshot, which `message` announces. [`PeerEvent::SnapshotSent`] follows.
    fn send_snapshot(&self, message: Message, view: View);
    /// Reports to the sender of the last received snapshot whether it was installed.
    fn end_snapshot(&self, outcome: Result<(), String>);
    /// Sends a request to a member. [`PeerEvent::Response`] follows.
    fn request(&self, to: MemberId, id: RequestId, request: PeerRequest);
    fn respond_to_peer(&self, ticket: Ticket, response: PeerResponse);
    fn connection(&self, member: MemberId) -> Option<PeerConnection>;
    /// Whether `member` has closed its connection, and has neither accepted nor made one since.
    /// [`PeerEvent::Unreachable`] comes when that begins.
    fn is_gone(&self, member: MemberId) -> bool;
    /// Reports this member's condition to all peers, now and on later connections, unless they have
    /// it.
    fn report_condition(&self, condition: Condition);
    /// The directory id of `member`, if this member is that one or [has met it](crate::admission).
    fn disk_of(&self, member: MemberId) -> Option<DirectoryId>;
    /// The members have changed: connects to new ones, and disconnects from removed ones.
    fn update_connections(&self, members: &Members, leads: bool);
    /// Refuses connections to members that do not understand this version.
    fn require_version(&self, version: Version);

    /// Whether the owner's steps of the startup are complete in `view`, such as publishing the
    /// member's URLs.
    fn is_prepared(&self, _view: &View) -> bool {
        true
    }
    /// Whether recent handshakes with `member` have failed because of an identity mismatch.
    fn has_conflict_with(&self, _member: MemberId) -> bool {
        false
    }
    /// Whether this member or a peer has been reverted to etcd.
    fn knows_of_revert(&self) -> bool {
        false
    }
    /// The id under which any member knows this log. A store loses it when it is reverted to etcd.
    fn known_log_id(&self) -> Option<LogId> {
        None
    }
    /// The verdict in this member's [`Encounters`](crate::admission::Encounters). Each pass begins
    /// by asking for it.
    fn supersession(&self) -> Option<Supersession> {
        None
    }

    /// Says whether the engine's jobs must run at full speed, even if that delays the log.
    fn set_jobs_urgent(&self, _are_urgent: bool) {}

    fn measure(&self, measurement: Measurement<'_>);
}

/// The connection to `member`, if that peer has responded to a ping within three quarters of an
/// election timeout. At least three pings are sent in that time.
pub(super) fn responsive_connection(
    world: &impl World,
    settings: &MemberSettings,
    member: MemberId,
) -> Option<PeerConnection> {
    world.connection(member).filter(|it| it.silence < settings.election_timeout * 3 / 4)
}
