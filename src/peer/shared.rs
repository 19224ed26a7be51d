//! Shared by all connections: their options, the handler, and the versions that peers must
//! understand.
//!
//! Each side of a new connection sends the versions that it understands, in the HELLO or the
//! WELCOME, so both know the highest common version without another round trip. A peer that is
//! older than the previous release is refused. So is one that does not understand the cluster
//! version, and its connections are closed when that is raised: it would stop at the first entry
//! that it does not know.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft::eraftpb::Message;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::limits;
use urd_base::random::SplitMix64;
use urd_base::version::{self, SUPPORTED_VERSIONS, Version, VersionRange};
use urd_client::tls::TlsIdentity;
use urd_member::admission::{HandshakeIdentity, IdentityMismatch};
use urd_member::condition::Condition;

use super::address::PeerAddress;
use super::dial::Dialler;
use super::error::PeerRefusal;
use super::error_log::LoggedErrors;
use super::frame::{self, ConnectionPurpose, Hello, PeerFrameKind};
use super::host::PeerHost;
use super::occupant::ProcessId;
use super::records::DirectoryRecords;
use super::snapshot_reader::{ResumableSnapshot, SnapshotReader};
use super::vote_floor::VoteFloor;

/// Far more than raft-rs leaves unacknowledged.
const PEER_QUEUE_MESSAGES_MAX: usize = 4096;
/// The longest time between two pings. A peer's election timeout may be much shorter than this
/// member's.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The shortest default for the tolerated silence, as in etcd. On a congested link, TCP alone
/// pauses for seconds.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// This member's identity, and the limits of its connections.
#[derive(Clone, Debug)]
pub struct TransportOptions {
    /// 0 in a process that is not a member yet, and would join any cluster.
    pub cluster: ClusterId,
    /// 0 in a process that is not a member yet. It refuses members, and serves requests of others
    /// like itself.
    pub member: MemberId,
    /// The protocol versions that this release uses: [`SUPPORTED_VERSIONS`], except in tests.
    pub supported_versions: VersionRange,
    /// This member's `--leader-priority`, which it sends to each peer that connects.
    pub leader_priority: u32,
    /// This member takes no part in raft. It makes no connections for messages, so its peers count
    /// it as not connected.
    pub skips_raft_connections: bool,
    /// A new random number at each start. It gives the process its id, and the pauses between
    /// attempts to connect their jitter.
    pub seed: u64,
    pub ping_interval: Duration,
    /// A connection for raft messages or requests is closed if no byte arrives from the peer for
    /// this long. One that the peer has made may get longer: see `incoming_silence_max`.
    pub silence_max: Duration,
    /// A connection ends if the peer reads nothing for this long.
    pub stall_max: Duration,
    /// The queue limits apply to each connection.
    pub queue_messages_max: usize,
    pub queue_bytes_max: usize,
    /// This member's TLS certificates. Without them it cannot dial peer addresses that need TLS.
    pub identity: Option<Arc<TlsIdentity>>,
}

impl TransportOptions {
    /// Options with the default limits.
    pub fn new(
        cluster: ClusterId,
        member: MemberId,
        seed: u64,
        election_timeout: Duration,
    ) -> Self {
        Self {
            cluster,
            member,
            supported_versions: SUPPORTED_VERSIONS,
            leader_priority: 1,
            skips_raft_connections: false,
            seed,
            ping_interval: PING_INTERVAL_MAX.min(election_timeout / 4),
            silence_max: SILENCE_MIN.max(election_timeout * 2),
            stall_max: limits::PEER_STALL_MAX,
            queue_messages_max: PEER_QUEUE_MESSAGES_MAX,
            queue_bytes_max: limits::PEER_QUEUE_BYTES_MAX,
            identity: None,
        }
    }

    /// The time between pings that only keep an idle connection open.
    pub(super) fn keepalive_interval(&self) -> Duration {
        self.ping_interval.max(PING_INTERVAL_MAX.min(self.silence_max / 4))
    }

    /// The limit for each step of a handshake. It grows with the election timeout, which operators
    /// raise for slow networks.
    pub(super) fn handshake_timeout(&self) -> Duration {
        self.silence_max.max(limits::PEER_HANDSHAKE_TIMEOUT)
    }

