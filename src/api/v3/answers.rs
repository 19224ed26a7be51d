//! Sends the outcome of a command, and delays a response while its connection is congested.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use urd_base::ids::Revision;
use urd_member::published::Published;
use urd_memory::{Grant, Kind};
use urd_proto::etcdserverpb::ResponseHeader;
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::{Reply, Respond, unless_cancelled};
use urd_rpc::status::{CANCELLED, Status};
use urd_store::command::CommandKind;
use urd_store::{CommandOutcome, CommandResponse};

use super::granted;
use crate::node::{LogAccess, StateAccess, Tasks};

/// Sends the outcome of an applied request to its client, with cluster id, member id and term in
/// the response header.
pub fn answer<N: StateAccess>(
    node: &N,
    published: &Published,
    reply: Box<dyn Respond>,
    outcome: CommandOutcome,
) {
    let complete_header = |header: &mut Option<ResponseHeader>| {
        let revision = Revision(header.map_or(0, |header| header.revision));
        *header = Some(node.header_at(published, revision));
    };
    macro_rules! filled {
        ($response:ident) => {{
            complete_header(&mut $response.header);
            Encoded::new(&$response)
        }};
    }
    let encoded = match outcome {
        Ok(CommandResponse::Put(mut response)) => filled!(response),
        Ok(CommandResponse::DeleteRange(mut response)) => filled!(response),
        Ok(CommandResponse::Txn(mut response)) => filled!(response),
        Ok(CommandResponse::Compaction(mut response)) => filled!(response),
        Ok(CommandResponse::LeaseGrant(mut response)) => filled!(response),
        Ok(CommandResponse::LeaseRevoke(mut response)) => filled!(response),
        Ok(CommandResponse::Alarm(mut response)) => filled!(response),
        Ok(CommandResponse::MemberAdd(mut response)) => filled!(response),
        Ok(CommandResponse::MemberRemove(mut response)) => filled!(response),
        Ok(CommandResponse::MemberPromote(mut response)) => filled!(response),
        Ok(CommandResponse::MemberUpdate(mut response)) => filled!(response),
        Ok(CommandResponse::Auth(mut response)) => filled!(response),
        Ok(CommandResponse::Downgrade(mut response)) => filled!(response),
        // The member has proposed these entries itself, and needs only an empty response.
        Ok(
            CommandResponse::MemberPublish
            | CommandResponse::Migration
            | CommandResponse::LeaseExpiry
            | CommandResponse::ClusterVersion,
        ) => Encoded::with_capacity(0),
        Ok(
            CommandResponse::LeaseCheckpoints
            | CommandResponse::V2(_)
            | CommandResponse::V2Expiry(_),
        ) => {
            unreachable!("invariant: no client of v3 can ask for it")
        }
        Ok(CommandResponse::Draft(_)) => unreachable!("invariant: `answer_write` completes drafts"),
        Err(rejected) => return reply.fail(rejected.into()),
    };
    reply.unary(encoded);
}

/// Runs `serve` in a new task, and sends its response. The task goes on if the client cancels the
/// call.
pub fn respond_in_task<N: Tasks>(
    node: &Rc<N>,
    reply: Box<dyn Reply>,
    serve: impl AsyncFnOnce(&Rc<N>, &dyn Reply) -> Result<Encoded, Status> + 'static,
) {
    node.spawn_with(|node| async move {
        let response = serve(&node, &*reply).await;
        reply.respond(response);
    });
}

/// How a call is completed after its checks.
pub(super) enum CallPlan {
    Respond(Encoded),
    RespondWithGrant(Encoded, Grant),
    /// The encoded request goes through the log, and the client gets its outcome.
    Propose(CommandKind, Bytes),
}

/// Runs `plan` in a new task, and then responds or proposes as it has decided.
pub(super) fn plan_in_task<N: LogAccess>(
    node: &Rc<N>,
    reply: Box<dyn Reply>,
    plan: impl AsyncFnOnce(&Rc<N>, &dyn Reply) -> Result<CallPlan, Status> + 'static,
) {
    node.spawn_with(|node| async move {
        match plan(&node, &*reply).await {
            Ok(CallPlan::Respond(response)) => reply.unary(response),
            Ok(CallPlan::RespondWithGrant(response, grant)) => {
                granted::respond(&*node, reply, response, grant).await;
            }
            Ok(CallPlan::Propose(kind, request)) => node.propose(kind, &request, reply),
            Err(status) => reply.fail(status),
        }
    });
}

/// First and longest polling interval of a read that waits for its client to take earlier
/// responses.
const CONGESTED_PAUSE_MIN: Duration = Duration::from_millis(1);
const CONGESTED_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Calls `answer` once the client's connection is no longer congested with unread responses.
#[cold]
pub(super) fn answer_later<N: Tasks>(
    node: &Rc<N>,
    reply: Box<dyn Reply>,
    answer: impl FnOnce(&Rc<N>, Box<dyn Reply>) + 'static,
) {
    node.spawn_with(|node| async move {
        match until_uncongested(&*node, &*reply).await {
            Ok(()) => answer(&node, reply),
            Err(status) => reply.fail(status),
        }
    });
}

/// Responds with what `encode` makes. If there is no room for that, waits for memory and encodes it again.
pub(super) async fn encode_when_it_fits(
    node: &impl Tasks,
    reply: &dyn Reply,
    encode: impl Fn() -> Result<Encoded, Status>,
) -> Result<CallPlan, Status> {
    until_uncongested(node, reply).await?;
    let bytes = match encode()? {
        message if reply.takes_whole(message.payload_len()) => {
            return Ok(CallPlan::Respond(message));
        }
        message => message.payload_len(),
    };
    let mut grant = reply.account().grant(Kind::Work);
    // A larger response than a call can get is served all the same.
    let bytes = bytes.min(grant.account().pool().grant_bytes_max(Kind::Work) / 2);
    unless_cancelled(reply, async { Ok(grant.resize(bytes).await.ok()) }).await?;
    Ok(CallPlan::RespondWithGrant(encode()?, grant))
}

/// Waits while the client's connection is congested with unread responses. Fails if the client has
/// gone.
pub(super) async fn until_uncongested<N: Tasks>(node: &N, reply: &dyn Reply) -> Result<(), Status> {
    let mut pause = CONGESTED_PAUSE_MIN;
    while reply.congested() {
        if reply.cancelled() {
            return Err(CANCELLED);
        }
        node.sleep(pause).await;
        pause = CONGESTED_PAUSE_MAX.min(2 * pause);
    }
    Ok(())
}
