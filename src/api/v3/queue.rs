//! Queues of keys, in which clients wait for locks and elections, as with etcd's `concurrency`
//! package.
//!
//! Each client has one key below the queue's name, with its lease as the last part. The client
//! whose key was created first has the lock, or is elected. The others wait until the key before
//! theirs is deleted.
//!
//! A call that fails or is cancelled removes its key, and its lease if that was granted for the
//! call. etcd does not remove that lease, and while authentication is enabled not even the key.

use bytes::Bytes;
use urd_base::ids::{LeaseId, Revision};
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::response_op::Response;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use urd_proto::keys::prefix_end;
use urd_proto::mvccpb::KeyValue;
use urd_rpc::method::Method;
use urd_rpc::reply::Reply;
use urd_rpc::status::{CANCELLED, Status};

use super::agent::QueueAgent;
use crate::node::ApiNode;

/// TTL in seconds of the lease that is granted for a lock or election request without one. That
/// lease is not renewed.
const LEASE_TTL: i64 = 60;

#[derive(Clone, Copy, Debug)]
pub(super) struct QueueLease {
    pub(super) id: LeaseId,
    /// Granted by the server, because the request named no lease.
    is_new: bool,
}

impl QueueLease {
    /// Grants a new lease if `id` is 0.
    pub(super) async fn use_or_grant<N: ApiNode>(
        agent: &QueueAgent<N>,
        id: LeaseId,
    ) -> Result<Self, Status> {
        if id != LeaseId(0) {
            return Ok(Self { id, is_new: false });
        }
        let request = LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
        let granted: LeaseGrantResponse = agent.call(Method::LeaseGrant, &request).await?;
        Ok(Self { id: LeaseId(granted.id), is_new: true })
    }

    /// Revoking the lease also removes its keys.
    pub(super) async fn revoke_if_new<N: ApiNode>(self, agent: &QueueAgent<N>) {
        if self.is_new {
            agent.remove_leftover(Method::LeaseRevoke, &LeaseRevokeRequest { id: self.id.0 }).await;
        }
    }
}

/// The key with which a caller queues for a lock or an election.
#[derive(Debug)]
pub(super) struct QueueKey {
    prefix: Bytes,
    pub(super) key: Bytes,
    pub(super) lease: QueueLease,
    /// The position in the queue.
    pub(super) create_revision: Revision,
    /// The header of the transaction that created or found the key. `Campaign` responds with it.
    pub(super) entry_header: Option<ResponseHeader>,
    /// The header of the last response that showed the key to exist. `Lock` responds with it.
    pub(super) latest_header: Option<ResponseHeader>,
    /// `None` if this call has created the key.
    pub(super) previous_value: Option<Bytes>,
    was_first_on_joining: bool,
}

impl QueueKey {
    /// Queues the caller for the lock or election `name`. All calls with the same lease share one
    /// key.
    pub(super) async fn create<N: ApiNode>(
        agent: &QueueAgent<N>,
        name: &[u8],
        lease: LeaseId,
        value: Bytes,
    ) -> Result<Self, Status> {
        let lease = QueueLease::use_or_grant(agent, lease).await?;
        let queue_key = Self::enter(agent, name, lease, value).await;
        if queue_key.is_err() {
            lease.revoke_if_new(agent).await;
        }
        queue_key
    }

    /// Returns `None` if the key was deleted during the wait.
    pub(super) async fn wait_until_first<N: ApiNode>(
        mut self,
        agent: &QueueAgent<N>,
        reply: &dyn Reply,
    ) -> Result<Option<Self>, Status> {
        if !self.was_first_on_joining {
            match agent.unless_cancelled_or_stopped(reply, self.wait_for_predecessors(agent)).await
            {
                Ok(Some(header)) => self.latest_header = Some(header),
                deleted_or_failed => {
                    self.leave(agent).await;
                    return deleted_or_failed.map(|_| None);
                }
            }
        }
        if !reply.cancelled() {
            return Ok(Some(self));
        }
        // The call was cancelled: remove its key, unless that existed before the call
        // (`previous_value`) and was first already.
        if !self.was_first_on_joining || self.previous_value.is_none() {
            self.leave(agent).await;
        }
        Err(CANCELLED)
    }

