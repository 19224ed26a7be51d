//! Renews leases, at etcd while this cluster follows it.

use std::rc::Rc;

use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_store::migration::Phase;

use crate::node::{LeaderAccess, ask_leader, with_timeout};

/// Renews a lease: at etcd while this cluster follows it, otherwise at this cluster's leader.
pub fn renew<N: LeaderAccess>(node: &Rc<N>, id: LeaseId) -> oneshot::Receiver<LeaseResponse> {
    if !node.state().migration.is_on() {
        return node.request_lease(LeaseRequest::Renew(id));
    }
    let (sender, receiver) = oneshot::channel();
    node.spawn_with(|node| async move {
        let response = renew_during_migration(&*node, id).await;
        // A send error is ignored: it means that the keep-alive stream has ended.
        sender.send(response).ok();
    });
    receiver
}

/// Renews a lease at etcd. While `urdctl migrate finish` moves the writes to this cluster (`Switching`), it waits, and renews at
/// this cluster's leader if the migration is over then. Fails with `Incomplete`, the error for data that this cluster cannot
/// serve, if the migration was aborted or this member has no client for etcd.
async fn renew_during_migration<N: LeaderAccess>(node: &N, id: LeaseId) -> LeaseResponse {
    let migration = &node.state().migration;
    let switch_over = migration.wait_for(|progress| progress.phase != Some(Phase::Switching));
    let timeout = node.state().limits.request_timeout();
    match with_timeout(node, timeout, switch_over, || migration.progress()).await.phase {
        None => return ask_leader(node, LeaseRequest::Renew(id)).await,
        Some(Phase::Switching) => return Err(Unavailable::TimedOut),
        Some(Phase::Aborted) => return Err(Unavailable::Incomplete),
        Some(Phase::Copying | Phase::Following) => {}
    }
    let client = migration.client().ok_or(Unavailable::Incomplete)?;
    match client.keep_alive(id.0).await {
        Ok(ttl @ 1..) => Ok(Some(ttl)),
        // etcd reports TTL 0 for a lease that does not exist.
        Ok(_) => Ok(None),
        Err(_) => Err(Unavailable::TimedOut),
    }
}
