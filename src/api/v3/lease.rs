//! `etcdserverpb.Lease` without `LeaseKeepAlive`: grants and revocations go through the log, and
//! the leader knows the time that a lease has left.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::LeaseId;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::{Reply, callback_for};
use urd_rpc::status::{Code, Status};
use urd_store::command::CommandKind;
use urd_store::lease::Lease;
use urd_store::{View, validate};

use super::lease_listing::Listing;
use super::migration::hold;
use super::requests::{decode, decode_valid};
use crate::node::{
    LeaderAccess, Tasks, ask_leader, fail_if_damaged, fail_if_damaged_or_rejected, linearizable,
};
use crate::quota;

/// The TTL that `LeaseTimeToLive` reports for a lease that does not exist.
const NO_TTL: i64 = -1;
/// Leases for whose keys `LeaseLeases` checks the read permission before the shard does other work.
const LEASES_PER_CHECK: usize = 1024;
const TOO_MANY_LEASES: &str = "etcdserver: too many leases for the memory limit of a member; revoke some, attach several keys to one lease, or raise the limit on all members";

/// `LeaseGrant`. As in etcd, a TTL below the minimum is raised to it, and the member chooses the id
/// if the request has none.
pub fn grant<N: LeaderAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let mut request = match decode_valid(message, validate::lease_grant) {
        Ok(request) => request,
        Err(status) => return reply.fail(status),
    };
    if quota::is_exceeded(node, quota::LEASE_COST) {
        return quota::refuse(node, reply);
    }
    if node.published().refuses_leases {
        return reply.fail(Status::new(Code::ResourceExhausted, TOO_MANY_LEASES));
    }
    request.ttl = request.ttl.max(node.state().limits.lease_ttl_min);
    if LeaseId(request.id) == Lease::NONE {
        grant_with_random_id(node, request, reply);
    } else {
        node.propose(CommandKind::LeaseGrant, &request.encode_to_vec().into(), reply);
    }
}

fn grant_with_random_id<N: LeaderAccess>(
    node: &Rc<N>,
    request: LeaseGrantRequest,
    reply: Box<dyn Reply>,
) {
    let request = LeaseGrantRequest { id: node.random_lease_id().0, ..request };
    let message = request.encode_to_vec().into();
    let retrying_node = Rc::clone(node);
    let retry_on_conflict = callback_for(reply, move |reply, response| match response {
        Err(status) if status == Rejected::LeaseExists.into() => {
            grant_with_random_id(&retrying_node, request, reply);
        }
        response => reply.respond(response),
    });
    node.propose(CommandKind::LeaseGrant, &message, retry_on_conflict);
}

pub fn revoke<N: LeaderAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let id = match decode::<LeaseRevokeRequest>(message) {
        Ok(request) => LeaseId(request.id),
        Err(status) => return reply.fail(status),
    };
    match fail_if_damaged(&**node, node.published().view.is_held(id)) {
        Ok(true) => hold::revoke(node, id, message.clone(), reply),
        Ok(false) => node.propose(CommandKind::LeaseRevoke, message, reply),
        Err(status) => reply.fail(status),
    }
}

/// `LeaseTimeToLive`. Only the leader knows the time that a lease has left.
pub fn time_to_live<N: LeaderAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let request = match decode::<LeaseTimeToLiveRequest>(message) {
        Ok(request) => request,
        Err(status) => return reply.fail(status),
    };
    let remaining_ttl = ask_leader(&**node, LeaseRequest::Remaining(LeaseId(request.id)));
    node.spawn_with(|node| async move {
        match time_to_live_response(&node, &request, remaining_ttl.await, &*reply).await {
            Ok((response, None)) => reply.unary(response),
            // The box keeps the tasks of calls without keys small.
            Ok((head, Some(keys))) => Box::pin(keys.answer(&*node, head, reply)).await,
            Err(status) => reply.fail(status),
        }
    });
}

