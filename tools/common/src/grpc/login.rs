//! The login of a user, which all connections share.
//!
//! Tokens expire, and each change of users and roles makes them invalid. Then one task logs in again, and the others
//! wait for its token.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use urd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use urd_runtime::Timer;

use super::dial::Dial;
use super::status::CallError;
use super::unary::{UnaryError, call_at};
use crate::login::{Credentials, Secret};

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
/// For a login the server hashes a password. Many clients may log in at the same time.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often a task checks whether another task's login has ended.
const PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub struct Login {
    credentials: Credentials,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    token: Token,
    /// A task is logging in.
    renewing: bool,
}

/// A token with its number: the first one of a login has number 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// `None` while authentication is disabled.
    pub text: Option<Arc<Secret>>,
    pub number: u64,
}

impl Login {
    /// Logs in at `dial`'s server.
    pub async fn new(dial: &Dial, credentials: Credentials) -> Result<Login, UnaryError> {
        let text = match &credentials {
            Credentials::None => None,
            Credentials::Token(token) => Some(Arc::new(token.clone())),
            Credentials::Password { user, password } => authenticate(dial, user, password).await?,
        };
        let state = State { token: Token { text, number: 0 }, renewing: false };
        Ok(Login { credentials, state: Mutex::new(state) })
    }

    pub fn token(&self) -> Token {
        self.state().token.clone()
    }

    /// Returns a token newer than number `old`, from `dial`'s server. A token given by the user is never replaced.
    pub async fn renew(&self, dial: &Dial, old: u64) -> Result<Token, UnaryError> {
        let Credentials::Password { user, password } = &self.credentials else {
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
            Timer::new(PAUSE).await;
        }
        let renewing = Renewing(self);
        let text = authenticate(dial, user, password).await?;
        let token = Token { text, number: old + 1 };
        self.state().token = token.clone();
        drop(renewing);
        Ok(token)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Lets other tasks try when this login ends, also if it is cancelled.
struct Renewing<'a>(&'a Login);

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
    let (name, password) = (user.to_owned(), password.reveal().to_owned());
    let request = AuthenticateRequest { name, password };
    let head = dial.head.for_path(AUTHENTICATE);
    let dial = Dial { login: None, head, ..dial.clone() };
    match call_at::<_, AuthenticateResponse>(&dial, &request, TIMEOUT).await {
        Ok(response) => Ok(Some(Arc::new(response.token.into()))),
        Err(UnaryError::Call(CallError::Status { message, .. }))
            if message.contains("authentication is not enabled") =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
