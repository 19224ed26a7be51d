//! Waits that several services share: for the loss of the leader, for a slow client, and for the
//! cluster version.

use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use urd_base::error::Unavailable;
use urd_base::version::Feature;
use urd_rpc::status::{Code, Status};

use crate::node::{LeaderAccess, Tasks, with_timeout};

const VERSION_CHECK_INTERVAL: Duration = Duration::from_millis(20);

const VERSION_CHECKS: u32 = 100;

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

/// Waits briefly until the cluster version allows `feature`: a new cluster raises its version only
/// after its first election. `what` is the feature's name, in the plural, for the error after a
/// timeout.
pub(super) async fn await_feature<N: Tasks>(
    node: &Rc<N>,
    feature: Feature,
    what: &str,
) -> Result<(), Status> {
    for _ in 0..VERSION_CHECKS {
        if node.published().view.members().version().has(feature) {
            return Ok(());
        }
        node.sleep(VERSION_CHECK_INTERVAL).await;
    }
    let published = node.published();
    if published.leader.is_none() {
        return Err(Unavailable::NoLeader.into());
    }
    let needed = feature.needs();
    let version = published.view.members().version();
    let text = format!(
        "etcdserver: {what} need cluster version {needed}, and the cluster has version {version}. It is raised some seconds \
         after all members run a release that understands it: start or remove members that are down, and upgrade older ones"
    );
    Err(Status::new(Code::FailedPrecondition, text))
}
