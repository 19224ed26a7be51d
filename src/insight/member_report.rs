//! The report that a member sends to the other members, for their consoles, diagnoses and
//! initial checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use prost::Message;
use serde::Serialize;
use tokio::sync::oneshot;
use urd_base::ids::MemberId;
use urd_base::link::{LinkCause, LinkFailure};
use urd_base::mutex::Mutex;
use urd_base::progress::{OperationKind, Progress};
use urd_proto::etcdserverpb::Member;
use urd_proto::urdpb::{Load, Operation};

use crate::symptoms::Symptom;
use urd_api::busiest;
use urd_api::migration::SourceFault;

/// As in etcd.
pub const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(1);

/// What a member should do besides reporting.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ReportRequest {
    /// Starts or prolongs the sampling of its load.
    #[prost(bool, tag = "1")]
    pub samples_load: bool,
    /// Opens a new connection to each peer, with this timeout, before it reports its links.
    #[prost(uint64, optional, tag = "2")]
    pub link_test_ms: Option<u64>,
}

/// The status that a member reports to its peers. A field is zero if the sender's release does not
/// have it yet. Its JSON form goes into bug reports, and so leaves out whatever can name a key.
#[derive(Clone, PartialEq, Message, Serialize)]
pub struct MemberReport {
    /// Newest committed entry that the member knows.
    #[prost(uint64, tag = "1")]
    pub committed: u64,
    #[prost(uint64, tag = "2")]
    pub applied: u64,
    /// The store's revision after the entry `applied`.
    #[prost(int64, tag = "20")]
    pub revision: i64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The leader that the member follows; 0 if it knows none.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
    /// Size of the member's store in bytes, including its free space.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// Size of the member's store in bytes, without its free space.
    #[prost(uint64, tag = "6")]
    pub bytes_in_use: u64,
    /// `--quota-backend-bytes`; negative: no quota.
    #[prost(int64, tag = "7")]
    pub quota_bytes: i64,
    /// gRPC calls that clients have started since the member's start.
    #[prost(uint64, tag = "8")]
    pub calls: u64,
    /// Requests that the member has applied since its start, whichever member proposed them.
    #[prost(uint64, tag = "13")]
    pub requests_applied: u64,
    /// Time of the report by the member's clock, in nanoseconds of Unix time.
    #[prost(int64, tag = "12")]
    pub time: i64,
    /// Time of the member's start, in nanoseconds of Unix time.
    #[prost(int64, tag = "9")]
    pub started: i64,
    /// The version of the member's binary.
    #[prost(string, tag = "10")]
    pub version: String,
    #[prost(bool, tag = "11")]
    pub is_disk_full: bool,
    /// Describes the unrepaired damage in the member's files. Empty if none is known.
    #[prost(string, tag = "21")]
    #[serde(skip)]
    pub damage: String,
    #[prost(message, optional, tag = "22")]
    pub upkeep: Option<UpkeepReport>,
    #[prost(message, repeated, tag = "23")]
    #[serde(skip)]
    pub operations: Vec<Operation>,
    /// Like `requests_applied`, without refused requests and the alarms that they raise.
    #[prost(uint64, tag = "24")]
    pub writes_applied: u64,
    #[prost(message, optional, tag = "25")]
    pub health: Option<HealthReport>,
    #[prost(message, optional, tag = "26")]
    #[serde(skip)]
    pub load: Option<Load>,
}

