//! The calls that the lock and election services make to other services. etcd uses a client inside
//! the server for them.
//!
//! These calls have the credentials of the lock's client, and the same checks as a client's calls,
//! also during a migration.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{or, poll_once};
use prost::Message;
use urd_base::error::{Rejected, Unavailable};
use urd_base::race::after;
use urd_memory::{Grant, Kind};
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use urd_rpc::call::{Call, Credentials};
use urd_rpc::method::Method;
use urd_rpc::reply::{Proven, Reply, unless_cancelled};
use urd_rpc::status::{CANCELLED, Code, Status};
use urd_store::auth::Caller;

use super::access;
use super::pipe::{self, Pace, ResponseReader};
use super::requests::decode;
use crate::fair_queue::{LaneGuard, LaneKey};
use crate::node::ApiNode;

/// Pause between two attempts of [`QueueAgent::remove_leftover`].
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Routes<N> {
    /// Starts a call with all checks of a client's call.
    pub(super) authenticating: fn(&Rc<N>, Call),
    /// Skips the credential check, so that cleanup works with an expired token.
    pub(super) already_authenticated: fn(&Rc<N>, Call),
}

pub(super) struct TxnFailure {
    pub(super) status: Status,
    /// The outcome is unknown, as after a timeout.
    pub(super) may_be_applied: bool,
}

/// Calls the KV, Lease and Watch services on behalf of the client of a lock or an election.
pub(super) struct QueueAgent<N> {
    pub(super) node: Rc<N>,
    credentials: Credentials,
    routes: Routes<N>,
    /// Remembered while the token is valid, for [`QueueAgent::remove_leftover`].
    user: RefCell<Option<Caller>>,
}

impl<N: ApiNode> QueueAgent<N> {
    pub(super) fn new(node: &Rc<N>, credentials: Credentials, routes: Routes<N>) -> Self {
        Self { node: Rc::clone(node), credentials, routes, user: RefCell::default() }
    }

