//! `v3electionpb.Election`: elections for clients that cannot use a [queue](super::queue) directly.
//! The leader's key has the value that it proclaims.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::error::Rejected;
use urd_base::ids::{LeaseId, Revision};
use urd_base::race::after;
use urd_memory::Account;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, WatchCreateRequest,
    WatchResponse,
};
use urd_proto::keys::prefix_end;
use urd_proto::mvccpb::event::EventType;
use urd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::Share;
use urd_rpc::method::Method;
use urd_rpc::reply::{Reply, ReplyStream, unless_cancelled};
use urd_rpc::status::{Code, Status};
use urd_store::{Checked, RangeScan};

use super::agent::{QueueAgent, fail_if_cancelled};
use super::answers::{respond_in_task, until_uncongested};
use super::held_view::HeldView;
use super::lock::{lock, unlock};
use super::long_message;
use super::pipe::Pace;
use super::queue::{
    QueueKey, QueueLease, is_created_at, is_modified_at, key_read_by, oldest_key_request,
    operation, prefix_of, read_key, release,
};
use super::requests::decode;
use super::waits::until_unable_to_serve;
use crate::node::{ApiNode, Tasks, until_stopped};

/// The errors of a caller without valid credentials or permission.
const DENIALS: [Rejected; 4] = [
    Rejected::PermissionDenied,
    Rejected::UserNameEmpty,
    Rejected::InvalidAuthToken,
    Rejected::AuthOldRevision,
];

/// Serves the methods of locks, and those of elections except [`observe`].
pub(super) fn call<N: ApiNode>(
    agent: QueueAgent<N>,
    method: Method,
    message: Bytes,
    reply: Box<dyn Reply>,
) {
    let node = Rc::clone(&agent.node);
    let agent = Rc::new(agent);
    if method == Method::Leader {
        return node.spawn_with(|_| async move { leader(&agent, message, reply).await });
    }
    respond_in_task(&node, reply, async move |_, reply| match method {
        Method::Lock => lock(&agent, decode(&message)?, reply).await,
        Method::Unlock => unlock(&agent, decode(&message)?, reply).await,
        Method::Campaign => campaign(&agent, decode(&message)?, reply).await,
        Method::Proclaim => proclaim(&agent, decode(&message)?, reply).await,
        _ => resign(&agent, decode(&message)?, reply).await,
    });
}

fn election_error(message: &'static str) -> Status {
    Status::new(Code::Unknown, message)
}

fn not_leader() -> Status {
    election_error("election: not leader")
}

/// `Campaign`. The response comes when the caller is elected.
async fn campaign<N: ApiNode>(
    agent: &Rc<QueueAgent<N>>,
    request: CampaignRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let CampaignRequest { name, lease, value } = request;
    let elected = QueueKey::acquire(agent, reply, &name, LeaseId(lease), Some(value)).await?;
    // Fail if the candidate's key was deleted while it waited. etcd lacks this check, and may elect
    // two leaders.
    let QueueKey { key, lease, create_revision, entry_header, .. } =
        elected.ok_or_else(not_leader)?;
    let leader = LeaderKey { name, key, rev: create_revision.0, lease: lease.id.0 };
    Ok(Encoded::new(&CampaignResponse { header: entry_header, leader: Some(leader) }))
}

fn required_leader_key(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader.ok_or_else(|| election_error("\"leader\" field must be provided"))
}

/// `Proclaim`: changes the value of the leader's key.
async fn proclaim<N: ApiNode>(
    agent: &Rc<QueueAgent<N>>,
    request: ProclaimRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let leader = required_leader_key(request.leader)?;
    let mut lease = QueueLease::use_or_grant(agent, LeaseId(leader.lease)).await?;
    let outcome = replace_value(agent, reply, &leader, &mut lease, request.value).await;
    if outcome.is_err() {
        lease.clean_up(agent, None).await;
    }
    Ok(Encoded::new(&ProclaimResponse { header: outcome? }))
}