    /// How long a connection that the peer has made may be silent. It spans two pings, whatever the
    /// peer's election timeout is.
    pub(super) fn incoming_silence_max(&self) -> Duration {
        self.silence_max.max(2 * PING_INTERVAL_MAX)
    }
}

/// The response to a request, or the text of an error for the caller.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes, String>>>>;

/// Handles what other members send. [`super::PeerTransport`] may call `unreachable` from within its
/// own methods, such as `send`.
///
/// A handler that holds the transport must hold it weakly.
pub trait Handler {
    /// Handles a raft message that was received from a peer and validated.
    fn message(&self, message: Message);
    /// Called when the connection for entries to `peer` fails, or an append to it is dropped
    /// because the queue is full. Also called when the peer [is
    /// gone](super::PeerTransport::is_gone).
    fn unreachable(&self, peer: MemberId);
    /// Responds to a request. `from` is `None` if it comes from a process that is not a member. The
    /// future is dropped when the connection ends.
    fn request(&self, from: Option<MemberId>, kind: u8, body: Bytes) -> ResponseFuture;
    /// Receives a snapshot. `header` is the encoded raft message that announces it, and `reader`
    /// yields its chunks.
    fn snapshot(&self, from: MemberId, header: Bytes, reader: SnapshotReader);
    /// A peer refused a connection of this member.
    fn refused(&self, refusal: &PeerRefusal);
    /// Whether `member` was removed from the cluster. Its connections are refused with this reason.
    fn was_removed(&self, member: MemberId) -> bool;
    /// The leader that this member knows, which may be itself. Without one, it accepts members that
    /// it does not know yet.
    fn leader(&self) -> Option<MemberId> {
        None
    }
}

pub(super) struct TransportState {
    pub(super) options: TransportOptions,
    pub(super) host: Rc<dyn PeerHost>,
    pub(super) process: ProcessId,
    pub(super) jitter_source: RefCell<SplitMix64>,
    pub(super) handler: Rc<dyn Handler>,
    pub(super) records: Rc<dyn DirectoryRecords>,
    /// The instant from which the timestamps in pings are counted.
    started: Instant,
    pub(super) is_stopping: Cell<bool>,
    /// The cluster version that a peer must understand, or else its connections are refused.
    pub(super) required_version: Cell<Version>,
    /// Each open connection from a process that is not a member holds a clone. So their number is
    /// the strong count minus one.
    pub(super) non_member_connections: Rc<()>,
    /// The condition that this member reports to its peers. `None` until it has one.
    pub(super) condition: Cell<Option<Condition>>,
    logged_errors: LoggedErrors,
    pub(super) resumable_snapshot: ResumableSnapshot,
    pub(super) vote_floor: VoteFloor,
    /// This member's recorded addresses, until it has found itself there.
    pub(super) unconfirmed_addresses: RefCell<Option<Vec<PeerAddress>>>,
}

impl TransportState {
    pub(super) fn new(
        options: TransportOptions,
        host: Rc<dyn PeerHost>,
        handler: Rc<dyn Handler>,
        records: Rc<dyn DirectoryRecords>,
    ) -> Rc<Self> {
        Rc::new(Self {
            process: ProcessId::from_seed(options.seed),
            jitter_source: RefCell::new(SplitMix64::new(options.seed)),
            options,
            handler,
            records,
            started: host.now(),
            host,
            is_stopping: Cell::new(false),
            required_version: Cell::new(version::FIRST),
            non_member_connections: Rc::default(),
            condition: Cell::new(None),
            logged_errors: LoggedErrors::default(),
            resumable_snapshot: ResumableSnapshot::default(),
            vote_floor: VoteFloor::default(),
            unconfirmed_addresses: RefCell::default(),
        })
    }

    /// Runs `task` in the background, with its own reference to this state.
    pub(super) fn spawn(self: &Rc<Self>, task: impl AsyncFnOnce(Rc<Self>) + 'static) {
        let shared = Rc::clone(self);
        self.host.spawn(Box::pin(async move { task(shared).await }));
    }

    pub(super) fn should_log(&self, text: &str) -> bool {
        self.logged_errors.should_log(text, self.host.now())
    }

