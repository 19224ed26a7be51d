//! `v3electionpb.Election`: elections for clients that cannot use a [queue](super::queue) directly. The leader's key
//! has the value that it proclaims.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::ids::{LeaseId, Revision};
use urd_base::race::after;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::etcdserverpb::{
    PutRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use urd_proto::keys::prefix_end;
use urd_proto::mvccpb::event::EventType;
use urd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::{Cancelled, Reply, ReplyStream};
use urd_rpc::status::{Code, Status};

use super::agent::QueueAgent;
use super::answers::respond_in_task;
use super::lock::{lock, unlock};
use super::queue::{QueueKey, QueueLease, deletion, first_in, is_created_at, operation, prefix_of};
use super::requests::decode;
use super::waits::reason_to_end;
use crate::node::{ApiNode, until_stopped};

/// Serves the methods of locks, and those of elections except [`observe`].
pub(super) fn call<N: ApiNode>(
    agent: QueueAgent<N>,
    method: Method,
    message: Bytes,
    reply: Box<dyn Reply>,
) {
    let node = Rc::clone(&agent.node);
    respond_in_task(&node, reply, async move |_, reply| match method {
        Method::Lock => lock(&agent, &message, reply).await,
        Method::Unlock => unlock(&agent, &message).await,
        Method::Campaign => campaign(&agent, &message, reply).await,
        Method::Proclaim => proclaim(&agent, &message).await,
        Method::Leader => leader(&agent, &message).await,
        _ => resign(&agent, &message).await,
    });
}

fn failed(message: &'static str) -> Status {
    Status::new(Code::Unknown, message)
}

fn not_leader() -> Status {
    failed("election: not leader")
}

/// `Campaign`. The response comes when the caller is elected.
async fn campaign<N: ApiNode>(
    agent: &QueueAgent<N>,
    message: &Bytes,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let CampaignRequest { name, lease, value } = decode(message)?;
    let entry = QueueKey::create(agent, &name, LeaseId(lease), value.clone()).await?;
    // As in etcd, a repeated campaign with the same lease updates the candidate's value at once, even before it is elected.
    if entry.value.as_ref().is_some_and(|former| *former != value)
        && let Err(status) = put(agent, &entry.key, entry.revision, entry.lease.id, value).await
    {
        entry.leave(agent).await;
        return Err(status);
    }
    // Fail if the candidate's key was deleted while it waited. etcd lacks this check, and may elect two leaders.
    let entry = entry.wait_until_first(agent, reply).await?.ok_or_else(not_leader)?;
    let QueueKey { key, lease, revision, entered, .. } = entry;
    let leader = LeaderKey { name, key, rev: revision.0, lease: lease.id.0 };
    Ok(Encoded::new(&CampaignResponse { header: entered, leader: Some(leader) }))
}

/// Changes the value of a candidate's key. Fails with "not leader" unless the key was created at `revision`.
async fn put<N: ApiNode>(
    agent: &QueueAgent<N>,
    key: &Bytes,
    revision: Revision,
    lease: LeaseId,
    value: Bytes,
) -> Result<Option<ResponseHeader>, Status> {
    let put = PutRequest { key: key.clone(), value, lease: lease.0, ..PutRequest::default() };
    let request = TxnRequest {
        compare: vec![is_created_at(key, revision)],
        success: vec![operation(Request::RequestPut(put))],
        failure: Vec::new(),
    };
    let answer: TxnResponse = agent.call(Method::Txn, &request).await?;
    if answer.succeeded { Ok(answer.header) } else { Err(not_leader()) }
}

/// Unwraps the field `leader` of a `Proclaim` or `Resign` request, which is required.
fn named(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| failed("\"leader\" field must be provided"))
}

/// `Proclaim`: changes the value of the leader's key. A lease that was granted only for this call is revoked if that fails.
async fn proclaim<N: ApiNode>(agent: &QueueAgent<N>, message: &Bytes) -> Result<Encoded, Status> {
    let ProclaimRequest { leader, value } = decode(message)?;
    let leader = named(leader)?;
    let lease = QueueLease::of(agent, LeaseId(leader.lease)).await?;
    match put(agent, &leader.key, Revision(leader.rev), lease.id, value).await {
        Ok(header) => Ok(Encoded::new(&ProclaimResponse { header })),
        Err(status) => {
            lease.revoke_if_new(agent).await;
            Err(status)
        }
    }
}

