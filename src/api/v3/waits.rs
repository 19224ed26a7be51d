//! Waits that several services share: for the loss of the leader, and for a slow client.

use std::future::pending;
use std::time::Duration;

use futures_lite::future::or;
use urd_base::error::Unavailable;
use urd_rpc::status::Status;

use crate::node::{LeaderAccess, Tasks, with_timeout};

/// Waits for a reason to end a stream: a lost leader if `needs_leader`, or an aborted migration.
/// Always yields `Some` status.
pub(super) async fn until_unable_to_serve<N: LeaderAccess>(
    node: &N,
    needs_leader: bool,
) -> Option<Status> {
    let migration = &node.state().migration;
    let leaderless = async {
        if needs_leader {
            node.leader_lost().await
        } else {
            pending().await
        }
        Unavailable::NoLeader
    };
    let aborted = async {
        if migration.is_on() {
            migration.wait_until_aborted().await
        } else {
            pending().await
        }
        Unavailable::Incomplete
    };
    Some(or(leaderless, aborted).await.into())
}

/// Waits until a client can take more data (`ready`). After `timeout`, logs that the stream of this
/// `stream_kind` ends, and returns `None`.
pub(super) async fn unless_stalled<N: Tasks, T>(
    node: &N,
    stream_kind: &str,
    timeout: Duration,
    ready: impl Future<Output = T>,
) -> Option<T> {
    let on_timeout = || {
        let seconds = timeout.as_secs();
        tracing::warn!(
            seconds,
            "ending a {stream_kind}: its client has not read any data within the timeout"
        );
        None
    };
    with_timeout(node, timeout, async { Some(ready.await) }, on_timeout).await
}
