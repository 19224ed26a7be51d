//! Lets a caller get the memory for a response before it is received.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::{StreamExt, stream};
use http::{Request, Response};
use http_body_util::{BodyStream, StreamBody};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower_service::Service;

/// A message begins with a flag and its length.
const HEAD_BYTES: usize = 5;
/// Shorter than a call's timeout, which would blame the endpoint.
const WAIT_MAX: Duration = Duration::from_secs(5);
const NO_MEMORY: &str = "urd: the source has carried out the request, but other calls have the \
                         memory for its response; read the keys again";

type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Gets the length of a response's message, of which at most one HTTP/2 window arrives until it has
/// returned. If it refuses, the call fails with `ResourceExhausted` and its text.
pub type ResponseGate = Arc<dyn Fn(usize) -> Pending<Result<(), &'static str>> + Send + Sync>;

pub(crate) struct GatedChannel {
    pub(crate) channel: Channel,
    pub(crate) gate: ResponseGate,
}

impl Service<Request<Body>> for GatedChannel {
    type Response = Response<Body>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = Pending<Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (response, gate) = (self.channel.call(request), Arc::clone(&self.gate));
        Box::pin(async move {
            let (parts, body) = response.await?.into_parts();
            let mut rest = BodyStream::new(body).fuse();
            let (mut first_frames, mut head) = (Vec::new(), Vec::new());
            while head.len() < HEAD_BYTES
                && let Some(frame) = rest.next().await
            {
                let data = frame.as_ref().ok().and_then(|frame| frame.data_ref().cloned());
                first_frames.push(frame);
                let Some(data) = data else { break };
                head.extend(data.iter().take(HEAD_BYTES));
            }
            if let Some(&[_, length @ ..]) = head.first_chunk::<HEAD_BYTES>() {
                let admitted = timeout(WAIT_MAX, gate(u32::from_be_bytes(length) as usize)).await;
                admitted.unwrap_or(Err(NO_MEMORY)).map_err(Status::resource_exhausted)?;
            }
            let body = StreamBody::new(stream::iter(first_frames).chain(rest));
            Ok(Response::from_parts(parts, Body::new(body)))
        })
    }
}
