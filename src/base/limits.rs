//! Limits that users can run into, or that several modules share. The relations between them are
//! checked at compile time.
//!
//! A limit that users may need to change is a flag (see `urd_config`), whose default is defined
//! here.

use std::time::Duration;

pub const MIB: usize = 1 << 20;

/// Minimum of `--memory-limit`, for a member with one shard and few data.
pub const MEMORY_LIMIT_MIN: u64 = 64 * MIB as u64;

/// Upper bound of terms, indexes, revisions and versions, so that adding to them cannot overflow.
pub const NUMBER_MAX: u64 = 1 << 62;
/// Upper bound of terms, indexes, revisions and versions from another member or from etcd. It is
/// below [`NUMBER_MAX`]: this member increments them further, and must be able to read the result
/// at its next start.
pub const RECEIVED_NUMBER_MAX: u64 = NUMBER_MAX / 2;

/// Default of `--max-request-bytes`: etcd's 1.5 MiB.
pub const REQUEST_BYTES_DEFAULT: usize = 3 * MIB / 2;
/// Bytes that a gRPC message may have beyond `--max-request-bytes`, as in etcd.
pub const REQUEST_OVERHEAD_BYTES: usize = 512 * 1024;
/// Maximum of `--max-request-bytes`: a request must fit in a batch, and a batch in a log segment.
pub const REQUEST_BYTES_MAX: usize = 16 * MIB;
/// Default of `--compact-hash-check-time` if the feature gate `CompactHashCheck` is on, as in etcd.
pub const COMPACT_HASH_CHECK_TIME_DEFAULT: Duration = Duration::from_secs(60);
/// Minimum of `--watch-progress-notify-interval`, as in etcd.
pub const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Default of `--max-txn-ops`, as in etcd. A test checks that the flag's definition has the same
/// value.
pub const TXN_OPS_DEFAULT: usize = 128;
/// The compares of a writing transaction may read as many keys as the store has, plus this number.
/// 64 bytes of a value count as a key. A transaction at the limit blocks all writes for some
/// seconds. Members check the limit when they apply an entry, so changing it needs a new cluster
/// version.
pub const COMPARED_KEYS_MAX: u64 = 1 << 26;
/// Maximum number of operations and compares in a transaction that a gRPC proxy with `--namespace`
/// rewrites.
pub const PROXIED_TXN_ITEMS_MAX: usize = 65_536;
/// A write without valid credentials that exceeds this size is refused before it is proposed, not
/// only when it is applied.
pub const GUEST_WRITE_BYTES_MAX: usize = 16 * 1024;
/// Most values in a JSON request other than a transaction, and most fields in an HTTP form.
pub const TEXT_REQUEST_ITEMS_MAX: usize = 10_000;
/// Maximum of `--max-concurrent-streams`.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256 * 1024;

/// Size at which a batch, which becomes one raft entry, is closed. A larger request is a batch by
/// itself.
pub const BATCH_BYTES: usize = MIB;
pub const BATCH_REQUESTS_MAX: usize = 4096;
/// Number of requests, compares and operations at which a batch is closed. With fewer, applying
/// transactions would be slower, because a long entry begins only in a new pass.
pub const BATCH_ITEMS_MAX: usize = 16_384;
/// Most writes in one shard's batches. Further ones wait for their turn.
pub const PROPOSALS_PER_SHARD_MAX: usize = 32_768;
/// Bytes in one shard's batches at which further writes wait for their turn.
pub const PROPOSAL_BYTES_PER_SHARD_MAX: usize = 32 * MIB;
/// Most concurrent writes to the write-ahead log.
pub const LOG_WRITES_IN_FLIGHT: usize = 8;

/// While a log write is in progress, a batch of this many requests starts another write. A smaller
/// batch waits and grows.
pub const BATCH_REQUESTS_WORTH_A_WRITE: usize = 128;
/// While a log write is in progress, a batch of this many bytes starts another write.
pub const BATCH_BYTES_WORTH_A_WRITE: usize = 64 * 1024;
/// Budget for applying entries in one pass of the member's loop, in the units of `store::work`. It
/// covers a full batch of puts, 2,000 deleted keys, or 65,000 compared keys.
pub const APPLY_WORK_PER_PASS: usize = 4 * MIB;

/// Applied entries kept in memory for lagging members. Older ones are read from the log.
pub const WINDOW_ENTRIES_MAX: usize = 8192;
/// Bytes of the applied entries that are kept in memory for lagging members.
pub const WINDOW_BYTES_MAX: usize = 16 * MIB;
/// Applied entries kept on disk for lagging members. Their locations take 32 MB of memory.
pub const CATCH_UP_ENTRIES_MAX: usize = 2_000_000;

