//! Renews leases, at etcd while this cluster follows it.

use std::rc::Rc;

use futures_lite::future::or;
use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_store::mirror::Phase;

use crate::node::{LeaderAccess, Tasks};

/// Renews a lease: at etcd while this cluster follows it, otherwise at this cluster's leader.
pub fn renew<N: LeaderAccess>(node: &Rc<N>, id: LeaseId) -> oneshot::Receiver<LeaseResponse> {
    if !node.state().migration.is_on() {
        return node.request_lease(LeaseRequest::Renew(id));
    }
    let (sender, receiver) = oneshot::channel();
    let working = Rc::clone(node);
    node.spawn(async move {
        let answer = match renew_at_etcd(&*working, id).await {
            Some(answer) => answer,
            None => {
                let renewed = working.request_lease(LeaseRequest::Renew(id)).await;
                renewed.unwrap_or(Err(Unavailable::Stopped))
            }
        };
        // A send error is ignored: it means that the keep-alive stream has ended.
        sender.send(answer).ok();
    });
    receiver
}

/// Renews a lease at the etcd that is being migrated. `None` once the migration is over: this cluster's leader then renews it.
async fn renew_at_etcd<N: Tasks>(node: &N, id: LeaseId) -> Option<LeaseResponse> {
    let migration = &node.state().migration;
    let waiting = migration.wait_for(|progress| progress.phase != Some(Phase::Switching));
    let late = async {
        node.sleep(node.state().limits.request_timeout()).await;
        migration.progress()
    };
    match or(waiting, late).await.phase {
        None => return None,
        Some(Phase::Switching) => return Some(Err(Unavailable::TimedOut)),
        Some(Phase::Aborted) => return Some(Err(Unavailable::Incomplete)),
        Some(Phase::Copying | Phase::Following) => {}
    }
    let Some(client) = migration.client() else { return Some(Err(Unavailable::Incomplete)) };
    let renewed = client.keep_alive(id.0).await;
    Some(renewed.map(|ttl| Some(ttl).filter(|ttl| *ttl > 0)).map_err(|_| Unavailable::TimedOut))
}