/// `Resign`. It is no error if the caller is not elected any more.
async fn resign<N: ApiNode>(agent: &QueueAgent<N>, message: &Bytes) -> Result<Encoded, Status> {
    let ResignRequest { leader } = decode(message)?;
    let LeaderKey { key, rev, .. } = named(leader)?;
    let answer: TxnResponse = agent.call(Method::Txn, &deletion(&key, Revision(rev))).await?;
    Ok(Encoded::new(&ResignResponse { header: answer.header }))
}

async fn leader<N: ApiNode>(agent: &QueueAgent<N>, message: &Bytes) -> Result<Encoded, Status> {
    let LeaderRequest { name } = decode(message)?;
    let found: RangeResponse = agent.call(Method::Range, &first_in(&prefix_of(&name))).await?;
    let kv = found.kvs.into_iter().next().ok_or_else(|| failed("election: no leader"))?;
    Ok(Encoded::new(&LeaderResponse { header: found.header, kv: Some(kv) }))
}

/// `Observe`: each new leader, and each of its proclamations.
pub(super) fn observe<N: ApiNode>(
    agent: QueueAgent<N>,
    needs_leader: bool,
    message: &Bytes,
    reply: Box<dyn Reply>,
) {
    let node = Rc::clone(&agent.node);
    let LeaderRequest { name } = match decode(message) {
        Ok(request) => request,
        Err(status) => return reply.fail(status),
    };
    let stream = RefCell::new(reply.stream());
    node.spawn_with(|node| async move {
        let gone = after(poll_fn(|context| stream.borrow_mut().poll_cancelled(context)), None);
        let leaderless = reason_to_end(&*node, needs_leader);
        let reporting = async {
            // As in etcd, a failed inner read or watch ends the `Observe` stream with OK, without the reason.
            let Err(end) = report_leaders(&agent, &prefix_of(&name), &stream).await;
            end.and(Some(Status::OK))
        };
        let end = or(or(gone, leaderless), until_stopped(node.drained(), reporting)).await;
        if let Some(status) = end {
            stream.into_inner().finish(status);
        }
    });
}

/// Sends the successive leaders of the election whose keys have `prefix`, and their proclamations. The error is that of an inner
/// call, or `None` if the client has gone.
async fn report_leaders<N: ApiNode>(
    agent: &QueueAgent<N>,
    prefix: &Bytes,
    stream: &RefCell<Box<dyn ReplyStream>>,
) -> Result<Infallible, Option<Status>> {
    let send = async |leader: LeaderResponse| {
        let ready = poll_fn(|context| stream.borrow_mut().poll_ready(context)).await;
        ready.map_err(|Cancelled| None)?;
        stream.borrow_mut().send(Encoded::new(&leader));
        Ok::<(), Option<Status>>(())
    };
    loop {
        let Some(leader) = next_leader(agent, prefix).await? else { continue };
        let mut watching = agent.watch(WatchCreateRequest {
            key: leader.kv.as_ref().map(|kv| kv.key.clone()).unwrap_or_default(),
            start_revision: leader.header.map_or(0, |header| header.revision) + 1,
            ..WatchCreateRequest::default()
        });
        send(leader).await?;
        'tenure: while let Some(response) = watching.next().await? {
            for event in response.events {
                if event.r#type() == EventType::Delete {
                    break 'tenure;
                }
                send(LeaderResponse { header: response.header, kv: event.kv }).await?;
            }
        }
    }
}

/// The election's current leader, or else its next candidate. `None` if a compaction has ended the wait for a candidate.
async fn next_leader<N: ApiNode>(
    agent: &QueueAgent<N>,
    prefix: &Bytes,
) -> Result<Option<LeaderResponse>, Status> {
    let found: RangeResponse = agent.call(Method::Range, &first_in(prefix)).await?;
    if let Some(kv) = found.kvs.into_iter().next() {
        return Ok(Some(LeaderResponse { header: found.header, kv: Some(kv) }));
    }
    let mut watching = agent.watch(WatchCreateRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        start_revision: found.header.map_or(0, |header| header.revision) + 1,
        filters: vec![FilterType::Nodelete.into()],
        ..WatchCreateRequest::default()
    });
    while let Some(response) = watching.next().await? {
        if let Some(kv) = response.events.into_iter().find_map(|event| event.kv) {
            let header =
                response.header.map(|it| ResponseHeader { revision: kv.mod_revision, ..it });
            return Ok(Some(LeaderResponse { header, kv: Some(kv) }));
        }
    }
    Ok(None)
}
