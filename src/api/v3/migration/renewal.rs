//! Renews leases, at etcd while this cluster follows it.

use std::rc::Rc;

use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_store::mirror::Phase;

use crate::node::{LeaderAccess, Tasks, ask_leader, with_timeout};

/// Renews a lease: at etcd while this cluster follows it, otherwise at this cluster's leader.
pub fn renew<N: LeaderAccess>(node: &Rc<N>, id: LeaseId) -> oneshot::Receiver<LeaseResponse> {
    if !node.state().migration.is_on() {
        return node.request_lease(LeaseRequest::Renew(id));
    }
    let (sender, receiver) = oneshot::channel();
    node.spawn_with(|node| async move {
        let response = match renew_at_etcd(&*node, id).await {
            Some(response) => response,
            None => ask_leader(&*node, LeaseRequest::Renew(id)).await,
        };
        // A send error is ignored: it means that the keep-alive stream has ended.
        sender.send(response).ok();
    });
    receiver
}

/// Renews a lease at the etcd that is being migrated. `None` once the migration is over: this cluster's leader then renews it.
async fn renew_at_etcd<N: Tasks>(node: &N, id: LeaseId) -> Option<LeaseResponse> {
    let migration = &node.state().migration;
    let switch_over = migration.wait_for(|progress| progress.phase != Some(Phase::Switching));
    let timeout = node.state().limits.request_timeout();
    match with_timeout(node, timeout, switch_over, || migration.progress()).await.phase {
        None => return None,
        Some(Phase::Switching) => return Some(Err(Unavailable::TimedOut)),
        Some(Phase::Aborted) => return Some(Err(Unavailable::Incomplete)),
        Some(Phase::Copying | Phase::Following) => {}
    }
    let Some(client) = migration.client() else { return Some(Err(Unavailable::Incomplete)) };
    let renewed = client.keep_alive(id.0).await;
    // etcd reports TTL 0 for a lease that does not exist, which becomes `Ok(None)`.
    Some(renewed.map(|ttl| Some(ttl).filter(|ttl| *ttl > 0)).map_err(|_| Unavailable::TimedOut))
}
