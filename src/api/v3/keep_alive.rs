//! `LeaseKeepAlive`.
//!
//! A stream takes keep-alives while earlier ones wait for the leader, up to
//! [`limits::KEEP_ALIVES_PER_STREAM`]. The responses have the order of the requests. If a client
//! does not read them, its requests are not read either. If memory is short, a stream takes only a
//! few keep-alives at a time.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures_lite::future::or;
use prost::Message as _;
use tokio::sync::oneshot;
use urd_base::error::{Rejected, Unavailable};
use urd_base::ids::LeaseId;
use urd_base::limits;
use urd_member::lease_request::LeaseResponse;
use urd_memory::{Grant, Kind};
use urd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use urd_rpc::call::Credentials;
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::{Reply, ReplyStream};
use urd_rpc::status::Status;
use urd_store::View;

use super::access;
use super::migration::renewal;
use super::requests::decode;
use super::waits::until_unable_to_serve;
use crate::node::{LeaderAccess, fail_if_damaged, until_stopped};
use crate::required_auth;

/// Keep-alives that a stream handles before other tasks run.
const KEEP_ALIVES_PER_PASS: usize = 256;
/// Memory of a [`PendingRenewal`] with its channel.
const PENDING_RENEWAL_BYTES: usize = size_of::<PendingRenewal>() + 96;

/// This many pending renewals are part of the state of their stream.
const ASSURED_RENEWALS: usize = 4;

pub fn keep_alive<N: LeaderAccess>(
    node: &Rc<N>,
    needs_leader: bool,
    credentials: Credentials,
    reply: Box<dyn Reply>,
) {
    let mut keep_alives = KeepAlives {
        node: Rc::clone(node),
        credentials,
        grant: reply.account().grant(Kind::Buffers),
        stream: reply.stream(),
        pending_responses: VecDeque::new(),
        is_input_closed: false,
    };
    node.spawn_with(|node| async move {
        let must_end = until_unable_to_serve(&*node, needs_leader);
        let serving = or(must_end, poll_fn(|context| keep_alives.poll_serve(context)));
        let end = until_stopped(node.until_draining(), serving).await;
        if let Some(status) = end {
            keep_alives.stream.finish(status);
        }
    });
}

/// A keep-alive whose response is not sent yet.
struct PendingRenewal {
    /// The response, still without its TTL.
    response: LeaseKeepAliveResponse,
    /// The channel that will bring the TTL, or the error that ends the stream.
    pending_ttl: Result<oneshot::Receiver<LeaseResponse>, Status>,
}

struct KeepAlives<N> {
    node: Rc<N>,
    credentials: Credentials,
    stream: Box<dyn ReplyStream>,
    /// In the order of the requests.
    pending_responses: VecDeque<PendingRenewal>,
    /// For those beyond [`ASSURED_RENEWALS`].
    grant: Grant,
    /// The client has closed its sending side.
    is_input_closed: bool,
}

impl<N: LeaderAccess> KeepAlives<N> {
    /// Answers a batch of keep-alives. Ready when the stream ends: with its status, or with `None`
    /// if the client has gone.
    fn poll_serve(&mut self, context: &mut Context<'_>) -> Poll<Option<Status>> {
        for _ in 0..KEEP_ALIVES_PER_PASS {
            if let Err(status) = self.read_requests(context) {
                return Poll::Ready(Some(status));
            }
            let Some(PendingRenewal { response, pending_ttl }) = self.pending_responses.front_mut()
            else {
                return if self.is_input_closed {
                    Poll::Ready(Some(Status::OK))
                } else {
                    Poll::Pending
                };
            };
            // Wait until the stream can send before polling for the renewed TTL: the poll consumes
            // it, so it must be sent now.
            if ready!(self.stream.poll_ready(context)).is_err() {
                return Poll::Ready(None);
            }
            let pending_ttl = match pending_ttl {
                Ok(pending_ttl) => pending_ttl,
                Err(status) => return Poll::Ready(Some(status.clone())),
            };
            match ready!(Pin::new(pending_ttl).poll(context)).unwrap_or(Err(Unavailable::Stopped)) {
                // As in etcd, a lease that does not exist gets TTL 0.
                Ok(ttl) => response.ttl = ttl.unwrap_or(0),
                Err(unavailable) => return Poll::Ready(Some(unavailable.into())),
            }
            self.stream.send(Encoded::new(response));
            self.pending_responses.pop_front();
            self.cover_pending();
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads keep-alive requests until the stream's queue is full. An error ends the stream.
    fn read_requests(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        while !self.is_input_closed
            && self.has_room()
            && let Poll::Ready(request) = self.stream.poll_request(context)
        {
            match request {
                Some(message) => {
                    let message = message?;
                    self.renew(
                        LeaseId(decode::<LeaseKeepAliveRequest>(&message)?.id),
                        message.len(),
                    );
                }
                None => self.is_input_closed = true,
            }
        }
        Ok(())
    }

    /// Starts to renew a lease, and queues the response, whose TTL is filled in later. A denied
    /// renewal ends the stream, after the responses before it.
    fn renew(&mut self, id: LeaseId, request_bytes: usize) {
        let published = self.node.published();
        let permitted = self.check_permission(&published.view, id);
        let pending_ttl = permitted.map(|()| renewal::renew(&self.node, id));
        // As in etcd, the response's header has the revision from before the lease is renewed.
        let header = self.node.header(&published);
        let response = LeaseKeepAliveResponse { header: Some(header), id: id.0, ttl: 0 };
        let node = &*self.node;
        if let Some(mut sample) =
            node.state().sampler.sample(&self.credentials.client, request_bytes)
        {
            let auth = published.view.auth();
            let caller =
                auth.is_enabled().then(|| access::identify(node, auth, &self.credentials).ok()?);
            sample.user = caller.flatten().map(|it| it.user);
            sample.count(response.encoded_len(), pending_ttl.is_err());
        }
        self.pending_responses.push_back(PendingRenewal { response, pending_ttl });
        self.cover_pending();
    }

    fn has_room(&self) -> bool {
        let pending = self.pending_responses.len();
        pending < ASSURED_RENEWALS
            || pending < limits::KEEP_ALIVES_PER_STREAM
                && self.grant.account().spare() >= PENDING_RENEWAL_BYTES
    }

    fn cover_pending(&mut self) {
        // Free the space of a burst.
        if self.pending_responses.is_empty() {
            self.pending_responses.shrink_to(4);
        }
        let granted = self.pending_responses.len().saturating_sub(ASSURED_RENEWALS);
        self.grant.cover(granted * PENDING_RENEWAL_BYTES);
    }

    /// Checks that the user may renew a lease. As in etcd, that needs write permission for all keys
    /// of the lease.
    fn check_permission(&self, view: &View, id: LeaseId) -> Result<(), Status> {
        let auth = view.auth();
        if !auth.is_enabled() {
            if self.node.state().limits.requires_auth {
                return Err(required_auth::unmet_error());
            }
            return Ok(());
        }
        let node = &*self.node;
        let credentials = &self.credentials;
        let caller = access::identify(node, auth, credentials);
        let permitted = match &caller {
            Ok(Some(caller)) => fail_if_damaged(node, view.permit_lease_renewal(Some(caller), id))?,
            Ok(None) => Err(Rejected::UserNameEmpty),
            Err(rejected) => Err(*rejected),
        };
        permitted.map_err(|rejected| {
            let caller = caller.ok().flatten();
            access::log_stream_refusal(
                node,
                Method::LeaseKeepAlive,
                credentials,
                caller.as_ref(),
                rejected,
            )
        })
    }
}
