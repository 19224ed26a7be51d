//! Renews leases, at etcd while this cluster follows it.

use std::rc::Rc;

use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_store::migration::Phase;

use crate::node::{LeaderAccess, ask_leader, with_timeout};

pub fn renew<N: LeaderAccess>(node: &Rc<N>, id: LeaseId) -> oneshot::Receiver<LeaseResponse> {
    if !node.state().migration.is_on() {
        return node.request_lease(LeaseRequest::Renew(id));
    }
    let (sender, receiver) = oneshot::channel();
    node.spawn_with(|node| async move {
        let response = renew_during_migration(&*node, id).await;
        // The keep-alive stream may have ended.
        sender.send(response).ok();
    });
    receiver
}

/// During a switch this waits, and renews at our own leader if the migration is over by then.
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
    match client.keep_alive(id).await {
        Ok(ttl @ 1..) => Ok(Some(ttl)),
        // etcd reports TTL 0 for a lease that does not exist.
        Ok(_) => Ok(None),
        Err(_) => Err(Unavailable::TimedOut),
    }
}