/// Fails with "not leader" unless the key has the leader's create revision. The write replaces only
/// a version that was read while the call was under way, so a late one cannot undo a newer value.
async fn replace_value<N: ApiNode>(
    agent: &QueueAgent<N>,
    reply: &dyn Reply,
    leader: &LeaderKey,
    lease: &mut QueueLease,
    value: Bytes,
) -> Result<Option<ResponseHeader>, Status> {
    let key = &leader.key;
    let put = PutRequest { key: key.clone(), value, lease: lease.id.0, ..PutRequest::default() };
    let _turn = agent.turn_to_write(key, reply).await?;
    let mut modified = agent.read_revisions(key).await?.kvs.first().map_or(0, |kv| kv.mod_revision);
    loop {
        fail_if_cancelled(reply)?;
        let request = TxnRequest {
            compare: vec![
                is_created_at(key, Revision(leader.rev)),
                is_modified_at(key, Revision(modified)),
            ],
            success: vec![operation(Request::RequestPut(put.clone()))],
            failure: vec![read_key(key)],
        };
        let response = lease.attach(agent, &request).await?;
        if response.succeeded {
            return Ok(response.header);
        }
        let latest = key_read_by(&response, 0).filter(|kv| kv.create_revision == leader.rev);
        modified = latest.ok_or_else(not_leader)?.mod_revision;
    }
}

/// `Resign`. It is no error if the caller is not elected any more.
async fn resign<N: ApiNode>(
    agent: &QueueAgent<N>,
    request: ResignRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let LeaderKey { key, rev, .. } = required_leader_key(request.leader)?;
    let header = release(agent, reply, &key, Some(Revision(rev))).await?;
    Ok(Encoded::new(&ResignResponse { header }))
}

async fn leader<N: ApiNode>(agent: &QueueAgent<N>, message: Bytes, reply: Box<dyn Reply>) {
    let node = &*agent.node;
    let leader = read_leader(agent, &message, &*reply).await;
    drop(message);
    match leader.map(|it| LeaderMessage::new(node, &reply.account(), it)) {
        Ok(LeaderMessage::Whole(message)) => reply.unary(message),
        Ok(message) => {
            let (share, account) = (reply.scheduler_share(), reply.account());
            let stream = RefCell::new(reply.stream());
            let sent = message.send(node, &stream, &share, &account).await;
            stream.into_inner().finish(sent.err().unwrap_or(Status::OK));
        }
        Err(status) => reply.fail(status),
    }
}

async fn read_leader<N: ApiNode>(
    agent: &QueueAgent<N>,
    message: &Bytes,
    reply: &dyn Reply,
) -> Result<LeaderResponse, Status> {
    let LeaderRequest { name } = decode(message)?;
    let ready = async || until_uncongested(&*agent.node, reply).await;
    let reading = agent.read_for_client(oldest_key_request(&prefix_of(&name)), &ready);
    let oldest = unless_cancelled(reply, reading).await?;
    let kv = oldest.kvs.into_iter().next().ok_or_else(|| election_error("election: no leader"))?;
    Ok(LeaderResponse { header: oldest.header, kv: Some(kv) })
}

/// A `LeaderResponse` that is ready to be sent.
enum LeaderMessage {
    Whole(Encoded),
    /// Its value is long and memory is short, so the value stays in the store.
    InParts(Option<ResponseHeader>, Box<RangeScan>),
}

impl LeaderMessage {
    fn new(node: &impl Tasks, account: &Account, leader: LeaderResponse) -> Self {
        let whole = Encoded::new(&leader);
        let Some(kv) = leader.kv.filter(|_| long_message::must_split(account, &whole, 0)) else {
            return Self::Whole(whole);
        };
        let view = node.published().view.clone();
        let revision = kv.mod_revision.max(view.compacted().0);
        let key = Bytes::copy_from_slice(&kv.key);
        let request = RangeRequest { key, revision, ..RangeRequest::default() };
        let Ok(Ok(scan)) = RangeScan::new(view, &request) else { return Self::Whole(whole) };
        // A compaction may have removed the value since it was read.
        match Self::encode(leader.header, &scan) {
            Ok(stored) if stored.payload() == whole.payload() => {
                Self::InParts(leader.header, Box::new(scan))
            }
            _ => Self::Whole(whole),
        }
    }

    /// `LeaderResponse.kv` has the field number of `RangeResponse.kvs`, which a scan encodes.
    fn encode(header: Option<ResponseHeader>, scan: &RangeScan) -> Checked<Encoded> {
        let mut message = Encoded::new(&LeaderResponse { header, kv: None });
        scan.clone().step(usize::MAX, message.buffer())?;
        Ok(message)
    }

    async fn send(
        self,
        node: &impl Tasks,
        stream: &RefCell<Box<dyn ReplyStream>>,
        share: &Share,
        account: &Account,
    ) -> Result<(), Status> {
        match self {
            Self::Whole(message) => {
                stream.borrow_mut().send(message);
                Ok(())
            }
            Self::InParts(header, scan) => {
                let encode = move |scan: &RangeScan| Self::encode(header, scan);
                let view = &mut HeldView::new(node, account);
                let sending = long_message::send_in_parts(node, stream, share, view, *scan, encode);
                Box::pin(sending).await.map(drop)
            }
        }
    }
}

