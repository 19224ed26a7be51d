//! Forwards the calls of other clients as bytes, with the caller's token.
//!
//! A call has no timeout, because its caller cancels it. Reads, and requests that were not sent or
//! not executed, are retried at the next endpoint. So a broken connection is an error only after a
//! write was sent, as with etcd's client.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::stream::Stream;
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};
use urd_base::error::Unavailable;

use super::endpoints::{Endpoints, PAUSE, TargetLink, failure_text, is_read};
use super::{
    CALL_TIMEOUT, Client, RESPONSES_MAX, Raw, RequestSender, ResponseReceiver, forward_responses,
    request_channel,
};
use crate::call::{Metadata, causes, is_broken};
use crate::failover::{Policy, Timeout};

impl Client {
    /// Forwards a client's unary gRPC call to the cluster. Dropping the future cancels the call.
    ///
    /// # Errors
    /// The member's status, or `Unavailable` if no endpoint can be used or the connection breaks
    /// after a write was sent.
    pub async fn forward(
        &self,
        path: &'static str,
        metadata: Metadata,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let forwarding = async move |endpoints: Rc<Endpoints>| {
            endpoints.forward(path, &metadata, Raw(request)).await
        };
        self.run_cancellable(forwarding).await.map(|Raw(response)| response)
    }

    /// Forwards a client's streaming gRPC call to the cluster. An error in opening it arrives as
    /// the first item of the responses.
    pub fn forward_stream(
        &self,
        path: &'static str,
        metadata: Metadata,
    ) -> (RequestSender<Raw>, ResponseReceiver<Raw>) {
        let (request_sender, request_stream) = request_channel();
        let (sender, receiver) = mpsc::channel(RESPONSES_MAX);
        self.spawn_on_thread(async move |endpoints: Rc<Endpoints>| {
            let opening = endpoints.forward_stream(path, &metadata, request_stream);
            let opened = tokio::select! {
                opened = opening => opened,
                () = sender.closed() => return,
            };
            match opened {
                Ok((responses, link)) => {
                    forward_responses(endpoints, responses, link, sender).await
                }
                Err(status) => drop(sender.send(Err(status)).await),
            }
        });
        (request_sender, ResponseReceiver(receiver))
    }
}

impl Endpoints {
    /// `CALL_TIMEOUT` limits connecting and retries, but not the wait for a response.
    async fn forward(
        &self,
        path: &'static str,
        metadata: &Metadata,
        message: Raw,
    ) -> Result<Raw, Status> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let mut last_refusal = None;
        loop {
            let link = match self.connection(Timeout::Deadline(deadline)).await {
                Ok(link) => link,
                // A member's earlier refusal says more than "cannot be reached".
                Err(status) => return Err(last_refusal.unwrap_or(status)),
            };
            let status = match link.unary_raw(path, metadata, message.clone(), None).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            if is_broken(&status) {
                let reason = failure_text(&status);
                self.leave(&link, &reason);
                if !is_read(path) && !was_not_sent(&status) {
                    return Err(link.target.unanswered_status(path, &reason));
                }
                // Fail over without a pause. Connecting anew fails once the deadline has passed.
                continue;
            }
            let needs_other_endpoint = self.policy.needs_other_endpoint(&status);
            // After a timeout, the member may be cut off from its leader.
            if needs_other_endpoint
                || Unavailable::from_text(status.message())
                    .is_some_and(Unavailable::leaves_outcome_open)
            {
                self.leave(&link, status.message());
            }
            let is_unavailable_read = is_read(path) && status.code() == Code::Unavailable;
            if Instant::now() >= deadline || !(needs_other_endpoint || is_unavailable_read) {
                return Err(status);
            }
            last_refusal = Some(status);
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Opens a stream for a proxy on the shared connection, without retries. If the connection
    /// breaks or the member cannot serve the stream, later calls go to the next endpoint.
    async fn forward_stream(
        &self,
        path: &'static str,
        metadata: &Metadata,
        requests: impl Stream<Item = Raw> + Send + 'static,
    ) -> Result<(Streaming<Raw>, TargetLink), Status> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let link = self.connection(Timeout::Deadline(deadline)).await?;
        match link.streaming(path, metadata, requests).await {
            Ok(responses) => Ok((responses, link)),
            Err(status) if is_broken(&status) => {
                Err(self.leave_with_error(&link, &failure_text(&status)))
            }
            Err(status) => {
                if self.policy.needs_other_endpoint(&status) {
                    self.leave(&link, status.message());
                }
                Err(status)
            }
        }
    }
}

/// Whether the connection broke before the request was sent, or the member has closed it without
/// handling the request.
fn was_not_sent(status: &Status) -> bool {
    causes(status).any(|error| {
        // hyper cancels a request that is still queued when its connection closes.
        let is_canceled =
            error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled);
        // After the server's GOAWAY, h2 gives this error to the streams that the server has not
        // processed.
        let is_refused = error
            .downcast_ref::<h2::Error>()
            .is_some_and(|error| error.is_go_away() && error.is_remote());
        is_canceled || is_refused || error.is::<tonic::ConnectError>()
    })
}
