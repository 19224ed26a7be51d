//! The login of a user, which all connections share.
//!
//! Tokens expire, and each change of users and roles makes them invalid. Then one task logs in
//! again, and the others wait for its token. [`unary`](super::unary) makes the calls.

use std::sync::Arc;

use urd_base::mutex::Mutex;

use crate::login::{ClientCredentials, Secret};

#[derive(Debug)]
pub struct SharedLogin {
    pub(super) credentials: ClientCredentials,
    pub(super) state: Mutex<TokenState>,
}

#[derive(Debug)]
pub(super) struct TokenState {
    pub(super) token: Token,
    pub(super) is_renewing: bool,
}

/// An auth token with a sequence number, which starts at 0 and grows with each new login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The token that requests carry. `None` while authentication is disabled.
    pub text: Option<Arc<Secret>>,
    pub sequence_number: u64,
}

impl SharedLogin {
    pub fn token(&self) -> Token {
        self.state.lock().token.clone()
    }
}
