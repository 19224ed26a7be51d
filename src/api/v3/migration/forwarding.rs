//! Forwards calls to etcd.
//!
//! This cluster has etcd's users and roles, so it checks the caller's permissions itself. etcd sees
//! the user that `--migrate-from-user` names.
//!
//! The response to a write waits until its revision is here, so that the client can read the write
//! here. From the beginning of the switch, etcd rejects writes without applying them. They wait,
//! and go to this cluster after the switch.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::zip;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost::{DecodeError, Message};
use urd_base::error::{Rejected, Unavailable};
use urd_base::ids::{LeaseId, Revision};
use urd_proto::etcdserverpb::{LeaseTimeToLiveRequest, ResponseHeader};
use urd_proto::header::ResponseWithHeader;
use urd_rpc::call::Call;
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::CallEvent;
use urd_rpc::status::{Code, Status};
use urd_store::command::Command;
use urd_store::migration::Phase;
use urd_store::{self as store, View};

use super::super::{granted, lease};
use super::alarms;
use super::common::{NO_CLIENT, charge_call_to_etcd, newest_etcd_revision, within_request_timeout};
use super::response_memory::{ResponseMemory, wait_for_place};
use crate::migration::source::{CALL_TIMEOUT, SourceClient};
use crate::migration::users::AuthVersion;
use crate::node::{
    ApiNode, LogAccess, Serve, StateAccess, Tasks, fail_if_damaged_or_rejected, linearizable,
    with_timeout,
};
use crate::v3::requests::{decode, decode_txn};

/// Pause before retrying a write that etcd has rejected because of a switch.
const BLOCKED_RETRY_PAUSE: Duration = Duration::from_millis(20);
const BLOCKED_RETRIES_MAX: u32 = 100;
/// A change of users is copied by a snapshot, which may take longer than a client waits. The change
/// has succeeded, so it is acknowledged after this time in any case.
const USERS_WAIT: Duration = Duration::from_secs(3);

/// Whether a request goes to etcd while this cluster follows it.
pub(super) fn is_for_etcd(method: Method, message: &Bytes) -> bool {
    match method {
        Method::Txn => decode_txn(message).is_ok_and(|request| !store::is_read_only(&request)),
        Method::Put
        | Method::DeleteRange
        | Method::Compact
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::LeaseTimeToLive
        | Method::LeaseLeases
        | Method::Alarm => true,
        _ => changes_users(method),
    }
}

fn changes_users(method: Method) -> bool {
    matches!(
        method,
        Method::AuthEnable
            | Method::AuthDisable
            | Method::AuthUserAdd
            | Method::AuthUserDelete
            | Method::AuthUserChangePassword
            | Method::AuthUserGrantRole
            | Method::AuthUserRevokeRole
            | Method::AuthRoleAdd
            | Method::AuthRoleDelete
            | Method::AuthRoleGrantPermission
            | Method::AuthRoleRevokePermission
    )
}

/// Forwards a call to etcd, and sends etcd's response. If the migration ends meanwhile, the call
/// goes to `serve`.
pub(super) fn forward_call<N: ApiNode>(node: &Rc<N>, mut call: Call, serve: impl Serve<N>) {
    // The permission check needs etcd's data and users.
    if !node.state().migration.has_copied_data() {
        return call.reply.fail(Unavailable::Incomplete.into());
    }
    if let Err(status) = check_key_permissions(&**node, &node.published().view, &call) {
        return call.reply.fail(status);
    }
    node.spawn_with(|node| async move {
        let _charge = charge_call_to_etcd(&*node);
        if call.method == Method::LeaseLeases {
            let view = node.published().view.clone();
            if let Err(status) = lease::check_list_permission(&*node, &view, &*call.reply).await {
                return call.reply.fail(status);
            }
        }
        let memory = ResponseMemory::new(call.reply.account());
        let forwarding = forward_to_etcd(&*node, &call, &memory);
        match within_request_timeout(&*node, forwarding).await {
            Ok(Some(response)) => {
                // The request is no longer counted once its response begins.
                drop(call.message);
                call.reply.record(CallEvent::Applied(response.payload()));
                granted::respond(&*node, call.reply, response, memory.into_grant()).await;
            }
            Ok(None) => serve(&node, call),
            Err(status) => call.reply.fail(status),
        }
    });
}

