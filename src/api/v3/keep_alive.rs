//! `LeaseKeepAlive`.
//!
//! A stream takes keep-alives while earlier ones wait for the leader, up to [`limits::KEEP_ALIVES_PER_STREAM`]. The
//! responses have the order of the requests. If a client does not read them, its requests are not read either.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures_lite::future::or;
use tokio::sync::oneshot;
use urd_base::error::{Rejected, Unavailable};
use urd_base::ids::LeaseId;
use urd_base::limits;
use urd_member::lease_request::LeaseResponse;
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
use super::waits::reason_to_end;
use crate::node::{LeaderAccess, intact, until_stopped};
use crate::required_auth;

/// Keep-alives that a stream handles before other tasks run.
const KEEP_ALIVES_PER_PASS: usize = 256;

/// Serves a `LeaseKeepAlive` stream in a new task. With `needs_leader`, the stream ends when the leader is lost.
pub fn keep_alive<N: LeaderAccess>(
    node: &Rc<N>,
    needs_leader: bool,
    credentials: Credentials,
    reply: Box<dyn Reply>,
) {
    let mut stream = KeepAlives {
        node: Rc::clone(node),
        credentials,
        stream: reply.stream(),
        waiting: VecDeque::new(),
        has_ended: false,
    };
    node.spawn_with(|node| async move {
        let leaderless = reason_to_end(&*node, needs_leader);
        let passes = or(leaderless, poll_fn(|context| stream.pass(context)));
        let end = until_stopped(node.drained(), passes).await;
        if let Some(status) = end {
            stream.stream.finish(status);
        }
    });
}

struct KeepAlives<N> {
    node: Rc<N>,
    credentials: Credentials,
    stream: Box<dyn ReplyStream>,
    /// Responses in request order, each with the channel that will bring its TTL, or with an error that ends the stream.
    waiting: VecDeque<(LeaseKeepAliveResponse, Result<oneshot::Receiver<LeaseResponse>, Status>)>,
    /// The client has closed its sending side.
    has_ended: bool,
}

impl<N: LeaderAccess> KeepAlives<N> {
    /// Answers a batch of keep-alives. Ready when the stream ends: with its status, or with `None` if the client has gone.
    fn pass(&mut self, context: &mut Context<'_>) -> Poll<Option<Status>> {
        for _ in 0..KEEP_ALIVES_PER_PASS {
            if let Some(status) = self.read(context) {
                return Poll::Ready(Some(status));
            }
            let Some((response, answer)) = self.waiting.front_mut() else {
                return if self.has_ended { Poll::Ready(Some(Status::OK)) } else { Poll::Pending };
            };
            // Wait until the stream can send before polling for the renewed TTL: the poll consumes it, so it must be sent now.
            if ready!(self.stream.poll_ready(context)).is_err() {
                return Poll::Ready(None);
            }
            let answer = match answer {
                Ok(answer) => answer,
                Err(status) => return Poll::Ready(Some(status.clone())),
            };
            match ready!(Pin::new(answer).poll(context)).unwrap_or(Err(Unavailable::Stopped)) {
                // As in etcd, a lease that does not exist gets TTL 0.
                Ok(ttl) => response.ttl = ttl.unwrap_or(0),
                Err(unavailable) => return Poll::Ready(Some(unavailable.into())),
            }
            self.stream.send(Encoded::new(response));
            self.waiting.pop_front();
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads keep-alive requests until the stream's queue is full. Returns a status if the stream must end.
    fn read(&mut self, context: &mut Context<'_>) -> Option<Status> {
        while !self.has_ended
            && self.waiting.len() < limits::KEEP_ALIVES_PER_STREAM
            && let Poll::Ready(request) = self.stream.poll_request(context)
        {
            match request.map(|message| decode::<LeaseKeepAliveRequest>(&message?)) {
                Some(Ok(request)) => self.renew(LeaseId(request.id)),
                Some(Err(status)) => return Some(status),
                None => self.has_ended = true,
            }
        }
        None
    }

    /// Starts to renew a lease, and queues the response, whose TTL is filled in later. A denied renewal ends the stream, after
    /// the responses before it.
    fn renew(&mut self, id: LeaseId) {
        let published = self.node.published();
        let permitted = self.permit(&published.view, id);
        let answer = permitted.map(|()| renewal::renew(&self.node, id));
        // As in etcd, the response's header has the revision from before the lease is renewed.
        let header = self.node.header(&published);
        let response = LeaseKeepAliveResponse { header: Some(header), id: id.0, ttl: 0 };
        self.waiting.push_back((response, answer));
    }

    /// Checks that the user may renew a lease. As in etcd, that needs write permission for all keys of the lease.
    fn permit(&self, view: &View, id: LeaseId) -> Result<(), Status> {
        let auth = view.auth();
        if !auth.is_enabled() {
            if self.node.state().limits.requires_auth {
                // With `--initial-root-password-file`, the member serves no client while authentication is disabled.
                return Err(required_auth::closed());
            }
            return Ok(());
        }
        let node = &*self.node;
        let credentials = &self.credentials;
        let caller = access::identify(node, auth, credentials);
        let permitted = match &caller {
            Ok(Some(caller)) => intact(node, view.permit_lease_renewal(Some(caller), id))?,
            Ok(None) => Err(Rejected::UserNameEmpty),
            Err(rejected) => Err(*rejected),
        };
        permitted.map_err(|rejected| {
            let caller = caller.ok().flatten();
            access::refused(node, Method::LeaseKeepAlive, credentials, caller.as_ref(), rejected)
        })
    }
}
