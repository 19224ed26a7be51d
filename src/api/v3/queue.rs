//! Queues of keys, in which clients wait for locks and elections, as with etcd's `concurrency`
//! package.
//!
//! Each client has one key below the queue's name, with its lease as the last part. The client
//! whose key was created first has the lock, or is elected. The others wait until the key before
//! theirs is deleted.
//!
//! # Calls that share a key
//!
//! `Unlock`, `Resign` and a waiting call that fails all delete a key. That deletion can be applied at
//! any later time, for example when its member rejoins the cluster. By then the client may have
//! locked again elsewhere, with the same lease and therefore the same key. Three rules keep the
//! deletion from removing a key that a later call was granted:
//!
//! 1. Every deletion compares a mod revision that its call has seen while it was under way. A
//!    waiting call uses that of its own write, and deletes nothing if the key was first then.
//! 2. A call that finds the key rewrites it at once, which voids the deletions of all earlier calls.
//! 3. A call that has waited rewrites the key before it is granted, if another call has written it
//!    meanwhile and may still delete it. A key that is first stays first, so that cannot recur.
//!
//! So a call that is not repeated writes what it does in etcd. As in etcd, a call keeps its key if it
//! is cancelled without having waited. [`QueueKey::acquire`] makes that rare.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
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
use urd_rpc::status::Status;

use super::agent::{QueueAgent, fail_if_cancelled};
use super::pipe::Pace;
use crate::node::{ApiNode, with_timeout};

/// TTL in seconds of the lease that is granted for a lock or election request without one. That
/// lease is not renewed.
const LEASE_TTL: i64 = 60;
/// How long a failed call waits for its cleanup before it responds. The cleanup goes on after that.
const CLEANUP_WAIT: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug)]
pub(super) struct QueueLease {
    pub(super) id: LeaseId,
    /// Granted by the server, because the request named no lease.
    is_new: bool,
    /// The lease has a key that must stay, or a write of this call may still attach one.
    may_have_key: bool,
}

impl QueueLease {
    /// Grants a new lease if `id` is 0.
    pub(super) async fn use_or_grant<N: ApiNode>(
        agent: &QueueAgent<N>,
        id: LeaseId,
    ) -> Result<Self, Status> {
        if id != LeaseId(0) {
            return Ok(Self { id, is_new: false, may_have_key: false });
        }
        let request = LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
        let granted: LeaseGrantResponse = agent.call(Method::LeaseGrant, &request).await?;
        Ok(Self { id: LeaseId(granted.id), is_new: true, may_have_key: false })
    }

    /// Runs a transaction that attaches a key to this lease if it succeeds.
    pub(super) async fn attach<N: ApiNode>(
        &mut self,
        agent: &QueueAgent<N>,
        request: &TxnRequest,
    ) -> Result<TxnResponse, Status> {
        let outcome = agent.txn(request).await;
        self.may_have_key |= match &outcome {
            Ok(response) => response.succeeded,
            Err(failure) => failure.may_be_applied,
        };
        outcome.map_err(|failure| failure.status)
    }

    /// Cleans up after a failed call. `deletion` removes the call's key, or else reads it.
    ///
    /// A lease that was granted for the call is revoked instead, which also removes the key. A
    /// revocation compares nothing, so the lease is left to expire, as in etcd, if it may have a
    /// key that `deletion` would not remove.
    pub(super) async fn clean_up<N: ApiNode>(
        mut self,
        agent: &Rc<QueueAgent<N>>,
        deletion: Option<TxnRequest>,
    ) {
        let (done, is_done) = oneshot::channel::<()>();
        let cleaner = Rc::clone(agent);
        agent.node.spawn(async move {
            if let Some(mut deletion) = deletion {
                if self.is_new {
                    deletion.success.clear();
                }
                let response: Option<TxnResponse> =
                    cleaner.remove_leftover(Method::Txn, &deletion).await;
                self.may_have_key = response.is_none_or(|it| key_read_by(&it, 0).is_some());
            }
            if self.is_new && !self.may_have_key {
                let revoke = LeaseRevokeRequest { id: self.id.0 };
                cleaner.remove_leftover::<()>(Method::LeaseRevoke, &revoke).await;
            }
            drop(done);
        });
        // A member that stops waits for its calls, but not for other tasks.
        with_timeout(&*agent.node, CLEANUP_WAIT, async { drop(is_done.await) }, || ()).await;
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
    /// The revision of this call's latest write, unless the key was first then. The call may delete
    /// the key while this is its mod revision.
    removable_at: Option<Revision>,
}

impl QueueKey {
    /// Queues the caller for the lock or election `name`, and waits until its key is first. All
    /// calls with the same lease share one key, which gets `value` if there is one. Returns `None`
    /// if the key was deleted during the wait.
    pub(super) async fn acquire<N: ApiNode>(
        agent: &Rc<QueueAgent<N>>,
        reply: &dyn Reply,
        name: &[u8],
        lease: LeaseId,
        value: Option<Bytes>,
    ) -> Result<Option<Self>, Status> {
        let lease = QueueLease::use_or_grant(agent, lease).await?;
        let prefix = prefix_of(name);
        let key: Bytes = [&prefix[..], lease.id.to_string().as_bytes()].concat().into();
        // A member without a quorum would hold the write, and create the key after the client has
        // given up. Like a grant, a read waits for the quorum instead, and leaves nothing behind.
        if !lease.is_new {
            agent.read_revisions(&key).await?;
        }
        let mut this = Self {
            prefix,
            key,
            lease,
            create_revision: Revision(0),
            entry_header: None,
            latest_header: None,
            removable_at: None,
        };
        let outcome = async {
            this.enter(agent, reply, value).await?;
            let is_granted = this.removable_at.is_none() || this.wait(agent, reply).await?;
            fail_if_cancelled(reply).map(|()| is_granted)
        }
        .await;
        if outcome == Ok(true) {
            return Ok(Some(this));
        }
        let deletion = this.removable_at.map(|revision| delete_version(&this.key, revision));
        this.lease.clean_up(agent, deletion).await;
        outcome.map(|_| None)
    }