/// Checks the caller's key permissions before a call is forwarded to etcd. The right to call the
/// method was checked earlier.
fn check_key_permissions<N: StateAccess>(node: &N, view: &View, call: &Call) -> Result<(), Status> {
    let auth = view.auth();
    let message = &call.message;
    if !auth.is_enabled() {
        return Ok(());
    }
    // A forwarded write is checked like a read, since it does not go through this cluster's log.
    // The caller gets the current auth revision, unless its JWT names one.
    let caller = call.reply.caller_for_read(auth.revision());
    let caller = caller.as_ref();
    let command = match call.method {
        Method::Put => Command::Put(decode(message)?),
        Method::DeleteRange => Command::DeleteRange(decode(message)?),
        Method::Txn => Command::Txn(decode_txn(message)?),
        Method::LeaseRevoke => Command::LeaseRevoke(decode(message)?),
        Method::LeaseTimeToLive => {
            let request: LeaseTimeToLiveRequest = decode(message)?;
            let id = LeaseId(request.id);
            if request.keys {
                fail_if_damaged_or_rejected(node, view.permit_lease_keys(caller, id))?;
            }
            return Ok(());
        }
        // These methods name no keys to check. For `LeaseLeases`, `forward_call` checks the keys of
        // all leases.
        Method::LeaseLeases | Method::Alarm | Method::Compact | Method::LeaseGrant => return Ok(()),
        _ => return Ok(auth.check_root(caller)?),
    };
    fail_if_damaged_or_rejected(node, view.permit(caller, &command))
}

/// Returns `None` if the migration ended before etcd applied the request, so this cluster must
/// serve it.
async fn forward_to_etcd<N: Tasks>(
    node: &N,
    call: &Call,
    memory: &ResponseMemory,
) -> Result<Option<Encoded>, Status> {
    let (method, message) = (call.method, &call.message);
    let migration = &node.state().migration;
    let mut retries = 0;
    loop {
        // The phase may change during this wait, so it is read afterwards.
        let place = wait_for_place(node, call).await;
        match migration.progress().phase {
            None => return Ok(None),
            Some(Phase::Aborted) => return Err(Unavailable::Incomplete.into()),
            Some(Phase::Switching) => {
                migration.wait_for(|progress| progress.phase != Some(Phase::Switching)).await;
                continue;
            }
            // The write would never arrive in this cluster's copy.
            Some(_) if migration.progress().has_diverged => {
                return Err(Unavailable::Incomplete.into());
            }
            Some(Phase::Copying | Phase::Following) => {}
        }
        let client = migration.client().ok_or_else(|| Status::new(Code::Unavailable, NO_CLIENT))?;
        let link = client.link();
        let result =
            link.call_gated(CALL_TIMEOUT, method, message.clone(), memory.gate(place)).await;
        let status = match result {
            Ok(response) => {
                if changes_users(method) {
                    with_timeout(node, USERS_WAIT, await_copy_of_users(node, client), || ()).await;
                }
                return await_copy_of_response(node, response).await.map(Some);
            }
            Err(status) => status,
        };
        // A switch to this cluster stops etcd's writes before this member sees the new phase. So
        // retry such a write for a while.
        if retries == BLOCKED_RETRIES_MAX || !is_blocked_by_switch(client, &status).await {
            return Err(status);
        }
        retries += 1;
        node.sleep(BLOCKED_RETRY_PAUSE).await;
    }
}

/// Whether etcd's error may come from the [`alarms`] of a switch.
async fn is_blocked_by_switch(client: &SourceClient, status: &Status) -> bool {
    *status == Rejected::Corrupt.into()
        || *status == Rejected::NoSpace.into()
            && alarms::raised_by_switch(client).await.is_ok_and(|raised| !raised.is_empty())
}

