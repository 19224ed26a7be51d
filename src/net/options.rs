//! Limits and timeouts of connections.

use std::sync::Arc;
use std::time::Duration;

use urd_base::limits;
use urd_rpc::fair::{MemoryBudget, MemoryPressure};

/// Limits and timeouts from the configuration. [`Options::default`] has etcd's defaults for those
/// that are flags.
#[derive(Clone, Debug)]
pub struct Options {
    /// The largest request message, without gRPC's frame head: `--max-request-bytes` plus
    /// [`limits::REQUEST_OVERHEAD_BYTES`].
    pub message_bytes_max: usize,
    /// `--max-concurrent-streams`, at most [`limits::STREAMS_PER_CONNECTION_MAX`].
    pub streams_max: u32,
    /// How long a new connection may take for its TLS handshake and its first bytes.
    pub handshake_timeout: Duration,
    /// How long an HTTP/1.1 client may take to send its next complete request.
    pub http1_idle_timeout: Duration,
    /// `--grpc-keepalive-interval`: the server pings a connection that was silent for this long.
    /// Zero: never.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: the server closes a connection that stays silent for this long
    /// after a ping. Zero turns the pings off.
    pub keepalive_timeout: Duration,
    /// `--grpc-keepalive-min-time`: the shortest interval between pings of a client.
    pub keepalive_min_time: Duration,
    /// How long a client may leave the socket's send buffer full.
    pub send_timeout: Duration,
    /// How long the body of a request may take to arrive, if the client has set no deadline.
    pub body_timeout: Duration,
    /// How long a new gRPC connection is held back while the server sheds clients.
    pub shed_delay: Duration,
    /// Calls that take longer are [reported](super::Connections::set_slow_calls) to the log of slow
    /// requests.
    pub slow_after: Duration,
    /// Interval at which a shard checks the timeouts of its connections.
    pub tick: Duration,
    /// The shared memory budget against which connections count their requests and responses.
    pub memory: Arc<MemoryBudget>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            message_bytes_max: limits::REQUEST_BYTES_DEFAULT + limits::REQUEST_OVERHEAD_BYTES,
            streams_max: limits::STREAMS_PER_CONNECTION_MAX,
            handshake_timeout: Duration::from_secs(10),
            http1_idle_timeout: Duration::from_secs(75),
            keepalive_interval: Duration::from_secs(2 * 3600),
            keepalive_timeout: Duration::from_secs(20),
            keepalive_min_time: Duration::from_secs(5),
            send_timeout: Duration::from_secs(60),
            shed_delay: Duration::ZERO,
            body_timeout: Duration::from_secs(60),
            slow_after: Duration::MAX,
            tick: Duration::from_secs(1),
            memory: Arc::default(),
        }
    }
}

impl Options {
    /// Whether `limit` has surely passed between two ticks. The wait may have begun at the very end
    /// of `since_tick`, so that tick does not count.
    pub(super) fn has_passed(&self, limit: Duration, since_tick: u64, now_tick: u64) -> bool {
        now_tick.saturating_sub(since_tick) > self.ticks(limit)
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
/// Bytes that are gathered for one send under memory pressure, and for HTTP/1.1.
pub(super) const SMALL_SEND_BUFFER_BYTES: usize = 128 * 1024;
/// Empty send buffers that a shard keeps for reuse.
pub(super) const POOLED_SEND_BUFFERS_MAX: usize = 4;

/// A connection takes no new requests while more bytes of responses than this are queued.
pub(super) const QUEUED_BYTES_MAX: usize = 4 * limits::MIB;
/// A connection takes no new requests while the service works on more bytes of its requests than
/// this.
pub(super) const IN_SERVICE_BYTES_MAX: usize = 64 * limits::MIB;
/// Maximum number of bytes of incomplete requests on a connection. The request that exceeds the
/// limit is refused.
pub(super) const BODIES_BYTES_MAX: usize = 64 * limits::MIB;

/// The memory limits of one connection: the constants above, or less under memory pressure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    pub(super) queued_bytes_max: usize,
    pub(super) in_service_bytes_max: usize,
    pub(super) bodies_bytes_max: usize,
    pub(super) send_buffer_bytes: usize,
    /// Whether memory pressure has lowered the limits.
    pub(super) is_reduced: bool,
}

impl Allowance {
    pub(super) const fn at_pressure(level: MemoryPressure) -> Self {
        const fn reduced(bytes: usize) -> Allowance {
            Allowance {
                queued_bytes_max: bytes,
                in_service_bytes_max: 4 * bytes,
                bodies_bytes_max: 4 * bytes,
                send_buffer_bytes: SMALL_SEND_BUFFER_BYTES,
                is_reduced: true,
            }
        }
        match level {
            MemoryPressure::Low => Self {
                queued_bytes_max: QUEUED_BYTES_MAX,
                in_service_bytes_max: IN_SERVICE_BYTES_MAX,
                bodies_bytes_max: BODIES_BYTES_MAX,
                send_buffer_bytes: SEND_BUFFER_BYTES,
                is_reduced: false,
            },
            MemoryPressure::High => reduced(limits::MIB),
            MemoryPressure::Severe => reduced(64 * 1024),
        }
    }

    /// Whether a request of this size is refused because of memory pressure.
    pub(super) const fn refuses_body(&self, bytes: usize) -> bool {
        self.is_reduced && bytes > self.bodies_bytes_max
    }
}

/// Under memory pressure, a connection is closed if its client reads nothing of the waiting
/// responses for this long.
pub(super) const UNREAD_TIMEOUT: Duration = Duration::from_secs(10);
/// `UNREAD_TIMEOUT` applies only if at least this many bytes are waiting.
pub(super) const UNREAD_BYTES_MIN: usize = 16 * 1024;
/// Receive window of a stream. The largest request that etcd accepts by default fits in it.
pub(super) const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The server's HTTP/2 flow-control window for receiving on a whole connection.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Largest header list of a request, in bytes as HTTP/2 counts them. This is the limit of Go's
/// gRPC, and so etcd's.
pub(super) const HEADER_LIST_BYTES: u32 = 16 << 20;

/// Maximum number of HTTP/2 frames without request data, such as SETTINGS, PRIORITY or empty DATA,
/// that a client may send in one second.
pub(super) const IDLE_FRAMES_PER_SECOND: u32 = 1000;
/// The sustained rate of RST_STREAM frames that a client may send. Bursts may be larger.
pub(super) const RESETS_PER_SECOND: u32 = 8192;

const _: () = assert!(STREAM_WINDOW_BYTES < CONNECTION_WINDOW_BYTES);
const _: () = assert!(limits::REQUEST_BYTES_DEFAULT < STREAM_WINDOW_BYTES as usize);