/// Default of `--quota-backend-bytes`: etcd's 2 GiB.
pub const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;
/// A checkpoint begins at the latest when the changes since the last one take this many bytes of
/// memory.
pub const CHECKPOINT_HEAP_BYTES: u64 = 64 * MIB as u64;
/// The size of the unwritten changes in memory that triggers a checkpoint. Writes are blocked at five
/// times as much, which must fit into `planned_bytes`.
pub const fn checkpoint_heap_bytes(planned_bytes: u64) -> u64 {
    let bytes = planned_bytes / 5;
    if bytes < CHECKPOINT_HEAP_BYTES { bytes } else { CHECKPOINT_HEAP_BYTES }
}
/// Pause after a checkpoint that failed because the disk was full.
pub const CHECKPOINT_RETRY: Duration = Duration::from_secs(10);

/// Maximum TTL of a lease in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;
/// Most expired leases that one raft entry revokes. It bounds how long a concurrent put waits.
pub const LEASES_PER_EXPIRY: usize = 512;
/// A raft entry that revokes expired leases takes no further lease once its leases have this many
/// keys in total.
pub const LEASE_KEYS_PER_EXPIRY: usize = 1024;
pub const LEASE_CHECKPOINTS_PER_ENTRY: usize = 512;
/// Most unanswered lease keep-alives of one stream. At this limit, the next one is not read until a
/// response was sent.
pub const KEEP_ALIVES_PER_STREAM: usize = 64;

/// Most bytes in a v2 node's path. Long paths are costly: a write also creates each missing parent
/// directory, with its full path.
pub const V2_PATH_BYTES_MAX: usize = 16 * 1024;
pub const V2_PATH_PARTS_MAX: usize = 256;
/// Default of `--v2-history`, and its minimum: etcd keeps so many events.
pub const V2_HISTORY_EVENTS_DEFAULT: u64 = 1000;
/// Maximum of `--v2-history`.
pub const V2_HISTORY_EVENTS_MAX: u64 = 10_000_000;
/// Bytes of the v2 events that are kept. This limit applies in addition to `--v2-history`.
pub const V2_HISTORY_BYTES_MAX: u64 = 256 * MIB as u64;
/// Most expired v2 nodes that one raft entry removes. It bounds how long a concurrent write waits.
pub const V2_NODES_PER_EXPIRY: u64 = 1024;

/// Bytes of a range response that are encoded immediately, as its first slice. The rest is encoded
/// in later slices.
pub const RANGE_AT_ONCE_BYTES: usize = 64 * 1024;
/// Bytes of a range that are encoded before the shard does other work. Also the size of a streamed
/// range's messages.
pub const RANGE_SLICE_BYTES: usize = 256 * 1024;
/// Maximum size of a response. etcd's clients accept messages up to the largest signed 32-bit
/// number.
pub const RESPONSE_BYTES_MAX: usize = i32::MAX as usize - MIB;

/// Most bytes of messages queued for one connection to a peer. Raft entries in them share their
/// memory with the in-memory log.
pub const PEER_QUEUE_BYTES_MAX: usize = 64 * MIB;
/// Maximum size of a frame with a raft message: one entry of the maximum size, or as many as raft
/// puts in one message.
pub const PEER_MESSAGE_BYTES_MAX: usize =
    REQUEST_BYTES_MAX + REQUEST_OVERHEAD_BYTES + 2 * BATCH_BYTES;
/// Most entries in one raft message: raft limits the bytes of a message, and an entry takes at
/// least four bytes.
pub const PEER_ENTRIES_PER_MESSAGE_MAX: usize = BATCH_BYTES / 4;
/// Size limit of a request to a peer, and of its response.
pub const PEER_REQUEST_BYTES_MAX: usize = 4 * MIB;
/// Size limit of a request on the peer port from a process that is not a member.
pub const UNKNOWN_PEER_REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Most requests from one member to another that wait for a response.
pub const PEER_REQUESTS_MAX: usize = 1024;
/// Bytes of one frame of a snapshot.
pub const PEER_SNAPSHOT_CHUNK_BYTES: usize = MIB;
/// Timeout for connecting to a peer, and for the first frame on a connection from one.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection for entries, requests or snapshots is closed if it transfers no data for this long.
pub const PEER_STALL_MAX: Duration = Duration::from_secs(15);
/// How long the sender and the receiver of a snapshot wait for data of the other side.
pub const PEER_SNAPSHOT_STALL_MAX: Duration = Duration::from_secs(60);
/// How long sender and receiver try to resume a snapshot transfer after its connection broke.
pub const PEER_SNAPSHOT_RESUME_MAX: Duration = Duration::from_secs(60);
/// Pause before the first attempt to reconnect to a peer. It grows after each failure.
pub const PEER_RETRY_MIN: Duration = Duration::from_millis(25);
pub const PEER_RETRY_MAX: Duration = Duration::from_secs(1);
/// Silence after which a follower suspects its leader by default. TCP needs at least 200 ms to
/// replace a lost packet.
pub const LEADER_SILENCE_DEFAULT: Duration = Duration::from_millis(300);

