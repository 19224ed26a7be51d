//! `urdctl migrate status`. The response comes in time for `urdctl` even if etcd does not respond.

use futures_lite::future::zip;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb as pb;
use urd_proto::urdpb::{self, Remains, StatusResponse};
use urd_rpc::method::Method;
use urd_rpc::status::Status;
use urd_store::migration::Phase;

use super::common::{ASK_TIMEOUT, DIVERGED, NO_CLIENT, newest_etcd_revision, within_ask_timeout};
use super::{alarms, hold};
use crate::migration::source::SourceClient;
use crate::migration::watchers;
use crate::node::{LeaderAccess, StateAccess};

/// While leases are held after the switch, this also reports the clients that remain at etcd. An
/// unreachable etcd is reported in `problem`.
pub(super) async fn status<N: LeaderAccess>(node: &N) -> Result<StatusResponse, Status> {
    let migration = &node.state().migration;
    let holds_leases = node.published().view.lease_hold().is_some();
    if !holds_leases && matches!(migration.progress().phase, None | Some(Phase::Aborted)) {
        return Ok(local_status(node));
    }
    let Some(client) = migration.client() else {
        let held_leases = hold::count_held_leases(node).await?;
        let remains = holds_leases.then(|| Remains { held_leases, ..Remains::default() });
        return Ok(StatusResponse { remains, problem: NO_CLIENT.to_owned(), ..local_status(node) });
    };
    let remains = async {
        if holds_leases { Some(find_remaining_clients(node, client).await) } else { None }
    };
    let (revision_and_version, remains) =
        zip(within_ask_timeout(node, etcd_revision_and_version(client)), remains).await;
    let remains = remains.transpose()?;
    let response = StatusResponse { remains, ..local_status(node) };
    let mut response = match revision_and_version {
        Ok((Revision(etcd_revision), etcd_version)) => {
            // Followers do not know the leader's errors.
            let diverged = migration.progress().has_diverged.then(|| DIVERGED.to_owned());
            let failure = migration.recent_failure(node.now()).or(diverged).unwrap_or_default();
            StatusResponse { etcd_revision, etcd_version, failure, ..response }
        }
        Err(status) => StatusResponse { problem: status.message.into_owned(), ..response },
    };
    if node.published().leader.is_none() {
        "this member has no leader, so its status may be out of date"
            .clone_into(&mut response.failure);
    }
    Ok(response)
}

/// The migration's status without a request to etcd: only this member's phase and revision.
pub(super) fn local_status<N: StateAccess>(node: &N) -> StatusResponse {
    let phase = match node.state().migration.progress().phase {
        None => urdpb::Phase::None,
        Some(Phase::Copying) => urdpb::Phase::Copying,
        Some(Phase::Following) => urdpb::Phase::Following,
        Some(Phase::Switching) => urdpb::Phase::Switching,
        Some(Phase::Aborted) => urdpb::Phase::Aborted,
    };
    let view = &node.published().view;
    // During a migration, report the last copied revision. Unlike the store's revision, it goes
    // back if the copy starts over.
    let revision = view.migration_record().map_or(view.revision().0, |record| record.revision);
    StatusResponse {
        header: Some(node.header(&node.published())),
        phase: phase.into(),
        revision,
        ..StatusResponse::default()
    }
}

async fn etcd_revision_and_version(client: &SourceClient) -> Result<(Revision, String), Status> {
    let revision = newest_etcd_revision(client, ASK_TIMEOUT).await?;
    let pb::StatusResponse { version, .. } =
        client.unary(Method::Status, pb::StatusRequest {}).await?;
    Ok((revision, version))
}

/// Finds the watchers and lease holders that remain at etcd, and whether etcd accepts writes again.
async fn find_remaining_clients<N: LeaderAccess>(
    node: &N,
    client: &SourceClient,
) -> Result<Remains, Status> {
    let mut remains = Remains::default();
    // Ignore errors from etcd here: the status response reports an unreachable etcd, and unchecked
    // leases, in other fields.
    let leases = zip(
        hold::count_held_leases(node),
        within_ask_timeout(node, hold::find_leases_alive_at_etcd(node, client, &mut remains)),
    );
    let watchers_and_writes =
        zip(watchers::count(client), within_ask_timeout(node, alarms::takes_writes(client)));
    let ((held_leases, _), (watchers, takes_writes)) = zip(leases, watchers_and_writes).await;
    Ok(Remains {
        held_leases: held_leases?,
        watchers,
        takes_writes: takes_writes == Ok(true),
        ..remains
    })
}
