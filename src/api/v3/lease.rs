//! `etcdserverpb.Lease` without `LeaseKeepAlive`: grants and revocations go through the log, and
//! the leader knows the time that a lease has left.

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
    LeaderAccess, Tasks, ask_leader, fail_if_damaged, fail_if_damaged_or_rejected, linearizable,
    run_read_step, wait_for_turn,
};
use crate::quota;

/// The TTL that `LeaseTimeToLive` reports for a lease that does not exist.
const NO_TTL: i64 = -1;
/// Leases that `LeaseLeases` lists before the shard does other work.
const LEASES_PER_SLICE: usize = 16 * 1024;
/// Leases for whose keys `LeaseLeases` checks the read permission before the shard does other work.
const LEASES_PER_CHECK: usize = 1024;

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
    respond_in_task(node, reply, async move |node, reply| {
        time_to_live_response(node, &request, remaining_ttl.await, reply).await
    });
}

/// `remaining_ttl` is the leader's answer.
async fn time_to_live_response<N: LeaderAccess>(
    node: &Rc<N>,
    request: &LeaseTimeToLiveRequest,
    remaining_ttl: LeaseResponse,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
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
        return Ok(encoded);
    }
    let caller = reply.caller_for_read(published.view.auth().revision());
    let view = published.view.clone();
    fail_if_damaged_or_rejected(
        &**node,
        node.run_store_read(move || view.permit_lease_keys(caller.as_ref(), id)).await,
    )?;
    let view = published.view.clone();
    let append_keys = move |from: Vec<u8>, out: &mut Encoded| {
        view.for_each_attached(id, &from, limits::RANGE_SLICE_BYTES, |key| {
            prost::encoding::bytes::encode(KEYS_FIELD, &key.to_vec(), out.buffer());
        })
    };
    build_in_slices(
        &**node,
        reply,
        Listing { encoded, next_position: Some(Vec::new()), append_slice: append_keys },
    )
    .await
}

/// Protobuf's field number of `LeaseTimeToLiveResponse.keys`.
const KEYS_FIELD: u32 = 5;

/// Answers `LeaseLeases` from this member's local state, sorted by id. As in etcd, no leader is
/// needed.
pub fn leases<N: Tasks>(node: &Rc<N>, message: Bytes, reply: Box<dyn Reply>) {
    respond_in_task(node, reply, async move |node, reply| {
        let LeaseLeasesRequest {} = decode(&message)?;
        let published = node.published();
        let header = node.header(&published);
        check_list_permission(&**node, &published.view, reply).await?;
        let encoded =
            Encoded::new(&LeaseLeasesResponse { header: Some(header), leases: Vec::new() });
        let view = published.view.clone();
        let append_leases = move |from, out: &mut Encoded| {
            let mut leases = Vec::new();
            let next_id = view.for_each_lease(from, LEASES_PER_SLICE, |id, _| {
                leases.push(LeaseStatus { id: id.0 });
            })?;
            out.append(&LeaseLeasesResponse { header: None, leases });
            Ok(next_id)
        };
        build_in_slices(
            &**node,
            reply,
            Listing {
                encoded,
                next_position: Some(LeaseId(i64::MIN)),
                append_slice: append_leases,
            },
        )
        .await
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
        // Let other work run. A timeout of this wait is ignored, and the permission check goes on.
        wait_for_turn(node, &reply.scheduler_share()).await.ok();
    }
    Ok(())
}

/// A response with a long list, of which a part is encoded.
struct Listing<P, F> {
    encoded: Encoded,
    /// The key or lease id at which the list continues. `None` at its end.
    next_position: Option<P>,
    /// Appends some items from a position on, and returns the next position.
    append_slice: F,
}

impl<P, F: FnMut(P, &mut Encoded) -> Checked<Option<P>>> Listing<P, F> {
    fn step(&mut self) -> Checked<()> {
        if let Some(position) = self.next_position.take() {
            self.next_position = (self.append_slice)(position, &mut self.encoded)?;
        }
        Ok(())
    }
}

/// Completes a long list response in slices, with other work between them. The future must run to
/// its end to release its count in `listings_in_progress`, so it notices a cancelled call itself.
async fn build_in_slices<N: Tasks, P: Send + 'static>(
    node: &N,
    reply: &dyn Reply,
    mut listing: Listing<P, impl FnMut(P, &mut Encoded) -> Checked<Option<P>> + Send + 'static>,
) -> Result<Encoded, Status> {
    (listing, ()) = run_read_step(node, listing, Listing::step).await?;
    if listing.next_position.is_none() {
        return Ok(listing.encoded);
    }
    // A shard builds only a few large responses at a time, which limits their memory.
    let listings_in_progress = &node.state().listings_in_progress;
    while reply.congested() || listings_in_progress.get() >= limits::LARGE_RESPONSES_PER_SHARD_MAX {
        if reply.cancelled() {
            return Err(CANCELLED);
        }
        node.sleep(LISTING_RETRY_INTERVAL).await;
    }
    listings_in_progress.set(listings_in_progress.get() + 1);
    let share = reply.scheduler_share();
    let remaining_slices = async {
        loop {
            wait_for_turn(node, &share).await?;
            check_deliverable(reply, &listing.encoded)?;
            if listing.next_position.is_none() {
                return Ok(listing.encoded);
            }
            (listing, ()) = run_read_step(node, listing, Listing::step).await?;
        }
    };
    let response = remaining_slices.await;
    listings_in_progress.set(listings_in_progress.get() - 1);
    response
}

const LISTING_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Fails if the client has gone, or if the response is so large that etcd's clients would refuse
/// it.
fn check_deliverable(reply: &dyn Reply, encoded: &Encoded) -> Result<(), Status> {
    if reply.cancelled() {
        return Err(CANCELLED);
    }
    let max = limits::RESPONSE_BYTES_MAX;
    if encoded.payload_len() > max {
        let text = format!("etcdserver: the answer is larger than {max} bytes");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(())
}