/// The response without its keys, and the keys if they are wanted. `remaining_ttl` is the leader's
/// answer.
async fn time_to_live_response<N: LeaderAccess>(
    node: &Rc<N>,
    request: &LeaseTimeToLiveRequest,
    remaining_ttl: LeaseResponse,
    reply: &dyn Reply,
) -> Result<(Encoded, Option<Listing>), Status> {
    let id = LeaseId(request.id);
    let remaining_ttl = remaining_ttl?;
    // A follower may not have applied the lease's grant yet, so it makes a linearizable read first.
    if node.published().leader != Some(node.state().identity.member) {
        linearizable(node).await?;
    }
    // A lease that a migration has copied may have more time left at etcd.
    let remaining_ttl = hold::remaining_ttl(&**node, id, remaining_ttl).await?;
    let published = node.published();
    // Look the lease up locally: if it has ended since the leader reported its TTL, the response
    // has TTL -1.
    let view = published.view.clone();
    let ttl_and_lease = remaining_ttl
        .zip(fail_if_damaged(&**node, node.run_store_read(move || view.lease(id)).await)?);
    let (ttl, granted_ttl) = ttl_and_lease.map_or((NO_TTL, 0), |(ttl, lease)| (ttl, lease.ttl));
    let encoded = Encoded::new(&LeaseTimeToLiveResponse {
        header: Some(node.header(&published)),
        id: request.id,
        ttl,
        granted_ttl,
        keys: Vec::new(),
    });
    if ttl_and_lease.is_none() || !request.keys {
        return Ok((encoded, None));
    }
    let caller = reply.caller_for_read(published.view.auth().revision());
    let view = published.view.clone();
    fail_if_damaged_or_rejected(
        &**node,
        node.run_store_read(move || view.permit_lease_keys(caller.as_ref(), id)).await,
    )?;
    Ok((encoded, Some(Listing::of_keys(published.view.clone(), id))))
}

/// Answers `LeaseLeases` from this member's local state, sorted by id. As in etcd, no leader is
/// needed.
pub fn leases<N: Tasks>(node: &Rc<N>, message: Bytes, reply: Box<dyn Reply>) {
    if let Err(status) = decode::<LeaseLeasesRequest>(&message) {
        return reply.fail(status);
    }
    node.spawn_with(|node| async move {
        let published = node.published();
        if let Err(status) = check_list_permission(&*node, &published.view, &*reply).await {
            return reply.fail(status);
        }
        let header = Some(node.header(&published));
        let head = Encoded::new(&LeaseLeasesResponse { header, leases: Vec::new() });
        Listing::of_leases(published.view.clone()).answer(&*node, head, reply).await;
    });
}

/// Checks that the caller may list the leases. As in etcd, that needs read permission for all keys
/// of all leases.
pub(super) async fn check_list_permission<N: Tasks>(
    node: &N,
    view: &View,
    reply: &dyn Reply,
) -> Result<(), Status> {
    let auth = view.auth();
    let caller = reply.caller_for_read(auth.revision());
    match auth.check_root(caller.as_ref()) {
        Ok(()) => return Ok(()),
        Err(Rejected::UserNameEmpty) => return Err(Rejected::UserNameEmpty.into()),
        // Any other user needs the permissions, which are checked lease by lease.
        Err(_) => {}
    }
    let mut next_id = Some(LeaseId(i64::MIN));
    while let Some(from) = next_id {
        let view = view.clone();
        let caller = caller.clone();
        let check_slice = move || {
            let mut ids = Vec::new();
            let resume_id = view.for_each_lease(from, LEASES_PER_CHECK, |id, _| ids.push(id))?;
            for id in ids {
                if let Err(denied) = view.permit_lease_keys(caller.as_ref(), id)? {
                    return Ok(Err(denied));
                }
            }
            Ok(Ok(resume_id))
        };
        next_id = fail_if_damaged_or_rejected(node, node.run_store_read(check_slice).await)?;
        if next_id.is_some() {
            node.state().turns.wait_for_turn(&reply.scheduler_share()).await;
        }
    }
    Ok(())
}