    /// Creates the caller's key, or finds the key that `lease` already has in the queue.
    async fn enter<N: ApiNode>(
        agent: &QueueAgent<N>,
        name: &[u8],
        lease: QueueLease,
        value: Bytes,
    ) -> Result<Self, Status> {
        let prefix = prefix_of(name);
        let key: Bytes = [&prefix[..], format!("{:x}", lease.id.0).as_bytes()].concat().into();
        let put =
            PutRequest { key: key.clone(), value, lease: lease.id.0, ..PutRequest::default() };
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let read_oldest = || operation(Request::RequestRange(oldest_key_request(&prefix)));
        let request = TxnRequest {
            compare: vec![is_created_at(&key, Revision(0))],
            success: vec![operation(Request::RequestPut(put)), read_oldest()],
            failure: vec![operation(Request::RequestRange(get)), read_oldest()],
        };
        let txn_response: TxnResponse = agent.call(Method::Txn, &request).await?;
        let mut range_results =
            txn_response.responses.into_iter().map(|response| match response.response {
                Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
                _ => None,
            });
        // Both branches have two operations: the put or the read of the caller's key, then the read
        // of the oldest key.
        let existing_key: Option<KeyValue> = range_results.next().flatten();
        let oldest_key = range_results.next().flatten();
        let new_revision = txn_response.header.as_ref().map_or(0, |header| header.revision);
        let create_revision = Revision(
            existing_key.as_ref().map_or(new_revision, |existing_key| existing_key.create_revision),
        );
        Ok(Self {
            prefix,
            key,
            lease,
            create_revision,
            entry_header: txn_response.header,
            latest_header: txn_response.header,
            previous_value: existing_key.map(|existing_key| existing_key.value),
            was_first_on_joining: oldest_key
                .is_none_or(|oldest_key| oldest_key.create_revision == create_revision.0),
        })
    }

    /// Waits until no older key is left, by watching the next older one. Returns the header of a
    /// later read that found our key, or `None` if it was deleted.
    async fn wait_for_predecessors<N: ApiNode>(
        &self,
        agent: &QueueAgent<N>,
    ) -> Result<Option<ResponseHeader>, Status> {
        let get_predecessor = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: self.create_revision.0 - 1,
            keys_only: true,
            ..oldest_key_request(&self.prefix)
        };
        loop {
            let response: RangeResponse = agent.call(Method::Range, &get_predecessor).await?;
            let Some(predecessor) = response.kvs.into_iter().next() else { break };
            let revision = Revision(response.header.map_or(0, |header| header.revision));
            wait_for_deletion(agent, predecessor.key, revision.next()).await?;
        }
        let get_own_key = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        let response: RangeResponse = agent.call(Method::Range, &get_own_key).await?;
        let still_exists =
            response.kvs.first().is_some_and(|kv| kv.create_revision == self.create_revision.0);
        if still_exists { Ok(response.header) } else { Ok(None) }
    }

    pub(super) async fn leave<N: ApiNode>(&self, agent: &QueueAgent<N>) {
        if self.lease.is_new {
            self.lease.revoke_if_new(agent).await;
        } else {
            agent
                .remove_leftover(
                    Method::Txn,
                    &delete_if_created_at(&self.key, self.create_revision),
                )
                .await;
        }
    }
}

/// Watches `key` until it is deleted at revision `from` or later, or until a compaction ends the
/// watch.
async fn wait_for_deletion<N: ApiNode>(
    agent: &QueueAgent<N>,
    key: Bytes,
    from: Revision,
) -> Result<(), Status> {
    let mut key_watch = agent.watch(WatchCreateRequest {
        key,
        start_revision: from.0,
        filters: vec![FilterType::Noput.into()],
        ..WatchCreateRequest::default()
    });
    while let Some(response) = key_watch.next().await? {
        if !response.events.is_empty() {
            break;
        }
    }
    // A watch that a compaction has ended is no error: the caller then checks again whether the
    // watched key still exists.
    Ok(())
}

pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// A request for the oldest key under `prefix`, which belongs to the lock's holder or the
/// election's leader.
pub(super) fn oldest_key_request(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

pub(super) fn delete_if_created_at(key: &Bytes, revision: Revision) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    TxnRequest {
        compare: vec![is_created_at(key, revision)],
        success: vec![operation(Request::RequestDeleteRange(delete))],
        failure: Vec::new(),
    }
}

/// A compare that holds if a key was created at `revision`, or with revision 0 if the key does not
/// exist.
pub(super) fn is_created_at(key: &Bytes, revision: Revision) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision.0)),
    }
}

pub(super) fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
