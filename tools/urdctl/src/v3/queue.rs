//! A queue of keys with a common prefix, one per session. The oldest key is first. etcd's clients
//! lock and elect in the same way, so they and urdctl can share a lock or an election.

use std::rc::Rc;

use bytes::Bytes;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::mvccpb::event::EventType;

use super::client::Client;
use super::interrupts::Interrupts;
use super::kv::{Span, operation};
use super::methods::{PUT, RANGE, TXN};
use super::resuming_watch::ResumingWatch;
use super::session::Session;
use crate::failure::Failure;

/// A session's key in the queue of a lock or an election.
struct Waiter {
    client: Rc<Client>,
    queue: Span,
    key: Bytes,
    /// The key's create revision, which is its position in the queue.
    revision: i64,
}

/// The key range `NAME/`, which has a key for each session that holds or waits for the lock or
/// election `name`.
pub(super) fn keys_of(name: &[u8]) -> Span {
    Span::of_prefix([name, b"/"].concat().into())
}

/// Queues for the lock or election `name` with a new session of `ttl` seconds, and runs `hold` once
/// the session's key is the oldest. `hold` gets a range response with that key. Leaves the queue in
/// the end, also after an error or an interruption.
pub(crate) async fn run_when_first_in_queue(
    client: Rc<Client>,
    ttl: i64,
    name: &[u8],
    value: Bytes,
    hold: impl AsyncFnOnce(pb::RangeResponse, &mut Session, &mut Interrupts) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut interrupts = Interrupts::new()?;
    let mut session = Session::start(Rc::clone(&client), ttl).await?;
    let waiter = Waiter::enter(client, &session, name, value).await?;
    let result = match interrupts.run_until_signal(waiter.wait()).await {
        None => Err(Failure::error("context canceled")),
        Some(Err(failure)) => Err(failure),
        // The key may still exist, but its lease is no longer renewed.
        Some(Ok(_)) if session.is_lost() => Err(Failure::error("session expired")),
        Some(Ok(own)) => hold(own, &mut session, &mut interrupts).await,
    };
    // Report a lost lease at once. Requests to clean up could hang while another client already
    // holds the lock.
    if result.is_err() && session.is_lost() {
        return result;
    }
    let left = waiter.leave().await;
    session.end().await;
    result.and(left)
}

impl Waiter {
    /// Creates the key `NAME/LEASE` with `value`.
    async fn enter(
        client: Rc<Client>,
        session: &Session,
        name: &[u8],
        value: Bytes,
    ) -> Result<Waiter, Failure> {
        let queue = keys_of(name);
        let key: Bytes =
            [&queue.key[..], format!("{:x}", session.lease).as_bytes()].concat().into();
        let put =
            pb::PutRequest { key: key.clone(), value, lease: session.lease, ..Default::default() };
        let response = client.call(&PUT, &put).await?;
        // The lease is new, so the key is new too: the put's revision is its create revision.
        let revision = response.header.unwrap_or_default().revision;
        Ok(Waiter { client, queue, key, revision })
    }

    /// Waits until the session's key is the oldest of the lock or election. Returns a range
    /// response with that key.
    async fn wait(&self) -> Result<pb::RangeResponse, Failure> {
        loop {
            let in_front = pb::RangeRequest {
                limit: 1,
                sort_order: SortOrder::Descend.into(),
                sort_target: SortTarget::Create.into(),
                max_create_revision: self.revision - 1,
                ..self.queue.range()
            };
            let response = self.client.call(&RANGE, &in_front).await?;
            let Some(other) = response.kvs.first() else { break };
            let revision = response.header.unwrap_or_default().revision;
            let request = pb::WatchCreateRequest {
                key: other.key.clone(),
                start_revision: revision + 1,
                ..Default::default()
            };
            ResumingWatch::new(Rc::clone(&self.client), request)
                .wait_for_event(EventType::Delete)
                .await?;
        }
        let own = pb::RangeRequest { key: self.key.clone(), ..Default::default() };
        let own = self.client.call(&RANGE, &own).await?;
        if own.kvs.is_empty() {
            return Err(Failure::error(
                "session expired while waiting: its lease has expired, and its key was deleted",
            ));
        }
        Ok(own)
    }

    /// Deletes the session's key from the queue, so that the next waiter gets its turn.
    async fn leave(&self) -> Result<(), Failure> {
        let delete = pb::DeleteRangeRequest { key: self.key.clone(), ..Default::default() };
        let request = pb::TxnRequest {
            compare: vec![created_at(&self.key, self.revision)],
            success: vec![operation(Request::RequestDeleteRange(delete))],
            failure: Vec::new(),
        };
        self.client.call(&TXN, &request).await?;
        Ok(())
    }
}

fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}
