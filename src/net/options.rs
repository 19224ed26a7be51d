//! Limits and timeouts of connections.

use std::sync::Arc;
use std::time::Duration;

use urd_base::limits;
use urd_memory::{Account, Kind, Pool};
use urd_rpc::cors::Origins;
use urd_rpc::hosts::Hosts;

/// Limits and timeouts from the configuration. [`Options::default`] has etcd's defaults for those
/// that are flags.
#[derive(Clone, Debug)]
pub struct Options {
    /// The largest request message, without gRPC's frame head: `--max-request-bytes` plus
    /// [`limits::REQUEST_OVERHEAD_BYTES`].
    pub message_bytes_max: usize,
    /// `--max-concurrent-streams`, at most [`limits::STREAMS_PER_CONNECTION_MAX`].
    pub streams_max: u32,
    /// How long a TLS handshake may take. etcd has the same limit.
    pub handshake_timeout: Duration,
    /// While descriptors or memory are short, connections that were idle for this long may be
    /// closed.
    pub idle_time_min: Duration,
    /// `--grpc-keepalive-interval`: the server pings a connection that was silent for this long.
    /// Zero: never.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: the server closes a connection that stays silent for this long
    /// after a ping. Zero turns the pings off.
    pub keepalive_timeout: Duration,
    /// `--grpc-keepalive-min-time`: the shortest interval between pings of a client without TLS.
    pub keepalive_min_time: Duration,
    /// How long a new gRPC connection is held back while the server sheds clients.
    pub shed_delay: Duration,
    /// Calls that take longer are [reported](super::Connections::set_slow_calls) to the log of slow
    /// requests.
    pub slow_after: Duration,
    /// Interval at which a shard checks the timeouts of its connections.
    pub tick: Duration,
    pub memory: Arc<Pool>,
    pub origins: Origins,
    pub hosts: Hosts,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            message_bytes_max: limits::REQUEST_BYTES_DEFAULT + limits::REQUEST_OVERHEAD_BYTES,
            streams_max: limits::STREAMS_PER_CONNECTION_MAX,
            handshake_timeout: Duration::from_secs(10),
            idle_time_min: Duration::from_secs(15),
            keepalive_interval: Duration::from_secs(2 * 3600),
            keepalive_timeout: Duration::from_secs(20),
            keepalive_min_time: Duration::from_secs(5),
            shed_delay: Duration::ZERO,
            slow_after: Duration::MAX,
            tick: Duration::from_secs(1),
            memory: Arc::default(),
            origins: Origins::default(),
            hosts: Hosts::default(),
        }
    }
}

impl Options {
    /// Whether `limit` has surely passed between two ticks. The wait may have begun at the very end
    /// of `since_tick`, so that tick does not count.
    pub(super) fn has_passed(&self, limit: Duration, since_tick: u64, now_tick: u64) -> bool {
        now_tick.saturating_sub(since_tick) > self.ticks(limit)
    }

    /// The streams that a client may open on one connection. The limit lets a client wait, where the
    /// pool would have to refuse it.
    pub(super) fn streams_per_connection(&self) -> u32 {
        let affordable = self.memory.capacity() / (4 * STREAM_BYTES);
        self.streams_max.min(u32::try_from(affordable).unwrap_or(u32::MAX)).max(1)
    }

    /// Converts `duration` to ticks, rounding up.
    pub(super) fn ticks(&self, duration: Duration) -> u64 {
        let tick = self.tick.as_nanos().max(1);
        u64::try_from(duration.as_nanos().div_ceil(tick)).unwrap_or(u64::MAX)
    }
}

/// Maximum number of bytes that a connection's task receives in one poll, so that one client cannot
/// delay the others.
pub(super) const RECEIVE_BYTES_PER_POLL: usize = 64 * 1024;
/// Maximum number of requests that an HTTP/2 connection's task passes to the service in one poll.
pub(super) const REQUESTS_PER_POLL: usize = 256;
/// Each multiple of this size in a body counts as one more request against `REQUESTS_PER_POLL`.
pub(super) const BYTES_PER_EXTRA_REQUEST: usize = 64 * 1024;
/// Bytes of frames that are gathered for one send. With smaller sends, clients do not grow their
/// flow-control windows, and large responses spend most of their time waiting for window updates.
pub(super) const SEND_BUFFER_BYTES: usize = 512 * 1024;
/// Bytes that are gathered for one send for HTTP/1.1.
pub(super) const SMALL_SEND_BUFFER_BYTES: usize = 128 * 1024;
/// A connection keeps an empty send buffer up to this size. A larger one goes to the shard's pool.
pub(super) const KEPT_SEND_BUFFER_BYTES: usize = 4 * 1024;
/// Total size of the empty send buffers that a shard keeps for reuse.
pub(super) const POOLED_SEND_BUFFER_BYTES: usize = 4 * limits::MIB;

