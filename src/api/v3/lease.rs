//! `etcdserverpb.Lease` without `LeaseKeepAlive`: grants and revocations go through the log, and the leader knows the
//! time that a lease has left.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::LeaseId;
use urd_base::limits;
use urd_member::lease_request::{LeaseRequest, LeaseResponse};
use urd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::{Reply, callback_for};
use urd_rpc::status::{CANCELLED, Code, Status};
use urd_store::command::CommandKind;
use urd_store::lease::Lease;
use urd_store::{Checked, View, validate};

use super::answers::respond_in_task;
use super::migration::hold;
use super::requests::{decode, decode_valid};
use crate::node::{
    LeaderAccess, Tasks, accepted, ask_leader, intact, linearizable, next_turn, step_aside,
};
use crate::quota;

/// The TTL that `LeaseTimeToLive` reports for a lease that does not exist.
const NO_TTL: i64 = -1;
/// Leases that `LeaseLeases` lists before the shard does other work.
const LEASES_PER_SLICE: usize = 16 * 1024;
/// Leases for whose keys `LeaseLeases` checks the read permission before the shard does other work.
const LEASES_PER_CHECK: usize = 1024;

/// `LeaseGrant`. As in etcd, a TTL below the minimum is raised to it, and the member chooses the id if the request has none.
pub fn grant<N: LeaderAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let mut request = match decode_valid(message, validate::lease_grant) {
        Ok(request) => request,
        Err(status) => return reply.fail(status),
    };
    if quota::is_exceeded(node, quota::LEASE_COST) {
        return quota::refuse(node, reply);
    }
    request.ttl = request.ttl.max(node.state().limits.lease_ttl_min);
    if LeaseId(request.id) == Lease::NONE {
        grant_chosen(node, request, reply);
    } else {
        node.propose(CommandKind::LeaseGrant, &request.encode_to_vec().into(), reply);
    }
}

/// Grants a lease with a random id. Retries with another id if a lease with that id exists.
fn grant_chosen<N: LeaderAccess>(node: &Rc<N>, request: LeaseGrantRequest, reply: Box<dyn Reply>) {
    let request = LeaseGrantRequest { id: node.choose_lease().0, ..request };
    let message = request.encode_to_vec().into();
    let working = Rc::clone(node);
    let granted = callback_for(reply, move |reply, response| match response {
        Err(status) if status == Rejected::LeaseExists.into() => {
            grant_chosen(&working, request, reply);
        }
        response => reply.respond(response),
    });
    node.propose(CommandKind::LeaseGrant, &message, granted);
}

pub fn revoke<N: LeaderAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let id = match decode::<LeaseRevokeRequest>(message) {
        Ok(request) => LeaseId(request.id),
        Err(status) => return reply.fail(status),
    };
    // A held lease was copied from etcd by a migration, and its client may still renew it there.
    match intact(&**node, node.published().view.is_held(id)) {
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
    let remaining = ask_leader(&**node, LeaseRequest::Remaining(LeaseId(request.id)));
    respond_in_task(node, reply, async move |node, reply| {
        describe(node, &request, remaining.await, reply).await
    });
}

/// The response to `LeaseTimeToLive`. `remaining` is the leader's answer: the seconds that the lease has left.
async fn describe<N: LeaderAccess>(
    node: &Rc<N>,
    request: &LeaseTimeToLiveRequest,
    remaining: LeaseResponse,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let id = LeaseId(request.id);
    let remaining = remaining?;
    // A follower may not have applied the lease's grant yet, so it makes a linearizable read first.
    if node.published().leader != Some(node.state().identity.member) {
        linearizable(node).await?;
    }
    // A lease that a migration has copied may have more time left at etcd.
    let remaining = hold::remaining(&**node, id, remaining).await?;
    let published = node.published();
    // Look the lease up locally: if it has ended since the leader reported its TTL, the response has TTL -1.
    let view = published.view.clone();
    let found = remaining.zip(intact(&**node, node.aside(move || view.lease(id)).await)?);
    let (ttl, granted_ttl) = found.map_or((NO_TTL, 0), |(ttl, lease)| (ttl, lease.ttl));
    let encoded = Encoded::new(&LeaseTimeToLiveResponse {
        header: Some(node.header(&published)),
        id: request.id,
        ttl,
        granted_ttl,
        keys: Vec::new(),
    });
    if found.is_none() || !request.keys {
        return Ok(encoded);
    }
    let reader = reply.reader(published.view.auth().revision());
    let view = published.view.clone();
    accepted(&**node, node.aside(move || view.permit_lease_keys(reader.as_ref(), id)).await)?;
    let view = published.view.clone();
    let slice = move |from: Vec<u8>, out: &mut Encoded| {
        view.for_each_attached(id, &from, limits::RANGE_SLICE_BYTES, |key| {
            prost::encoding::bytes::encode(KEYS_FIELD, &key.to_vec(), out.buffer());
        })
    };
    in_slices(&**node, reply, encoded, Vec::new(), slice).await
}