    /// Creates the key, or takes it over from an earlier call. Afterwards, `removable_at` is set
    /// if and only if the key has to wait.
    async fn enter<N: ApiNode>(
        &mut self,
        agent: &QueueAgent<N>,
        reply: &dyn Reply,
        value: Option<Bytes>,
    ) -> Result<(), Status> {
        let create = self.put(value.clone().unwrap_or_default());
        let request = TxnRequest {
            compare: vec![is_created_at(&self.key, Revision(0))],
            success: vec![operation(Request::RequestPut(create)), self.read_oldest()],
            failure: vec![read_key(&self.key)],
        };
        let _turn = agent.turn_to_write(&self.key, reply).await?;
        loop {
            fail_if_cancelled(reply)?;
            let response = self.lease.attach(agent, &request).await?;
            self.entry_header = response.header;
            self.latest_header = response.header;
            let Some(found) = key_read_by(&response, 0) else {
                self.create_revision = revision_of(response.header);
                self.record_write(&response);
                return Ok(());
            };
            self.create_revision = Revision(found.create_revision);
            // As in etcd, a repeated campaign updates the candidate's value at once, even before it
            // is elected.
            if self.rewrite(agent, reply, found, value.clone()).await? {
                return Ok(());
            }
        }
    }

    /// Waits until the key is first, and no other call can delete it. Returns false if it was
    /// deleted.
    async fn wait<N: ApiNode>(
        &mut self,
        agent: &QueueAgent<N>,
        reply: &dyn Reply,
    ) -> Result<bool, Status> {
        agent.unless_cancelled_or_stopped(reply, self.wait_for_predecessors(agent)).await?;
        loop {
            let response = agent.read_revisions(&self.key).await?;
            self.latest_header = response.header;
            let own =
                response.kvs.first().filter(|kv| kv.create_revision == self.create_revision.0);
            let Some(own) = own else { return Ok(false) };
            if self.removable_at == Some(Revision(own.mod_revision))
                || !self.is_removable(agent, own).await
                || self.rewrite(agent, reply, own, None).await?
            {
                return Ok(true);
            }
        }
    }

    /// Waits until no older key is left, by watching the next older one.
    async fn wait_for_predecessors<N: ApiNode>(&self, agent: &QueueAgent<N>) -> Result<(), Status> {
        let get_predecessor = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: self.create_revision.0 - 1,
            keys_only: true,
            ..oldest_key_request(&self.prefix)
        };
        loop {
            let response: RangeResponse = agent.call(Method::Range, &get_predecessor).await?;
            let Some(predecessor) = response.kvs.into_iter().next() else { return Ok(()) };
            wait_for_deletion(agent, predecessor.key, revision_of(response.header).next()).await?;
        }
    }

    /// Whether the call that wrote `version` of the key may delete it, because the key was not
    /// first then. Also true if that cannot be read, as after a compaction.
    async fn is_removable<N: ApiNode>(&self, agent: &QueueAgent<N>, version: &KeyValue) -> bool {
        let request = RangeRequest {
            revision: version.mod_revision,
            keys_only: true,
            ..oldest_key_request(&self.prefix)
        };
        let oldest: Result<RangeResponse, Status> = agent.call(Method::Range, &request).await;
        !oldest.is_ok_and(|oldest| self.is_first(oldest.kvs.first()))
    }