/// The buffers that a connection can always have, so that its small calls never wait for others.
pub(super) const FLOOR_BYTES: usize = 4 * 1024;
/// The part of the floor that received bytes may take. The rest is for the frames that answer them.
pub(super) const INPUT_FLOOR_BYTES: usize = 3 * 1024;
/// The state that a connection can always have: that of `hyper`, or of its first two HTTP/2 streams.
pub(super) const CALLS_FLOOR_BYTES: usize = 6 * 1024;
/// What a connection pays before it is served: its floors, and 6 KiB for its task, its socket, and
/// its header table or small buffers.
pub(super) const CONNECTION_BYTES: usize = FLOOR_BYTES + CALLS_FLOOR_BYTES + 6 * 1024;
/// The additional charge for the keys and the record buffer of TLS.
pub(super) const TLS_BYTES: usize = 8 * 1024;
/// The additional charge for the buffer into which `hyper` reads. A connection pays it until it turns
/// out to use HTTP/2.
pub(super) const HTTP1_BYTES: usize = 8 * 1024;
/// The charge for a stream's call, with a small request and a small task.
pub(super) const STREAM_BYTES: usize = 2048;

/// A connection that cannot send takes no new requests while more bytes of responses are queued.
pub(super) const QUEUED_BYTES_MAX: usize = 4 * limits::MIB;
/// A connection takes no new requests while this many wait for the start of their response.
pub(super) const UNANSWERED_CALLS_MAX: u32 = 16 * 1024;

/// The buffers that a connection may still fill. It changes with what others hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    pub(super) bytes: usize,
    /// No connection can get more than its floor.
    pub(super) is_pool_full: bool,
    send_bytes_max: usize,
}

impl Allowance {
    #[inline]
    pub(super) fn of(account: &Account) -> Self {
        let bytes = account.available(Kind::Buffers);
        let is_pool_full = bytes <= FLOOR_BYTES && account.pool().is_full(Kind::Buffers);
        Self { bytes, is_pool_full, send_bytes_max: send_buffer_bytes(account.pool()) }
    }

    /// The size for a send buffer.
    #[inline]
    pub(super) fn for_sending(self) -> usize {
        self.up_to(self.send_bytes_max)
    }

    /// The size for a buffer of at most `bytes_max`.
    #[inline]
    pub(super) fn up_to(self, bytes_max: usize) -> usize {
        self.bytes.clamp(FLOOR_BYTES, bytes_max)
    }

    /// How much a connection may read that keeps `held_bytes` of its earlier input.
    #[inline]
    pub(super) fn readable(self, held_bytes: usize) -> usize {
        if self.bytes > FLOOR_BYTES {
            self.bytes
        } else {
            INPUT_FLOOR_BYTES.saturating_sub(held_bytes)
        }
    }
}

/// What a connection gathers for one send, and what its socket keeps unsent. Each slow reader holds
/// both, so they are small if the memory limit is. They still take HTTP/2's default window.
#[inline]
pub(super) fn send_buffer_bytes(memory: &Pool) -> usize {
    (memory.capacity() / 512).clamp(80 << 10, SEND_BUFFER_BYTES)
}

/// The HTTP/2 receive window of a whole connection. A client can fill it before the server can
/// object, so it is small if the memory limit is.
pub(super) fn connection_window_bytes(memory: &Pool) -> u32 {
    u32::try_from(memory.capacity() / 512).unwrap_or(u32::MAX).clamp(64 << 10, 4 << 20)
}

/// Largest header list of an HTTP/2 request, in bytes as HTTP/2 counts them. If the memory limit
/// allows, this is the limit of Go's gRPC, and so etcd's.
pub(super) fn header_list_bytes(memory: &Pool) -> u32 {
    u32::try_from(memory.capacity() / 64).unwrap_or(u32::MAX).clamp(512 << 10, 16 << 20)
}

/// Largest head of an HTTP/1.1 request, as in Go's servers.
pub(super) const REQUEST_HEAD_BYTES_MAX: usize = 1 << 20;

/// Maximum number of HTTP/2 frames without request data, such as PING, SETTINGS or empty DATA,
/// that a client may send in one second.
pub(super) const IDLE_FRAMES_PER_SECOND: u32 = 1000;
/// The sustained rate of RST_STREAM frames that a client may send. Bursts may be larger.
pub(super) const RESETS_PER_SECOND: u32 = 8192;