/// Protobuf's field number of `LeaseTimeToLiveResponse.keys`.
const KEYS_FIELD: u32 = 5;

/// Answers `LeaseLeases` from this member's local state, sorted by id. As in etcd, no leader is needed.
pub fn leases<N: Tasks>(node: &Rc<N>, message: Bytes, reply: Box<dyn Reply>) {
    respond_in_task(node, reply, async move |node, reply| {
        let LeaseLeasesRequest {} = decode(&message)?;
        let published = node.published();
        let header = node.header(&published);
        permit_list(&**node, &published.view, reply).await?;
        let encoded =
            Encoded::new(&LeaseLeasesResponse { header: Some(header), leases: Vec::new() });
        let view = published.view.clone();
        let slice = move |from, out: &mut Encoded| {
            let mut leases = Vec::new();
            let next = view.for_each_lease(from, LEASES_PER_SLICE, |id, _| {
                leases.push(LeaseStatus { id: id.0 });
            })?;
            out.append(&LeaseLeasesResponse { header: None, leases });
            Ok(next)
        };
        in_slices(&**node, reply, encoded, LeaseId(i64::MIN), slice).await
    });
}

/// Checks that the caller may list the leases. As in etcd, that needs read permission for all keys of all leases.
pub(super) async fn permit_list<N: Tasks>(
    node: &N,
    view: &View,
    reply: &dyn Reply,
) -> Result<(), Status> {
    let auth = view.auth();
    let reader = reply.reader(auth.revision());
    match auth.check_root(reader.as_ref()) {
        Ok(()) => return Ok(()),
        Err(Rejected::UserNameEmpty) => return Err(Rejected::UserNameEmpty.into()),
        // Any other user needs the permissions, which are checked lease by lease.
        Err(_) => {}
    }
    let mut place = Some(LeaseId(i64::MIN));
    while let Some(from) = place {
        let view = view.clone();
        let reader = reader.clone();
        let slice = move || {
            let mut permitted = Ok(Ok(()));
            let next = view.for_each_lease(from, LEASES_PER_CHECK, |id, _| {
                if permitted == Ok(Ok(())) {
                    permitted = view.permit_lease_keys(reader.as_ref(), id);
                }
            })?;
            Ok(permitted?.map(|()| next))
        };
        place = accepted(node, node.aside(slice).await)?;
        // Let other work run. A timeout of this wait is ignored, and the permission check goes on.
        next_turn(node, &reply.share()).await.ok();
    }
    Ok(())
}

/// Builds a long list response in slices, with other work between them. `slice` appends one, and returns where the list
/// continues, or `None` at its end.
async fn in_slices<N: Tasks, P: Send + 'static>(
    node: &N,
    reply: &dyn Reply,
    mut encoded: Encoded,
    begin: P,
    mut slice: impl FnMut(P, &mut Encoded) -> Checked<Option<P>> + Send + 'static,
) -> Result<Encoded, Status> {
    let mut next;
    ((slice, encoded), next) =
        step_aside(node, (slice, encoded), move |(slice, out)| slice(begin, out)).await?;
    if next.is_none() {
        return Ok(encoded);
    }
    // A shard builds only a few large responses at a time, which limits their memory.
    let large = &node.state().large_responses;
    while reply.congested() || large.get() >= limits::LARGE_RESPONSES_PER_SHARD_MAX {
        if reply.cancelled() {
            return Err(CANCELLED);
        }
        node.sleep(LARGE_INTERVAL).await;
    }
    large.set(large.get() + 1);
    let share = reply.share();
    let rest = async {
        loop {
            next_turn(node, &share).await?;
            check_wanted(reply, &encoded)?;
            let Some(place) = next else { return Ok(encoded) };
            ((slice, encoded), next) =
                step_aside(node, (slice, encoded), move |(slice, out)| slice(place, out)).await?;
        }
    };
    let response = rest.await;
    large.set(large.get() - 1);
    response
}

/// Pause before building a large response is tried again, if the connection is congested or the shard builds too many.
const LARGE_INTERVAL: Duration = Duration::from_millis(5);

/// Fails if the client has gone, or would refuse the large response `encoded`.
fn check_wanted(reply: &dyn Reply, encoded: &Encoded) -> Result<(), Status> {
    if reply.cancelled() {
        return Err(CANCELLED);
    }
    // Fail a response above the size limit, since etcd's clients would refuse it.
    let max = limits::RESPONSE_BYTES_MAX;
    if encoded.payload_len() > max {
        let text = format!("etcdserver: the answer is larger than {max} bytes");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}
