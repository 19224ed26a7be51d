//! A single call on its own connection, for requests beside the load: status, compaction, hashes,
//! logins.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::{FutureExt, future};
use prost::Message;
use urd_base::error::Rejected;
use urd_base::mutex::Mutex;
use urd_client::call::AUTHENTICATE;
use urd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use urd_runtime::Timer;

use super::connection::{Keep, MESSAGE_HEAD_BYTES};
use super::dial::{Connected, Dial};
use super::endpoint::{Endpoint, EndpointError};
use super::login::{SharedLogin, Token, TokenState};
use super::status::CallError;
use super::transport::TransportError;
use crate::login::{ClientCredentials, Secret};

/// Timeout of a login. It is long because the server hashes a password, and many clients may log in
/// at the same time.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a task checks whether another task's login has ended.
const LOGIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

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

/// Calls `path` (`/package.Service/Method`) of the server at `endpoint`. Uses a new connection. If
/// the server refuses the auth token, logs in again and repeats the call once.
pub async fn call<Q: Message, R: Message + Default>(
    endpoint: &Endpoint,
    path: &'static str,
    request: &Q,
    timeout: Duration,
) -> Result<R, UnaryError> {
    let dial = endpoint.dial(&[path], timeout)?;
    let answer = call_with_timeout(&dial, request, timeout).await;
    match (&answer, &dial.login) {
        (Err(UnaryError::Call(error)), Some(login)) if error.needs_login() => {
            login.renew(&dial, login.token().sequence_number).await?;
            call_with_timeout(&dial, request, timeout).await
        }
        _ => answer,
    }
}

/// Calls the first method of `dial`.
async fn call_with_timeout<Q: Message, R: Message + Default>(
    dial: &Dial,
    request: &Q,
    timeout: Duration,
) -> Result<R, UnaryError> {
    let answered = connect_and_call(dial, request);
    let timed_out = async {
        Timer::new(timeout).await;
        Err(UnaryError::TimedOut(dial.address.to_string(), timeout))
    };
    answered.or(timed_out).await
}

async fn connect_and_call<Q: Message, R: Message + Default>(
    dial: &Dial,
    request: &Q,
) -> Result<R, UnaryError> {
    call_on(&mut dial.connect().await?, request).await
}

/// Calls the first method of the dial that has made the connection.
pub async fn call_on<Q: Message, R: Message + Default>(
    Connected { transport, connection }: &mut Connected<()>,
    request: &Q,
) -> Result<R, UnaryError> {
    // The server's settings allow no stream, or it has already sent GOAWAY.
    if connection.capacity() == 0 {
        return Err(CallError::Unprocessed.into());
    }
    connection.start(&framed(request), Keep::Message, ());

    let finished = future::poll_fn(|cx| {
        loop {
            if let Some(finished) = connection.next_finished() {
                return Poll::Ready(Ok::<_, UnaryError>(finished));
            }
            if let Poll::Ready(Err(error)) = transport.poll_send(cx, connection) {
                return Poll::Ready(Err(error.into()));
            }
            std::task::ready!(transport.poll_receive(cx, connection))?;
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
    // The first byte of the prefix is the compressed flag.
    frame.push(0);
    frame.extend_from_slice(&(length as u32).to_be_bytes());
    message.encode(&mut frame).expect("invariant: a vector grows as needed");
    frame
}

impl SharedLogin {
    /// Gets the first auth token: logs in at `dial`'s server with a password, or takes the token in
    /// `credentials`. A password file is not read, and gives no token.
    pub async fn new(
        dial: &Dial,
        credentials: ClientCredentials,
    ) -> Result<SharedLogin, UnaryError> {
        let token_text = match &credentials {
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => None,
            ClientCredentials::Token(token) => Some(Arc::new(token.clone())),
            ClientCredentials::Password { user, password } => {
                authenticate(dial, user, password).await?
            }
        };
        let state = TokenState {
            token: Token { text: token_text, sequence_number: 0 },
            is_renewing: false,
        };
        Ok(SharedLogin { credentials, state: Mutex::new(state) })
    }

    /// Replaces the auth token with sequence number `old_number` by logging in again, unless
    /// another task has already done so. Without a password, returns the same token.
    pub async fn renew(&self, dial: &Dial, old_number: u64) -> Result<Token, UnaryError> {
        let ClientCredentials::Password { user, password } = &self.credentials else {
            return Ok(self.token());
        };
        // Only one task logs in at a time. The others wait here until its token has arrived, or its
        // login has failed.
        loop {
            {
                let mut state = self.state.lock();
                if state.token.sequence_number > old_number {
                    return Ok(state.token.clone());
                }
                if !state.is_renewing {
                    state.is_renewing = true;
                    break;
                }
            }
            Timer::new(LOGIN_POLL_INTERVAL).await;
        }
        let guard = RenewalGuard(self);
        let text = authenticate(dial, user, password).await?;
        let token = Token { text, sequence_number: old_number + 1 };
        self.state.lock().token = token.clone();
        drop(guard);
        Ok(token)
    }
}

/// A guard that lets other tasks log in once the current login ends or is cancelled.
struct RenewalGuard<'a>(&'a SharedLogin);

impl Drop for RenewalGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_renewing = false;
    }
}

/// Returns the auth token, or `None` if authentication is disabled.
async fn authenticate(
    dial: &Dial,
    user: &str,
    password: &Secret,
) -> Result<Option<Arc<Secret>>, UnaryError> {
    let request =
        AuthenticateRequest { name: user.to_owned(), password: password.reveal().to_owned() };
    let request_head = dial.request_head.for_path(AUTHENTICATE);
    let dial = Dial { login: None, request_head, ..dial.clone() };
    match call_with_timeout::<_, AuthenticateResponse>(&dial, &request, LOGIN_TIMEOUT).await {
        Ok(response) => Ok(Some(Arc::new(response.token.into()))),
        Err(UnaryError::Call(CallError::Status { message, .. }))
            if Rejected::from_text(&message) == Some(Rejected::AuthNotEnabled) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
