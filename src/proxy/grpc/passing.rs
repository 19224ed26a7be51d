//! Forwards streaming calls one to one: each gets its own stream to the cluster.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_client::{Metadata, Raw, RequestSender, ResponseReceiver};
use urd_rpc::{Method, ReplyStream, Status};

use super::proxy::{Proxy, copied};

/// Forwards a client's streaming call to the cluster. `message` is the request, if the call does not stream its requests.
pub(super) async fn stream(
    proxy: &Proxy,
    method: Method,
    metadata: Metadata,
    message: Bytes,
    mut stream: Box<dyn ReplyStream>,
) {
    let message = match proxy.outgoing(method, message) {
        Ok(message) => message,
        Err(status) => return stream.finish(status),
    };
    let (requests, responses) = proxy.client.pass_stream(method.path(), metadata);
    let mut passing = Passing { responses, requests: Some(requests) };
    if !method.streams_requests()
        && let Some(requests) = passing.requests.take()
    {
        requests.send(Raw(message));
    }
    let mut drained = pin!(proxy.drained());
    while poll_fn(|context| stream.poll_ready(context)).await.is_ok() {
        let next = poll_fn(|context| match drained.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Next::End(Unavailable::Stopped.into())),
            Poll::Pending => passing.poll(&mut *stream, context),
        });
        match next.await {
            Next::Response(response) => {
                let checked = proxy.check_response(&response);
                match checked.and_then(|()| proxy.settings.namespace.response(method, response)) {
                    Ok(response) => stream.send(copied(&response)),
                    Err(status) => return stream.finish(status),
                }
            }
            Next::End(status) => return stream.finish(status),
            Next::Cancelled => return,
        }
    }
}

enum Next {
    Response(Bytes),
    End(Status),
    Cancelled,
}

struct Passing {
    responses: ResponseReceiver<Raw>,
    /// Sends the client's requests to the cluster. `None` once the client has sent its last request.
    requests: Option<RequestSender<Raw>>,
}

impl Passing {
    /// Forwards the client's requests to the cluster. Ready with the cluster's next response, or when the stream ends.
    fn poll(&mut self, stream: &mut dyn ReplyStream, context: &mut Context<'_>) -> Poll<Next> {
        while let Some(requests) = &self.requests {
            match stream.poll_request(context) {
                Poll::Ready(Some(Ok(message))) => requests.send(Raw(message)),
                Poll::Ready(Some(Err(status))) => return Poll::Ready(Next::End(status)),
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => break,
            }
        }
        if stream.poll_cancelled(context).is_ready() {
            return Poll::Ready(Next::Cancelled);
        }
        self.responses.poll_next(context).map(|response| match response {
            Some(Ok(Raw(response))) => Next::Response(response),
            Some(Err(status)) => Next::End(Status::from(status)),
            None => Next::End(Status::OK),
        })
    }
}