/// Waits until this member has the source's current users, so that a client reads its own change,
/// and a replaced password no longer works here.
async fn await_copy_of_users<N: Tasks>(node: &N, client: &SourceClient) {
    let Ok(Some(version)) = AuthVersion::of_source(client).await else { return };
    while !AuthVersion::of_copy(&node.published().view).includes(version) {
        node.sleep(BLOCKED_RETRY_PAUSE).await;
    }
}

/// Waits until this member has copied etcd's changes up to the revision in `response`. Returns
/// `response` with this member's header.
async fn await_copy_of_response<N: StateAccess>(
    node: &N,
    response: Bytes,
) -> Result<Encoded, Status> {
    let etcd_header =
        ResponseWithHeader::decode(response.clone()).ok().and_then(|decoded| decoded.header);
    let revision = Revision(etcd_header.map_or(0, |header| header.revision));
    let progress = node.state().migration.wait_for_copy(revision).await;
    // A failover may have ended the migration meanwhile, which compacts past the last copied
    // revision. The forwarded write may not have been copied from etcd then: report a timeout.
    let has_ended = progress.phase.is_none();
    if has_ended && revision > Revision(0) && node.published().view.compacted() > revision {
        return Err(Unavailable::TimedOut.into());
    }
    let header = node.header_at(&node.published(), revision);
    with_header(&response, header)
        .map_err(|_| Status::new(Code::Internal, "urd: the source has sent an invalid response"))
}

/// Appending `header` would do for protobuf, but a long response would then have two in JSON.
fn with_header(response: &[u8], header: ResponseHeader) -> Result<Encoded, DecodeError> {
    const HEADER_FIELD: u32 = 1;
    let header = ResponseWithHeader { header: Some(header) };
    let mut encoded = Encoded::with_capacity(response.len() + header.encoded_len());
    encoded.append(&header);
    let mut rest = response;
    while !rest.is_empty() {
        let field = rest;
        let (number, wire_type) = decode_key(&mut rest)?;
        skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
        if number != HEADER_FIELD {
            encoded.buffer().extend_from_slice(&field[..field.len() - rest.len()]);
        }
    }
    Ok(encoded)
}

/// Waits until this member has applied everything that etcd or this cluster acknowledged before the
/// call.
pub async fn catch_up<N: LogAccess>(node: &Rc<N>) -> Result<(), Unavailable> {
    let work = async {
        let (local_read, etcd_revision) =
            zip(linearizable(node), etcd_newest_revision(&**node)).await;
        local_read?;
        let migration = &node.state().migration;
        match migration.progress().phase {
            None => return Ok(()),
            Some(Phase::Copying | Phase::Aborted) => return Err(Unavailable::Incomplete),
            Some(_) if migration.progress().has_diverged => return Err(Unavailable::Incomplete),
            Some(Phase::Following | Phase::Switching) => {}
        }
        // This wait also ends with the migration, after which only this cluster's writes count.
        let progress = migration.wait_for_copy(etcd_revision?).await;
        if progress.is_incomplete() { Err(Unavailable::Incomplete) } else { Ok(()) }
    };
    within_request_timeout(&**node, work).await
}

async fn etcd_newest_revision<N: StateAccess>(node: &N) -> Result<Revision, Unavailable> {
    let client = node.state().migration.client().ok_or(Unavailable::Incomplete)?;
    newest_etcd_revision(client, CALL_TIMEOUT).await.map_err(|status| {
        tracing::debug!(reason = &*status.message, "cannot query etcd for its latest revision");
        Unavailable::TimedOut
    })
}

#[cfg(test)]
mod tests {
    use urd_proto::etcdserverpb::DeleteRangeResponse;

    use super::*;

    #[test]
    fn a_forwarded_response_has_only_this_members_header() {
        let header = |member_id| ResponseHeader { member_id, ..ResponseHeader::default() };
        let response = |member_id| {
            let header = Some(header(member_id));
            DeleteRangeResponse { header, deleted: 3, prev_kvs: Vec::new() }.encode_to_vec()
        };
        assert_eq!(with_header(&response(1), header(2)).unwrap().payload(), response(2));
        assert!(with_header(&[10, 5], header(2)).is_err());
    }
}