    /// Writes the key again, with its present value unless there is a `new_value`. Returns false if
    /// `version` is no longer its latest. So if this write is applied after the call has ended, it
    /// neither undoes a later one nor takes the key from a later call.
    async fn rewrite<N: ApiNode>(
        &mut self,
        agent: &QueueAgent<N>,
        reply: &dyn Reply,
        version: &KeyValue,
        new_value: Option<Bytes>,
    ) -> Result<bool, Status> {
        fail_if_cancelled(reply)?;
        let put = match new_value {
            Some(value) => self.put(value),
            None => PutRequest { ignore_value: true, ..self.put(Bytes::new()) },
        };
        let request = TxnRequest {
            compare: vec![is_modified_at(&self.key, Revision(version.mod_revision))],
            success: vec![operation(Request::RequestPut(put)), self.read_oldest()],
            failure: Vec::new(),
        };
        let response = self.lease.attach(agent, &request).await?;
        if response.succeeded {
            self.record_write(&response);
        }
        Ok(response.succeeded)
    }

    /// `response` is that of a put of the key, followed by [`Self::read_oldest`].
    fn record_write(&mut self, response: &TxnResponse) {
        self.latest_header = response.header;
        let has_to_wait = !self.is_first(key_read_by(response, 1));
        self.removable_at = has_to_wait.then_some(revision_of(response.header));
    }

    fn is_first(&self, oldest: Option<&KeyValue>) -> bool {
        oldest.is_none_or(|oldest| oldest.create_revision == self.create_revision.0)
    }

    fn put(&self, value: Bytes) -> PutRequest {
        PutRequest { key: self.key.clone(), value, lease: self.lease.id.0, ..PutRequest::default() }
    }

    fn read_oldest(&self) -> RequestOp {
        let request = RangeRequest { keys_only: true, ..oldest_key_request(&self.prefix) };
        operation(Request::RequestRange(request))
    }
}

/// Deletes `key` for `Unlock` or `Resign`, unless it has another create revision than `created`.
/// Without `created`, that of the first read counts. Returns the header for the response.
pub(super) async fn release<N: ApiNode>(
    agent: &QueueAgent<N>,
    reply: &dyn Reply,
    key: &Bytes,
    created: Option<Revision>,
) -> Result<Option<ResponseHeader>, Status> {
    let _turn = agent.turn_to_write(key, reply).await?;
    let found = agent.read_revisions(key).await?;
    let created = created.or(found.kvs.first().map(|kv| Revision(kv.create_revision)));
    let own_version = |kv: Option<&KeyValue>| {
        let own = kv.filter(|kv| Some(Revision(kv.create_revision)) == created);
        own.map(|kv| Revision(kv.mod_revision))
    };
    // Revision 0 deletes nothing, but the caller's permission to write is still checked.
    let mut modified = own_version(found.kvs.first()).unwrap_or(Revision(0));
    loop {
        fail_if_cancelled(reply)?;
        let response: TxnResponse = agent.call(Method::Txn, &delete_version(key, modified)).await?;
        match own_version(key_read_by(&response, 0)) {
            Some(latest) => modified = latest,
            None => return Ok(response.header),
        }
    }
}

fn revision_of(header: Option<ResponseHeader>) -> Revision {
    Revision(header.map_or(0, |header| header.revision))
}

/// The first key that the `nth` operation of a transaction has read, if that is a range.
pub(super) fn key_read_by(response: &TxnResponse, nth: usize) -> Option<&KeyValue> {
    match &response.responses.get(nth)?.response {
        Some(Response::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    }
}

/// Watches `key` until it is deleted at revision `from` or later, or until a compaction ends the
/// watch.
async fn wait_for_deletion<N: ApiNode>(
    agent: &QueueAgent<N>,
    key: Bytes,
    from: Revision,
) -> Result<(), Status> {
    let request = WatchCreateRequest {
        key,
        start_revision: from.0,
        filters: vec![FilterType::Noput.into()],
        ..WatchCreateRequest::default()
    };
    let mut key_watch = agent.watch(request, Pace::Free);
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

/// Reads `key` without its value.
pub(super) fn read_key(key: &Bytes) -> RequestOp {
    let request = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
    operation(Request::RequestRange(request))
}

/// Deletes `key` if its mod revision is `modified`, and reads it otherwise.
fn delete_version(key: &Bytes, modified: Revision) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    TxnRequest {
        compare: vec![is_modified_at(key, modified)],
        success: vec![operation(Request::RequestDeleteRange(delete))],
        failure: vec![read_key(key)],
    }
}

/// A compare that holds if a key was created at `revision`, or with revision 0 if the key does not
/// exist.
pub(super) fn is_created_at(key: &Bytes, revision: Revision) -> Compare {
    equals(key, CompareTarget::Create, TargetUnion::CreateRevision(revision.0))
}

/// Like [`is_created_at`], for the key's latest write.
pub(super) fn is_modified_at(key: &Bytes, revision: Revision) -> Compare {
    equals(key, CompareTarget::Mod, TargetUnion::ModRevision(revision.0))
}

fn equals(key: &Bytes, target: CompareTarget, value: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(value),
    }
}

pub(super) fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