/// What only a diagnosis needs. Times are seconds of Unix time; 0 means not since the start.
#[derive(Clone, PartialEq, Message, Serialize)]
pub struct HealthReport {
    /// What the member's startup is waiting for.
    #[prost(string, optional, tag = "1")]
    pub starting: Option<String>,
    #[prost(message, repeated, tag = "2")]
    pub links: Vec<LinkReport>,
    /// Why the member refuses peers, by their ids.
    #[prost(btree_map = "uint64, string", tag = "3")]
    pub conflicts: BTreeMap<u64, String>,
    /// The age of the oldest incomplete write to the log.
    #[prost(uint64, tag = "4")]
    pub pending_write_ms: u64,
    /// The leader judges all members, and a follower only itself.
    #[prost(uint64, repeated, tag = "5")]
    pub slow_disks: Vec<u64>,
    /// The flags that should be equal on all members.
    #[prost(btree_map = "string, string", tag = "6")]
    pub settings: BTreeMap<String, String>,
    /// When each certificate file expires.
    #[prost(btree_map = "string, int64", tag = "7")]
    pub certificates: BTreeMap<String, i64>,
    #[prost(bool, tag = "8")]
    pub is_auth_enabled: bool,
    #[prost(int64, tag = "9")]
    pub compacted_at: i64,
    #[prost(int64, tag = "10")]
    pub backed_up_at: i64,
    #[prost(uint64, tag = "11")]
    pub archive_interval_seconds: u64,
    #[prost(bool, tag = "12")]
    pub forces_new_cluster: bool,
    #[prost(enumeration = "SourceFault", optional, tag = "13")]
    pub source_fault: Option<i32>,
    /// A restore from the archive would not choose this cluster's timeline.
    #[prost(bool, tag = "14")]
    pub archive_needs_name: bool,
    #[prost(bool, tag = "15")]
    pub awaits_checkpoint: bool,
    #[prost(uint64, tag = "17")]
    pub missing_snapshot_bytes: u64,
    #[prost(message, repeated, tag = "18")]
    pub symptoms: Vec<Symptom>,
    #[prost(message, optional, tag = "19")]
    pub connections: Option<ConnectionsReport>,
    /// See [`Jwt::probe`](urd_api::auth::Jwt::probe). It would let anyone guess a weak secret.
    #[prost(bytes, optional, tag = "20")]
    #[serde(skip)]
    pub token_probe: Option<Vec<u8>>,
    #[prost(bool, tag = "21")]
    pub lacks_inodes: bool,
    #[prost(double, tag = "22")]
    pub growth_bytes_per_second: f64,
}

#[derive(Clone, Copy, PartialEq, Message, Serialize)]
pub struct ConnectionsReport {
    #[prost(uint64, tag = "1")]
    pub clients: u64,
    #[prost(uint64, tag = "2")]
    pub descriptors: u64,
    /// 0 without a limit.
    #[prost(uint64, tag = "3")]
    pub descriptors_max: u64,
    /// New connections are waiting for this.
    #[prost(bool, tag = "4")]
    pub lacks_descriptors: bool,
    #[prost(bool, tag = "5")]
    pub lacks_memory: bool,
}

impl HealthReport {
    pub(crate) fn is_disk_stalled(&self) -> bool {
        const STALLED_WRITE_MS: u64 = 2000;
        self.pending_write_ms >= STALLED_WRITE_MS || self.awaits_checkpoint
    }
}

/// A member's connection with one peer.
#[derive(Clone, PartialEq, Message, Serialize)]
pub struct LinkReport {
    #[prost(uint64, tag = "1")]
    pub peer: u64,
    /// The peer answers pings, whichever side has dialled.
    #[prost(bool, tag = "2")]
    pub is_up: bool,
    /// Why the link is down or, if it is up, why the peer cannot be dialled.
    #[prost(string, optional, tag = "3")]
    error: Option<String>,
    /// The [`LinkCause`] of `error`.
    #[prost(uint32, tag = "4")]
    #[serde(skip)]
    cause: u32,
}

impl LinkReport {
    pub fn new(peer: MemberId, is_up: bool, failure: Option<LinkFailure>) -> Self {
        let cause = failure.as_ref().map_or(0, |it| it.cause as u32);
        Self { peer: peer.0, is_up, error: failure.map(|it| it.text), cause }
    }

