//! Forwards calls with one request and a stream of responses. Each gets its own stream to the cluster.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use urd_api::node::until_stopped;
use urd_base::race::after;
use urd_client::{Metadata, Raw};
use urd_rpc::{Cancelled, Method, ReplyStream, Status};

use super::proxy::{Proxy, encode_for_client};

/// Forwards the request `message` to the cluster, and the responses to the client, until either ends the call or the proxy
/// shuts down.
pub(super) async fn forward_stream(
    proxy: Rc<Proxy>,
    method: Method,
    metadata: Metadata,
    message: Bytes,
    mut stream: Box<dyn ReplyStream>,
) {
    assert!(!method.streams_requests(), "invariant: the proxy serves request streams itself");
    let forwarding = async {
        match forward(&proxy, method, metadata, message, &mut *stream).await {
            Ok(()) => Some(Status::OK),
            Err(end) => end,
        }
    };
    if let Some(status) = until_stopped(proxy.wait_for_shutdown(), forwarding).await {
        stream.finish(status);
    }
}

/// Sends a request to the cluster, and all its responses to `stream`. The error is `None` if the client has gone.
async fn forward(
    proxy: &Proxy,
    method: Method,
    metadata: Metadata,
    message: Bytes,
    stream: &mut dyn ReplyStream,
) -> Result<(), Option<Status>> {
    let message = proxy.prepare_request(method, message)?;
    let (requests, mut responses) = proxy.client.pass_stream(method.path(), metadata);
    requests.send(Raw(message));
    // Close the sending side of the stream to the cluster.
    drop(requests);
    loop {
        poll_fn(|context| stream.poll_ready(context)).await.map_err(|Cancelled| None)?;
        let client_gone = after(poll_fn(|context| stream.poll_cancelled(context)), Err(None));
        let Some(response) = or(client_gone, async { Ok(responses.next().await) }).await? else {
            return Ok(());
        };
        let Raw(response) = response.map_err(Status::from)?;
        proxy.check_response_size(&response)?;
        let response = proxy.settings.namespace.strip_response(method, response)?;
        stream.send(encode_for_client(&response));
    }
}
