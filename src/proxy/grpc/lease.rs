//! `Lease/LeaseKeepAlive`: all clients with the same token share one stream to the cluster. Concurrent requests for the same
//! lease share one renewal. The proxy renews leases only at the request of clients.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;
use urd_api::node::until_stopped;
use urd_api::v3::requests::decode;
use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;
use urd_client::{Metadata, Raw, ResponseReceiver};
use urd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use urd_rpc::{Code, Method, ReplyStream, Status};
use urd_runtime as runtime;

use super::proxy::{Proxy, copied, is_transient};
use super::renewals::{Renewals, Renewed};

/// Most keep-alive requests of one client's stream that wait for a response.
const UNDER_WAY_MAX: usize = 1024;
/// Pause before a broken stream to the cluster is opened again.
const PAUSE: Duration = Duration::from_millis(50);
/// How long keep-alive requests wait for an unavailable cluster before they fail.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) async fn keep_alive(
    proxy: &Rc<Proxy>,
    metadata: Metadata,
    mut stream: Box<dyn ReplyStream>,
) {
    let known = proxy.renewals.borrow().get(&metadata.token).cloned();
    let is_known = known.is_some();
    let renewals = known.unwrap_or_default();
    renewals.streams.set(renewals.streams.get() + 1);
    if !is_known {
        let token = metadata.token;
        proxy.renewals.borrow_mut().insert(token.clone(), Rc::clone(&renewals));
        // Open one keep-alive stream to the cluster for all clients with this auth token. It ends when the last of them leaves.
        runtime::spawn_local(keep_upstream(Rc::clone(proxy), token, Rc::clone(&renewals))).detach();
    }
    let mut client = Client { renewals: &renewals, under_way: VecDeque::new(), has_ended: false };
    let served = poll_fn(|context| client.poll(&mut *stream, context));
    let end = until_stopped(proxy.drained(), served).await;
    renewals.streams.set(renewals.streams.get() - 1);
    renewals.wake();
    if let Some(status) = end {
        stream.finish(status);
    }
}

struct Client<'a> {
    renewals: &'a Renewals,
    under_way: VecDeque<oneshot::Receiver<Renewed>>,
    /// Whether the client has closed its sending side of the keep-alive stream.
    has_ended: bool,
}

impl Client<'_> {
    /// Serves a client's keep-alive stream until it ends. Returns the final status, or `None` if the client has cancelled.
    fn poll(
        &mut self,
        stream: &mut dyn ReplyStream,
        context: &mut Context<'_>,
    ) -> Poll<Option<Status>> {
        loop {
            while !self.has_ended && self.under_way.len() < UNDER_WAY_MAX {
                match stream.poll_request(context) {
                    Poll::Ready(Some(message)) => match message.and_then(|it| decode(&it)) {
                        Ok(LeaseKeepAliveRequest { id }) => {
                            self.under_way.push_back(self.renewals.renew(LeaseId(id)))
                        }
                        Err(status) => return Poll::Ready(Some(status)),
                    },
                    Poll::Ready(None) => self.has_ended = true,
                    Poll::Pending => break,
                }
            }
            if stream.poll_cancelled(context).is_ready() {
                return Poll::Ready(None);
            }
            let Some(first) = self.under_way.front_mut() else {
                return if self.has_ended { Poll::Ready(Some(Status::OK)) } else { Poll::Pending };
            };
            if ready!(stream.poll_ready(context)).is_err() {
                return Poll::Ready(None);
            }
            match ready!(Pin::new(first).poll(context)) {
                Ok(Ok(response)) => stream.send(copied(&response)),
                Ok(Err(status)) => return Poll::Ready(Some(status)),
                Err(_) => return Poll::Ready(Some(Unavailable::Stopped.into())),
            }
            self.under_way.pop_front();
        }
    }
}

/// Forwards the lease renewals of all clients with `token` to the cluster on one keep-alive stream, until no client needs it.
async fn keep_upstream(proxy: Rc<Proxy>, token: Option<Bytes>, renewals: Rc<Renewals>) {
    let mut broken_since = None;
    loop {
        let metadata = Metadata { token: token.clone(), needs_leader: false };
        let path = Method::LeaseKeepAlive.path();
        let (requests, mut responses) = proxy.client.pass_stream(path, metadata);
        // Resend the keep-alives that a broken stream has left unanswered. To renew a lease twice does no harm.
        renewals.unsent.replace(renewals.waiting.borrow().keys().copied().collect());
        let end = loop {
            while let Some(id) = renewals.unsent.borrow_mut().pop_front() {
                let request = LeaseKeepAliveRequest { id: id.0 };
                requests.send(Raw(request.encode_to_vec().into()));
            }
            match poll_fn(|context| poll_cluster(&renewals, &mut responses, context)).await {
                Next::Request => {}
                Next::Response(id, response) => {
                    broken_since = None;
                    renewals.finish(id, &Ok(response));
                }
                Next::End(status) => break status,
                Next::Unused => {
                    proxy.renewals.borrow_mut().remove(&token);
                    return;
                }
            }
        };
        if renewals.waiting.borrow().is_empty() {
            broken_since = None;
        }
        let since = *broken_since.get_or_insert_with(Instant::now);
        if !is_transient(&end) || since.elapsed() > PATIENCE {
            renewals.fail(&end);
        }
        runtime::sleep(PAUSE).await;
    }
}

enum Next {
    Request,
    Response(LeaseId, Bytes),
    End(Status),
    /// No client needs the shared keep-alive stream to the cluster any more.
    Unused,
}

fn poll_cluster(
    renewals: &Renewals,
    responses: &mut ResponseReceiver<Raw>,
    context: &mut Context<'_>,
) -> Poll<Next> {
    renewals.waker.borrow_mut().register(context.waker());
    if renewals.streams.get() == 0 {
        return Poll::Ready(Next::Unused);
    }
    if !renewals.unsent.borrow().is_empty() {
        return Poll::Ready(Next::Request);
    }
    responses.poll_next(context).map(|response| match response {
        Some(Ok(Raw(message))) => match LeaseKeepAliveResponse::decode(message.clone()) {
            Ok(response) => Next::Response(LeaseId(response.id), message),
            Err(error) => Next::End(Status::new(Code::Internal, error.to_string())),
        },
        Some(Err(status)) => Next::End(Status::from(status)),
        None => Next::End(Status::new(Code::Unavailable, "the cluster has ended the stream")),
    })
}
