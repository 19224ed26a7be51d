//! A single call on its own connection, for requests beside the load: status, compaction, hashes, logins.

use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures_lite::{FutureExt, future};
use prost::Message;
use urd_client::call::{AUTH_NOT_ENABLED, AUTHENTICATE};
use urd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use urd_runtime::Timer;

use super::connection::{Keep, MESSAGE_HEAD_BYTES};
use super::dial::{Connected, Dial};
use super::endpoint::{Endpoint, EndpointError};
use super::login::{SharedLogin, Token, TokenState};
use super::status::CallError;
use super::transport::TransportError;
use crate::login::{ClientCredentials, Secret};

/// Timeout of a login. It is long because the server hashes a password, and many clients may log in at the same time.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a task checks whether another task's login has ended.
const LOGIN_PAUSE: Duration = Duration::from_millis(2);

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

/// Makes one unary call on a new connection. `dial` gives the server, and the gRPC method as the first in its list.
async fn call_at<Q: Message, R: Message + Default>(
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
    let Connected { mut transport, mut connection } = dial.connect().await?;
    if connection.capacity() == 0 {
        return Err(CallError::Unprocessed.into());
    }
    connection.start(&framed(request), Keep::Message, ());

    let finished = future::poll_fn(|cx| {
        loop {
            if let Some(finished) = connection.take_finished().pop() {
                return Poll::Ready(Ok::<_, UnaryError>(finished));
            }
            if let Poll::Ready(Err(error)) = transport.poll_send(cx, &mut connection) {
                return Poll::Ready(Err(error.into()));
            }
            std::task::ready!(transport.poll_receive(cx, &mut connection))?;
        }
    })
    .await?;
    let response = finished.outcome?;
    Ok(R::decode(&*response.message)?)
}

/// Encodes a message after gRPC's 5-byte prefix.
pub fn framed(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(MESSAGE_HEAD_BYTES + length);
    frame.push(0);
    frame.extend_from_slice(&(length as u32).to_be_bytes());
    message.encode(&mut frame).expect("invariant: a vector grows as needed");
    frame
}

impl SharedLogin {
    /// Logs in at `dial`'s server.
    pub async fn new(
        dial: &Dial,
        credentials: ClientCredentials,
    ) -> Result<SharedLogin, UnaryError> {
        let text = match &credentials {
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => None,
            ClientCredentials::Token(token) => Some(Arc::new(token.clone())),
            ClientCredentials::Password { user, password } => {
                authenticate(dial, user, password).await?
            }
        };
        let state = TokenState { token: Token { text, number: 0 }, renewing: false };
        Ok(SharedLogin { credentials, state: Mutex::new(state) })
    }

    /// Replaces the auth token with sequence number `old` by logging in again, unless another task has already done so. Without a
    /// password, returns the same token.
    pub async fn renew(&self, dial: &Dial, old: u64) -> Result<Token, UnaryError> {
        let ClientCredentials::Password { user, password } = &self.credentials else {
            return Ok(self.token());
        };
        loop {
            {
                let mut state = self.state();
                if state.token.number > old {
                    return Ok(state.token.clone());
                }
                if !state.renewing {
                    state.renewing = true;
                    break;
                }
            }
            Timer::new(LOGIN_PAUSE).await;
        }
        let renewing = Renewing(self);
        let text = authenticate(dial, user, password).await?;
        let token = Token { text, number: old + 1 };
        self.state().token = token.clone();
        drop(renewing);
        Ok(token)
    }
}

/// A guard that lets other tasks log in once the current login ends or is cancelled.
struct Renewing<'a>(&'a SharedLogin);

impl Drop for Renewing<'_> {
    fn drop(&mut self) {
        self.0.state().renewing = false;
    }
}

async fn authenticate(
    dial: &Dial,
    user: &str,
    password: &Secret,
) -> Result<Option<Arc<Secret>>, UnaryError> {
    let name = user.to_owned();
    let password = password.reveal().to_owned();
    let request = AuthenticateRequest { name, password };
    let head = dial.head.for_path(AUTHENTICATE);
    let dial = Dial { login: None, head, ..dial.clone() };
    match call_at::<_, AuthenticateResponse>(&dial, &request, LOGIN_TIMEOUT).await {
        Ok(response) => Ok(Some(Arc::new(response.token.into()))),
        Err(UnaryError::Call(CallError::Status { message, .. }))
            if message.contains(AUTH_NOT_ENABLED) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
