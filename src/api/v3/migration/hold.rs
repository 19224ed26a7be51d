//! Requests about the leases that are [held](urd_store::mirror::Hold) after the switch, and `urdctl migrate release`.
//!
//! At the switch each lease gets its whole TTL here. So a lease that has more time left at etcd than here was last renewed at
//! etcd: its holder has not moved.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use urd_base::ids::LeaseId;
use urd_client::Client;
use urd_member::lease_request::LeaseRequest;
use urd_proto::etcdserverpb::{LeaseLeasesRequest, LeaseLeasesResponse};
use urd_proto::urdpb::Remains;
use urd_rpc::method::Method;
use urd_rpc::reply::Reply;
use urd_rpc::status::Status;
use urd_store::command::CommandKind;
use urd_store::mirror::{Release, Step};

use super::common::{ASK_TIMEOUT, within};
use super::switch::{newest, propose, refused};
use crate::node::{LeaderAccess, LogAccess, Tasks, ask_leader, intact, with_timeout};

/// How long a client's request about a migrated lease waits for etcd to report the lease's TTL.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Leases whose TTLs are requested from etcd and from this cluster in one batch.
const LEASES_AT_ONCE: usize = 256;

/// Revokes a migrated lease, unless its holder still renews it at etcd: that holder would never learn of the revocation.
pub(in crate::v3) fn revoke<N: LeaderAccess>(
    node: &Rc<N>,
    id: LeaseId,
    message: Bytes,
    reply: Box<dyn Reply>,
) {
    node.spawn_with(|node| async move {
        let here = match ask_leader(&*node, LeaseRequest::Remaining(id)).await {
            Ok(here) => here,
            Err(unavailable) => return reply.fail(unavailable.into()),
        };
        match remaining(&*node, id, here).await {
            Err(status) => reply.fail(status),
            Ok(anywhere) if anywhere > here => reply.fail(refused(&format!(
                "lease {:016x} may be in use at etcd, whose clients would not learn that it was revoked: renew it in this \
                 cluster first, or stop etcd and run `urdctl migrate release`",
                id.0
            ))),
            Ok(_) => node.propose(CommandKind::LeaseRevoke, &message, reply),
        }
    });
}

/// The seconds that a lease has left, given its TTL in this cluster (`here`). `None` if it does not exist here. A lease that
/// clients may still renew at etcd has at least its TTL at etcd, or one second if etcd does not respond.
pub(in crate::v3) async fn remaining<N: Tasks>(
    node: &N,
    id: LeaseId,
    here: Option<i64>,
) -> Result<Option<i64>, Status> {
    let Some(here) = here else { return Ok(None) };
    if !intact(node, node.published().view.is_held(id))? {
        return Ok(Some(here));
    }
    let asking = async {
        let times = node.state().migration.client()?.lease_times(vec![id]).await.ok()?;
        times.first().map(|times| times.ttl.min(times.granted_ttl))
    };
    let at_etcd = with_timeout(node, TIMEOUT, asking, || None).await;
    Ok(Some(here.max(at_etcd.unwrap_or(1))))
}

/// The number of held leases: those that this cluster does not expire after a migration, since clients may renew them at etcd.
pub(super) async fn count<N: Tasks>(node: &N) -> Result<i64, Status> {
    let view = node.published().view.clone();
    Ok(intact(node, node.compute(move || view.held_leases()).await)?.len() as i64)
}

/// Adds to `remains` the leases that clients still renew at etcd, and those that live at etcd but not in this cluster. If the
/// future is dropped, `remains` has those found so far.
pub(super) async fn examine<N: LeaderAccess>(
    node: &N,
    client: &Client,
    remains: &mut Remains,
) -> Result<(), Status> {
    let LeaseLeasesResponse { leases, .. } =
        client.unary(Method::LeaseLeases.path(), LeaseLeasesRequest {}).await?;
    remains.unexamined_leases = leases.len() as i64;
    for leases in leases.chunks(LEASES_AT_ONCE) {
        let ids: Vec<LeaseId> = leases.iter().map(|lease| LeaseId(lease.id)).collect();
        // A lease with more time left at etcd than here counts as renewed at etcd. Read this cluster's TTLs first, so that the
        // time between the two reads cannot cause such a difference.
        let asked: Vec<_> =
            ids.iter().map(|&id| ask_leader(node, LeaseRequest::Remaining(id))).collect();
        let mut here = Vec::new();
        for response in asked {
            here.push(response.await?);
        }
        let there = client.lease_times(ids).await?;
        for (here, there) in here.into_iter().zip(there) {
            match here {
                Some(here) if there.ttl > here => remains.renewed_leases.push(there.id),
                None if there.ttl > 0 => remains.ended_leases.push(there.id),
                _ => {}
            }
            remains.unexamined_leases -= 1;
        }
    }
    Ok(())
}

/// Lets migrated leases expire in this cluster, and returns their number. Fails if etcd still responds and could renew them.
pub(super) async fn release<N: LogAccess>(node: &Rc<N>) -> Result<i64, Status> {
    if node.published().view.hold().is_none() {
        return Err(refused(match node.state().migration.is_on() {
            true => "the migration is not finished: see `urdctl migrate status`",
            false => "no migration is under way, and no leases of etcd are held",
        }));
    }
    let held = count(&**node).await?;
    if held > 0
        && let Some(client) = node.state().migration.client()
        && within(&**node, newest(client, ASK_TIMEOUT)).await.is_ok()
    {
        return Err(refused(&format!(
            "etcd still responds, and can renew {held} of its leases: stop all its members first"
        )));
    }
    propose(node, Step::Release(Release { leases: Vec::new(), ends_hold: true })).await?;
    tracing::info!(leases = held, "the hold on etcd's leases has ended");
    Ok(held)
}
