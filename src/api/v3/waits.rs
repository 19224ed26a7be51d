//! The wait for a reason to end a stream, which several services share.

use std::future::pending;

use futures_lite::future::or;
use urd_base::error::Unavailable;
use urd_rpc::status::Status;

use crate::node::LeaderAccess;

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