/// Whether a member has so many shards that its log shard is the bottleneck for writes. If so, that
/// shard leaves connections to the others, and other threads decode its entries and look up their
/// keys.
#[must_use]
pub const fn is_log_shard_dedicated(shards: usize) -> bool {
    shards >= 4
}

/// Size of a log segment.
pub const SEGMENT_BYTES: u32 = 64 << 20;

/// A large response or a snapshot download is cancelled if its client reads nothing for this long,
/// because it keeps old store files on the disk.
pub const RESPONSE_STALL_MAX: Duration = Duration::from_secs(5 * 60);

/// Bytes of the store that one step of `Hash` or `HashKV` reads. A shard does other work between
/// the steps.
pub const HASH_SLICE_BYTES: usize = 256 * 1024;
/// Most rows in each list of `urdctl du`.
pub const USAGE_ROWS_MAX: u32 = 1000;
/// How often the counters of the traffic between members are copied for `/metrics`.
pub const PEER_COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// How long startup waits for another process to unlock the data directory, because a killed
/// process takes a while to exit.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(8);
pub(crate) const MEMBER_URLS_MAX: usize = 32;
pub(crate) const MEMBER_URL_BYTES_MAX: usize = 1024;
/// How long members must have been connected before the leader changes the membership, as in etcd.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// Percentage of the leader's log that a learner must have to be promoted, as in etcd.
pub const LEARNER_READY_PERCENT: u64 = 90;
/// How long a shutdown waits for requests in progress.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// A shutdown writes a checkpoint if the log since the last checkpoint has at least this many
/// bytes. Below that size it is not worthwhile: the next start replays the log in a tenth of a
/// second.
pub const LAST_CHECKPOINT_LOG_BYTES: usize = 4 * MIB;

/// Most bytes of entries in the archiver's queue. Further entries are dropped, and the archive
/// needs a new base snapshot.
pub const ARCHIVE_QUEUE_BYTES_MAX: usize = 64 * MIB;
/// The archiver makes a new base snapshot once the log since the last one has reached both this
/// size and that snapshot's size.
pub const ARCHIVE_BASE_LOG_BYTES: u64 = 64 * MIB as u64;
/// Shortest pause of the archiver after an error, such as a full disk. The pause grows with
/// `--archive-interval`.
pub const ARCHIVE_RETRY_MIN: Duration = Duration::from_secs(1);
pub const ARCHIVE_RETRY_MAX: Duration = Duration::from_secs(30);
/// How often the archiver checks that the files for a restore exist, and removes those older than
/// `--archive-retention`.
pub const ARCHIVE_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// Timeout of a request that waits for raft: as in etcd, 5 s plus two election timeouts.
pub const fn request_timeout(election_timeout: Duration) -> Duration {
    Duration::from_secs(5).saturating_add(election_timeout.saturating_mul(2))
}

const _: () = assert!(RANGE_AT_ONCE_BYTES < RANGE_SLICE_BYTES);
const _: () = assert!(REQUEST_BYTES_MAX < PROPOSAL_BYTES_PER_SHARD_MAX);
const _: () = assert!(BATCH_BYTES_WORTH_A_WRITE <= BATCH_BYTES);
const _: () = assert!(PEER_MESSAGE_BYTES_MAX < PEER_QUEUE_BYTES_MAX);
// One entry's expired leases and remaining TTLs must fit in a batch. A lease id takes up to 10
// bytes, with its TTL up to 24.
const _: () = assert!(LEASES_PER_EXPIRY * 10 + LEASE_CHECKPOINTS_PER_ENTRY * 24 < BATCH_BYTES);
const _: () = assert!(BATCH_REQUESTS_WORTH_A_WRITE <= BATCH_REQUESTS_MAX);
const _: () = assert!(REQUEST_BYTES_DEFAULT <= REQUEST_BYTES_MAX);
const _: () =
    assert!(REQUEST_BYTES_MAX + REQUEST_OVERHEAD_BYTES + BATCH_BYTES <= SEGMENT_BYTES as usize / 2);
