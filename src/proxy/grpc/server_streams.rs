//! Forwards calls with one request and a stream of responses. Each gets its own stream to the
//! cluster.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::race::after;
use urd_client::{Metadata, Raw};
use urd_rpc::{Cancelled, Method, ReplyStream, Status};

use super::proxy::{Proxy, encode_for_client};

pub(super) async fn forward_stream(
    proxy: Rc<Proxy>,
    method: Method,
    metadata: Metadata,
    message: Bytes,
    mut stream: Box<dyn ReplyStream>,
) {
    assert!(!method.streams_requests(), "invariant: the proxy serves request streams itself");
    let status =
        proxy.until_shutdown(forward(&proxy, method, metadata, message, &mut *stream)).await;
    stream.finish(status);
}

/// Fails with `CANCELLED` if the client has gone.
async fn forward(
    proxy: &Proxy,
    method: Method,
    metadata: Metadata,
    message: Bytes,
    stream: &mut dyn ReplyStream,
) -> Result<(), Status> {
    let message = proxy.prepare_request(method, message)?;
    let (requests, mut responses) = proxy.client.forward_stream(method.path(), metadata);
    requests.send(Raw(message));
    // Close the sending side of the stream to the cluster.
    drop(requests);
    loop {
        poll_fn(|context| stream.poll_ready(context)).await?;
        let client_gone = after(poll_fn(|context| stream.poll_cancelled(context)), Err(Cancelled));
        let Some(response) = or(client_gone, async { Ok(responses.next().await) }).await? else {
            return Ok(());
        };
        let Raw(response) = response?;
        proxy.check_response_size(&response)?;
        let response = proxy.settings.namespace.strip_response(method, response)?;
        stream.send(encode_for_client(&response));
    }
}