    /// Whether to pass on a message in either direction. Logs if the [`VoteFloor`] blocks it.
    pub(super) fn passes_vote_floor(&self, message: &Message) -> bool {
        const BLOCKED: &str = "an election waits, because a clone of a member has committed writes that the candidate lacks. Start \
            the members that are down, or stop the original and restart the clone in its place. Stopping the clone may lose \
            these writes, so do that only after a deliberate rollback. See docs/operating/network.md";
        let is_blocked = self.vote_floor.blocks(message, || self.host.now());
        if is_blocked && self.should_log(BLOCKED) {
            tracing::error!(candidate = %MemberId(message.from), "{BLOCKED}");
        }
        !is_blocked
    }

    pub(super) fn dialler(&self) -> Dialler<'_> {
        Dialler {
            host: &self.host,
            identity: self.options.identity.as_ref(),
            connect_timeout: self.options.handshake_timeout(),
            timeout: self.options.handshake_timeout(),
        }
    }

    /// The frames with this member's process id and identity, for a peer that has sent its own.
    pub(super) fn introduction(&self) -> Vec<u8> {
        let mut out = Vec::new();
        frame::put(&mut out, PeerFrameKind::Process, |out| {
            out.extend(self.process.0.to_le_bytes())
        });
        frame::put(&mut out, PeerFrameKind::HandshakeIdentity, |out| {
            out.extend(self.encode_identity())
        });
        out
    }

    pub(super) fn hello(&self, to: MemberId, purpose: ConnectionPurpose) -> Hello {
        let TransportOptions { cluster, member: from, supported_versions, .. } = self.options;
        Hello { supported_versions, cluster, from, to, purpose }
    }

    pub(super) fn encode_identity(&self) -> Vec<u8> {
        let mut body = Vec::new();
        self.records.handshake_identity().encode(self.options.member, &mut body);
        body
    }

    pub(super) fn compare_identity(
        &self,
        peer: MemberId,
        handshake_identity: &HandshakeIdentity,
    ) -> Result<(), IdentityMismatch> {
        self.records.handshake_identity().check(self.options.member, peer, handshake_identity)
    }

    /// Logs the mismatch and records it for the metrics. Returns a short text for the refusal.
    pub(super) fn report_mismatch(&self, peer: MemberId, mismatch: IdentityMismatch) -> String {
        let explanation = mismatch.explain(self.options.member, peer);
        if self.should_log(&explanation) {
            tracing::error!("{explanation}");
        }
        self.records.conflict(peer, &explanation);
        match mismatch {
            IdentityMismatch::Disk { member, .. } => {
                format!("member {member} is known with another disk")
            }
            IdentityMismatch::History { .. }
            | IdentityMismatch::Fork { .. }
            | IdentityMismatch::Split { .. } => "the members have different histories".to_owned(),
        }
    }

    pub(super) fn nanoseconds_since_start(&self) -> u64 {
        u64::try_from((self.host.now() - self.started).as_nanos()).unwrap_or(u64::MAX)
    }

    pub(super) fn put_ping(&self, out: &mut Vec<u8>) {
        let now = self.nanoseconds_since_start();
        frame::put(out, PeerFrameKind::Ping, |out| out.extend_from_slice(&now.to_le_bytes()));
    }

    /// Checks that the versions which `peer` supports (`theirs`) reach the cluster version and
    /// overlap with this member's. The error is a text that both sides log. `peer` is 0 if it is
    /// not a member.
    pub(super) fn check_versions(
        &self,
        peer: MemberId,
        theirs: VersionRange,
    ) -> Result<(), String> {
        let ours = self.options.supported_versions;
        let required = self.required_version.get();
        if theirs.highest >= required && ours.common(theirs).is_some() {
            return Ok(());
        }
        let program = match peer {
            MemberId(0) => "the connecting program".to_owned(),
            peer => format!("the binary of member {peer}"),
        };
        if theirs.highest < ours.lowest {
            return Err(format!(
                "{program} understands {theirs}, which is too old for this release ({ours}): upgrade all members one release at \
                 a time, or stop all of them and start the new release on their data. See docs/operating/upgrade.md"
            ));
        }
        if theirs.highest < required {
            return Err(format!(
                "the cluster has version {required}, and {program} understands {theirs}: start a newer release there, and keep \
                 its data"
            ));
        }
        let member = self.options.member;
        Err(format!(
            "{program} understands {theirs}, and member {member} {ours}: start a release there that has a version in common"
        ))
    }
}
