//! A single call on its own connection, for requests beside the load: status, compaction, hashes.

use std::task::Poll;
use std::time::Duration;

use futures_lite::{FutureExt, future};
use prost::Message;
use urd_runtime::Timer;

use super::connection::{Keep, MESSAGE_HEAD_BYTES};
use super::dial::Dial;
use super::endpoint::{Endpoint, EndpointError};
use super::status::CallError;
use super::transport::TransportError;

/// Why a call has no response.
#[derive(Debug, thiserror::Error)]
pub enum UnaryError {
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("malformed response: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("{0}: no response within {1:?}")]
    TimedOut(String, Duration),
}

/// Calls `path` (`/package.Service/Method`) of the server at `endpoint`.
pub async fn call<Q: Message, R: Message + Default>(
    endpoint: &Endpoint,
    path: &'static str,
    request: &Q,
    timeout: Duration,
) -> Result<R, UnaryError> {
    let dial = endpoint.dial(&[path], timeout)?;
    let answer = call_at(&dial, request, timeout).await;
    match (&answer, &dial.login) {
        (Err(UnaryError::Call(error)), Some(login)) if error.needs_login() => {
            login.renew(&dial, login.token().number).await?;
            call_at(&dial, request, timeout).await
        }
        _ => answer,
    }
}

/// Calls the first path of `dial`.
pub async fn call_at<Q: Message, R: Message + Default>(
    dial: &Dial,
    request: &Q,
    timeout: Duration,
) -> Result<R, UnaryError> {
    let answered = converse(dial, request);
    let expired = async {
        Timer::new(timeout).await;
        Err(UnaryError::TimedOut(dial.address.to_string(), timeout))
    };
    answered.or(expired).await
}

async fn converse<Q: Message, R: Message + Default>(
    dial: &Dial,
    request: &Q,
) -> Result<R, UnaryError> {
    let (mut transport, mut connection) = dial.connect().await?;
    if connection.room() == 0 {
        return Err(CallError::Unprocessed.into());
    }
    connection.start(&framed(request), Keep::Message, ());

    let mut finished = Vec::new();
    future::poll_fn(|cx| {
        loop {
            connection.take_finished(&mut finished);
            if !finished.is_empty() {
                return Poll::Ready(Ok::<(), UnaryError>(()));
            }
            if let Poll::Ready(Err(error)) = transport.poll_send(cx, &mut connection) {
                return Poll::Ready(Err(error.into()));
            }
            std::task::ready!(transport.poll_receive(cx, &mut connection))?;
        }
    })
    .await?;
    let response = finished.remove(0).outcome?;
    Ok(R::decode(&*response.message)?)
}

/// A message after its gRPC head.
pub fn framed(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(MESSAGE_HEAD_BYTES + length);
    frame.push(0);
    frame.extend_from_slice(&(length as u32).to_be_bytes());
    message.encode(&mut frame).expect("invariant: a vector grows as needed");
    frame
}