    pub(crate) fn failure(&self) -> Option<LinkFailure> {
        let text = self.error.clone()?;
        let cause = LinkCause::from_number(self.cause).unwrap_or(LinkCause::Other);
        Some(LinkFailure { cause, text })
    }
}

/// A member has no name until it has started.
pub(crate) fn member_name(member: &Member) -> String {
    if member.name.is_empty() { MemberId(member.id).to_string() } else { member.name.clone() }
}

pub(crate) fn cluster_load(reports: &[Reported]) -> Load {
    busiest::sum(reports.iter().filter_map(|it| it.report.as_ref().ok()?.load.as_ref()))
}

pub fn operation_message((kind, progress): &(OperationKind, Progress)) -> Operation {
    Operation {
        kind: kind.name().to_owned(),
        peer: kind.peer().map_or(0, |peer| peer.0),
        phase: progress.phase.name().to_owned(),
        done_bytes: progress.done_bytes,
        total_bytes: progress.total_bytes().unwrap_or(0),
        bytes_per_second: progress.bytes_per_second,
        remaining_seconds: progress.remaining_seconds().unwrap_or(0),
    }
}

/// The state of a member's work in the background. Times are seconds of Unix time; 0 means never.
#[derive(Clone, Copy, PartialEq, Message, Serialize)]
pub struct UpkeepReport {
    #[prost(bool, tag = "1")]
    pub is_scrubbing: bool,
    /// When the last scrub that found no damage ran.
    #[prost(uint64, tag = "2")]
    pub scrubbed: u64,
    #[prost(uint64, tag = "3")]
    pub repaired: u64,
    #[prost(bool, tag = "4")]
    pub has_archive: bool,
    #[prost(bool, tag = "5")]
    pub is_archive_failing: bool,
    /// Newest revision that can be restored from the archive.
    #[prost(int64, tag = "6")]
    pub archived_revision: i64,
    /// Age of the newest state that can be restored from the backup archive, in seconds.
    #[prost(uint64, tag = "7")]
    pub archive_age: u64,
    /// The time up to which a migration has copied its source's changes. Only the leader updates
    /// it.
    #[prost(uint64, tag = "8")]
    pub caught_up: u64,
}

/// The newest report of a member, or why there is none.
#[derive(Clone, Debug)]
pub struct Reported {
    pub member: MemberId,
    pub report: Result<MemberReport, LinkFailure>,
    /// The member's clock is at least this many nanoseconds ahead of ours, or behind if negative.
    pub clock_offset: i64,
}

impl Reported {
    #[must_use]
    pub fn own(member: MemberId, report: MemberReport) -> Self {
        Self { member, report: Ok(report), clock_offset: 0 }
    }
}

/// The newest status reports of all members. They are collected together, so that their indexes and
/// revisions are comparable.
#[derive(Default)]
pub struct MemberReports {
    pub is_wanted: AtomicBool,
    pub is_load_wanted: AtomicBool,
    pub known: ArcSwap<Vec<Reported>>,
    /// All diagnoses that wait at the same time share one round of tests.
    link_test_waiters: Mutex<Vec<oneshot::Sender<Arc<Vec<Reported>>>>>,
}

impl MemberReports {
    /// Makes all members sample their load for a while, from the next reports on.
    pub(crate) fn request_load(&self) {
        self.is_load_wanted.store(true, Relaxed);
    }

    pub fn request_link_tests(&self) -> oneshot::Receiver<Arc<Vec<Reported>>> {
        let (sender, receiver) = oneshot::channel();
        self.link_test_waiters.lock().push(sender);
        receiver
    }

    pub fn take_link_test_waiters(&self) -> Vec<oneshot::Sender<Arc<Vec<Reported>>>> {
        std::mem::take(&mut self.link_test_waiters.lock())
    }

    /// Returns the cached status reports of the members, and requests a refresh. Empty until the
    /// first refresh.
    pub fn get(&self) -> Arc<Vec<Reported>> {
        self.is_wanted.store(true, Relaxed);
        self.known.load_full()
    }
}