/// `Observe`: streams each new leader of an election, and its proclamations. `needs_leader` refers
/// to the raft leader.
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
    let (share, account) = (reply.scheduler_share(), reply.account());
    let stream = RefCell::new(reply.stream());
    node.spawn_with(|node| async move {
        // The first future to finish gives the final status, or `None` if the client has gone.
        let client_gone =
            after(poll_fn(|context| stream.borrow_mut().poll_cancelled(context)), None);
        let must_end = until_unable_to_serve(&*node, needs_leader);
        let reporting = async {
            let Err(final_status) =
                report_leaders(&agent, &prefix_of(&name), &stream, &share, &account).await;
            Some(final_status)
        };
        let final_status =
            or(or(client_gone, must_end), until_stopped(node.until_draining(), reporting)).await;
        if let Some(status) = final_status {
            stream.into_inner().finish(status);
        }
    });
}

/// The error is the stream's final status. etcd ends with OK
/// whenever an inner call fails, which looks like an election without news. Only a caller that may
/// not read the election at all gets that answer here.
async fn report_leaders<N: ApiNode>(
    agent: &QueueAgent<N>,
    prefix: &Bytes,
    stream: &RefCell<Box<dyn ReplyStream>>,
    share: &Share,
    account: &Account,
) -> Result<Infallible, Status> {
    let ready = async || Ok(poll_fn(|context| stream.borrow_mut().poll_ready(context)).await?);
    let node = &*agent.node;
    let read_oldest = async || agent.read_for_client(oldest_key_request(prefix), &ready).await;
    let mut first_read = Some(read_oldest().await.map_err(|status| {
        let is_denied =
            Rejected::from_text(&status.message).is_some_and(|it| DENIALS.contains(&it));
        if is_denied { Status::OK } else { status }
    })?);
    loop {
        let oldest = match first_read.take() {
            Some(oldest) => oldest,
            None => read_oldest().await?,
        };
        let Some(leader) = next_leader(agent, prefix, oldest, &ready).await? else { continue };
        let request = WatchCreateRequest {
            key: leader.kv.as_ref().map(|kv| kv.key.clone()).unwrap_or_default(),
            start_revision: leader.header.map_or(0, |header| header.revision) + 1,
            ..WatchCreateRequest::default()
        };
        let mut leader_watch = agent.watch(request, Pace::Paced);
        LeaderMessage::new(node, account, leader).send(node, stream, share, account).await?;
        while let Some(WatchResponse { header, events, .. }) =
            agent.next_for_client(&mut leader_watch, &ready).await?
        {
            let event_count = events.len();
            // The events share one buffer, which must be freed before the client is waited for.
            let proclamations: Vec<_> = (events.into_iter())
                .take_while(|event| event.r#type() != EventType::Delete)
                .map(|event| {
                    LeaderMessage::new(node, account, LeaderResponse { header, kv: event.kv })
                })
                .collect();
            let has_left = proclamations.len() < event_count;
            for proclamation in proclamations {
                proclamation.send(node, stream, share, account).await?;
            }
            if has_left {
                break;
            }
        }
    }
}

/// The election's current leader, or else its next candidate. `None` if a compaction has ended the
/// wait for a candidate.
async fn next_leader<N: ApiNode>(
    agent: &QueueAgent<N>,
    prefix: &Bytes,
    oldest: RangeResponse,
    ready: &impl AsyncFn() -> Result<(), Status>,
) -> Result<Option<LeaderResponse>, Status> {
    if let Some(kv) = oldest.kvs.into_iter().next() {
        return Ok(Some(LeaderResponse { header: oldest.header, kv: Some(kv) }));
    }
    let request = WatchCreateRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        start_revision: oldest.header.map_or(0, |header| header.revision) + 1,
        filters: vec![FilterType::Nodelete.into()],
        ..WatchCreateRequest::default()
    };
    let mut candidate_watch = agent.watch(request, Pace::Paced);
    while let Some(response) = agent.next_for_client(&mut candidate_watch, ready).await? {
        if let Some(kv) = response.events.into_iter().find_map(|event| event.kv) {
            let header = response
                .header
                .map(|header| ResponseHeader { revision: kv.mod_revision, ..header });
            return Ok(Some(LeaderResponse { header, kv: Some(kv) }));
        }
    }
    Ok(None)
}