    /// Makes a unary call. If the future is dropped, the request may still be applied.
    pub(super) async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        self.call_with_own_code(method, request).await.map_err(with_code_unknown)
    }

    /// Like [`Self::call`], for a caller that must know whether a failed transaction has an effect.
    pub(super) async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, TxnFailure> {
        self.call_with_own_code(Method::Txn, request).await.map_err(|status| {
            let is_refused = matches!(
                status.code,
                Code::InvalidArgument
                    | Code::NotFound
                    | Code::PermissionDenied
                    | Code::ResourceExhausted
                    | Code::Unauthenticated
            );
            TxnFailure { status: with_code_unknown(status), may_be_applied: !is_refused }
        })
    }

    /// A linearizable read of `key`, without its value.
    pub(super) async fn read_revisions(&self, key: &Bytes) -> Result<RangeResponse, Status> {
        let request = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
        self.call(Method::Range, &request).await
    }

    async fn call_with_own_code<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Status> {
        let mut responses = self.start_call(
            self.routes.authenticating,
            method,
            request,
            /* caller */ None,
            Pace::Free,
        );
        let response = responses.next().await?;
        if self.node.is_auth_enabled() && self.user.borrow().is_none() {
            let published = self.node.published();
            let user = access::identify(&*self.node, published.view.auth(), &self.credentials);
            self.user.replace(user.ok().flatten());
        }
        decode(&response)
    }

    pub(super) fn watch(&self, request: WatchCreateRequest, pace: Pace) -> AgentWatch {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        AgentWatch(self.start_call(
            self.routes.authenticating,
            Method::Watch,
            &request,
            /* caller */ None,
            pace,
        ))
    }

    /// Reads values that the caller passes on at once. `ready` waits until its client can take them.
    pub(super) async fn read_for_client(
        &self,
        request: RangeRequest,
        ready: &impl AsyncFn() -> Result<(), Status>,
    ) -> Result<RangeResponse, Status> {
        ready().await?;
        let route = self.routes.authenticating;
        let mut responses = self.start_call(route, Method::Range, &request, None, Pace::Paced);
        let Some(bytes) = responses.next_long_bytes().await else {
            return decode(&responses.next().await.map_err(with_code_unknown)?);
        };
        drop(responses);
        let _grant = Box::pin(self.grant_for_long_message(bytes, ready)).await?;
        // The first read has already waited for the quorum.
        self.call(Method::Range, &RangeRequest { serializable: true, ..request }).await
    }

    /// Like [`Self::read_for_client`], for the next response of a paced watch.
    pub(super) async fn next_for_client(
        &self,
        watch: &mut AgentWatch,
        ready: &impl AsyncFn() -> Result<(), Status>,
    ) -> Result<Option<WatchResponse>, Status> {
        let Some(bytes) = watch.0.next_long_bytes().await else {
            ready().await?;
            return watch.next().await;
        };
        let _grant = Box::pin(self.grant_for_long_message(bytes, ready)).await?;
        watch.0.unblock();
        watch.next().await
    }

    /// The grant to pass on a long message. No call keeps it while it waits for its client.
    async fn grant_for_long_message(
        &self,
        bytes: usize,
        ready: &impl AsyncFn() -> Result<(), Status>,
    ) -> Result<Grant, Status> {
        /// In the pipe, decoded, and encoded again.
        const COPIES: usize = 3;
        let account = &self.credentials.client.account;
        loop {
            ready().await?;
            let bytes = (COPIES * bytes).min(account.pool().grant_bytes_max(Kind::Work) / 2);
            if let Ok(grant) = account.take(Kind::Work, bytes).await
                && let Some(outcome) = poll_once(ready()).await
            {
                return outcome.map(|()| grant);
            }
        }
    }

    /// Removes a key or a lease that a lock or election call has left, even if the client's token
    /// has expired. Retries for as long as the cluster is unavailable, and after changes of users or
    /// roles, so `request` must be harmless at any later time.
    pub(super) async fn remove_leftover<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
    ) -> Option<A> {
        let is_temporary = |status: &Status| {
            status.code == Code::Unavailable
                || *status == Unavailable::TooManyRequests.into()
                || *status == Rejected::AuthOldRevision.into()
        };
        loop {
            // Act as the remembered user at the present auth revision, so that a change of users
            // does not outdate the call.
            let auth_revision = self.node.published().view.auth().revision();
            let user =
                self.user.borrow().clone().map(|user| Caller { revision: auth_revision, ..user });
            let mut responses = self.start_call(
                self.routes.already_authenticated,
                method,
                request,
                user,
                Pace::Free,
            );
            match responses.next().await {
                Err(status) if is_temporary(&status) && !self.node.is_draining() => {
                    self.node.sleep(REMOVAL_PAUSE).await;
                }
                // A key that could not be removed is deleted when its lease expires.
                outcome => return decode(&outcome.ok()?).ok(),
            }
        }
    }

    /// Runs `work`, but ends with an error as soon as the client cancels its call or the member
    /// stops.
    pub(super) async fn unless_cancelled_or_stopped<T>(
        &self,
        reply: &dyn Reply,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let stopped = after(self.node.until_draining(), Err(Unavailable::Stopped.into()));
        unless_cancelled(reply, or(stopped, work)).await
    }

    /// Waits until no other call of this shard is writing `key`. These writes compare the key's mod
    /// revision, so concurrent ones would all retry until each has won once.
    pub(super) async fn turn_to_write(
        &self,
        key: &Bytes,
        reply: &dyn Reply,
    ) -> Result<LaneGuard, Status> {
        let lanes = &self.node.state().queue_key_lanes;
        unless_cancelled(reply, async { Ok(lanes.lock(LaneKey::Key(key.clone())).await) }).await
    }

    /// `caller` is a user that is already authenticated.
    fn start_call(
        &self,
        route: fn(&Rc<N>, Call),
        method: Method,
        request: &impl Message,
        caller: Option<Caller>,
        pace: Pace,
    ) -> ResponseReader {
        let mut message = Bytes::from(request.encode_to_vec());
        let user = caller.map(|caller| Proven { caller, is_tied_to_auth_revision: true });
        // A streaming method reads its request from the stream, not from `Call::message`.
        let streamed = method.streams_requests().then(|| std::mem::take(&mut message));
        let (reply, responses) =
            pipe::new(pace, user, Rc::clone(&self.credentials.client), streamed);
        let credentials = self.credentials.clone();
        let call = Call { method, needs_leader: false, credentials, parent: None, message, reply };
        route(&self.node, call);
        responses
    }
}

/// Call this before each write. A client that has given up may have moved on at another member, so
/// what was read since then can belong to its later calls.
pub(super) fn fail_if_cancelled(reply: &dyn Reply) -> Result<(), Status> {
    if reply.cancelled() { Err(CANCELLED) } else { Ok(()) }
}

/// etcd's lock and election services report the errors of inner calls with this code.
fn with_code_unknown(status: Status) -> Status {
    Status { code: Code::Unknown, ..status }
}

/// The responses of a watch. Dropping this value ends the watch.
pub(super) struct AgentWatch(ResponseReader);

impl AgentWatch {
    /// The watch's next response. `None` if the watch was cancelled because its revision is
    /// compacted.
    pub(super) async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        let response: WatchResponse = decode(&self.0.next().await.map_err(with_code_unknown)?)?;
        match response {
            WatchResponse { canceled: true, compact_revision: 1.., .. } => Ok(None),
            WatchResponse { canceled: true, cancel_reason, .. } => {
                Err(Status::new(Code::Unknown, cancel_reason))
            }
            response => Ok(Some(response)),
        }
    }
}
