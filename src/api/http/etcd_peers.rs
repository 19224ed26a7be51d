//! Reports members that still run etcd. They connect to the peer port with etcd's protocol, which
//! Urd does not have.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use urd_base::mutex::Mutex;
use urd_base::throttle::Throttle;

/// How long this member reports that a peer still runs etcd, after etcd's last raft request. etcd
/// retries several times a second.
const REPORTED_FOR: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

const REASON: &str =
    "another member still runs etcd, and only members that run Urd count for a majority";

/// Time of the last raft request from an etcd peer. A process runs only one member.
static LAST_RAFT_REQUEST: Mutex<Option<Instant>> = Mutex::new(None);
static WARNING_THROTTLE: Mutex<Throttle> = Mutex::new(Throttle::new(WARNING_INTERVAL));

pub(super) fn warn_if_raft_stream(request: &Request<Bytes>) {
    if !request.uri().path().starts_with("/raft") {
        return;
    }
    let sender = request.headers().get("x-server-from").and_then(|id| id.to_str().ok());
    let sender = sender.and_then(|id| u64::from_str_radix(id, 16).ok());
    let Some(sender) = sender else { return };
    *LAST_RAFT_REQUEST.lock() = Some(Instant::now());
    if WARNING_THROTTLE.lock().admit() {
        let member = format!("{sender:x}");
        tracing::warn!(member, "{REASON}: stop etcd there, and start Urd on its data directory");
    }
}

/// A suffix for this member's "not ready" message, saying that a peer still runs etcd. Empty if
/// none has connected lately.
pub(super) fn hint_if_peer_runs_etcd() -> String {
    match *LAST_RAFT_REQUEST.lock() {
        Some(last_request) if last_request.elapsed() < REPORTED_FOR => format!(": {REASON}"),
        _ => String::new(),
    }
}
