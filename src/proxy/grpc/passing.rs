//! Forwards streaming calls one to one: each gets its own stream to the cluster.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_client::{Metadata, Raw, RequestSender, ResponseReceiver};
use urd_rpc::{Method, ReplyStream, Status};

use super::proxy::{Proxy, encode_for_client};

/// Forwards a client's streaming call to the cluster. `message` is the request, if the call does not stream its requests.
pub(super) async fn forward_stream(
    proxy: Rc<Proxy>,
    method: Method,
    metadata: Metadata,
    message: Bytes,
    mut stream: Box<dyn ReplyStream>,
) {
    let message = match proxy.prepare_request(method, message) {
        Ok(message) => message,
        Err(status) => return stream.finish(status),
    };
    let (requests, responses) = proxy.client.pass_stream(method.path(), metadata);
    let mut forwarded = ForwardedStream { responses, requests: Some(requests) };
    // Send the only request. Dropping the sender then closes the sending side of the stream to the cluster.
    if !method.streams_requests()
        && let Some(requests) = forwarded.requests.take()
    {
        requests.send(Raw(message));
    }
    let mut shutdown = pin!(proxy.wait_for_shutdown());
    while poll_fn(|context| stream.poll_ready(context)).await.is_ok() {
        let event = poll_fn(|context| match shutdown.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(StreamEvent::End(Unavailable::Stopped.into())),
            Poll::Pending => forwarded.poll(&mut *stream, context),
        });
        match event.await {
            StreamEvent::Response(response) => {
                let checked = proxy.check_response_size(&response);
                match checked
                    .and_then(|()| proxy.settings.namespace.strip_response(method, response))
                {
                    Ok(response) => stream.send(encode_for_client(&response)),
                    Err(status) => return stream.finish(status),
                }
            }
            StreamEvent::End(status) => return stream.finish(status),
            StreamEvent::Cancelled => return,
        }
    }
}

enum StreamEvent {
    Response(Bytes),
    End(Status),
    Cancelled,
}

struct ForwardedStream {
    responses: ResponseReceiver<Raw>,
    /// Sends the client's requests to the cluster. `None` once the client has sent its last request.
    requests: Option<RequestSender<Raw>>,
}

impl ForwardedStream {
    /// Forwards the client's requests to the cluster. Ready with the cluster's next response, or when the stream ends.
    fn poll(
        &mut self,
        stream: &mut dyn ReplyStream,
        context: &mut Context<'_>,
    ) -> Poll<StreamEvent> {
        while let Some(requests) = &self.requests {
            match stream.poll_request(context) {
                Poll::Ready(Some(Ok(message))) => requests.send(Raw(message)),
                Poll::Ready(Some(Err(status))) => return Poll::Ready(StreamEvent::End(status)),
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => break,
            }
        }
        if stream.poll_cancelled(context).is_ready() {
            return Poll::Ready(StreamEvent::Cancelled);
        }
        self.responses.poll_next(context).map(|response| match response {
            Some(Ok(Raw(response))) => StreamEvent::Response(response),
            Some(Err(status)) => StreamEvent::End(Status::from(status)),
            None => StreamEvent::End(Status::OK),
        })
    }
}
