//! The users of known tokens, so that clients of one user can share a watch.
//!
//! The proxy knows a token's user if the user has requested the token through this proxy. Only the
//! cluster knows whether the token is still valid and what the user may read, so the cluster checks
//! each client that joins a watch.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use prost::Message;
use urd_proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

/// Most auth tokens whose user the proxy remembers. The oldest is forgotten first.
const TOKENS_MAX: usize = 100_000;

/// The user on whose behalf the proxy watches. Only clients with the same identity share a watch at
/// the cluster.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub enum WatchIdentity {
    /// A client without a token.
    #[default]
    Guest,
    /// The clients that send this auth token, whose user the proxy does not know.
    Token(Bytes),
    /// All clients whose auth tokens belong to the user with this name.
    User(String),
}

#[derive(Default)]
pub(super) struct TokenUsers {
    user_by_token: HashMap<Bytes, String>,
    /// The tokens in `user_by_token`, oldest first.
    tokens_by_age: VecDeque<Bytes>,
    /// For each user name, the auth token that most recently passed a permission check at the
    /// cluster.
    accepted_token_by_user: HashMap<String, Bytes>,
}

impl TokenUsers {
    /// Remembers which user a token belongs to, from an `Authenticate` request and its response.
    pub(super) fn record_login(&mut self, request: &Bytes, response: &Bytes) {
        let request = AuthenticateRequest::decode(request.clone());
        let response = AuthenticateResponse::decode(response.clone());
        let (Ok(request), Ok(response)) = (request, response) else { return };
        let token = Bytes::from(response.token);
        if self.user_by_token.insert(token.clone(), request.name).is_none() {
            self.tokens_by_age.push_back(token);
        }
        if self.tokens_by_age.len() > TOKENS_MAX
            && let Some(oldest) = self.tokens_by_age.pop_front()
        {
            self.user_by_token.remove(&oldest);
        }
    }

    pub(super) fn identity(&self, token: &Option<Bytes>) -> WatchIdentity {
        let Some(token) = token else { return WatchIdentity::Guest };
        match self.user_by_token.get(token) {
            Some(name) => WatchIdentity::User(name.clone()),
            None => WatchIdentity::Token(token.clone()),
        }
    }

    /// The auth token with which the proxy watches for `identity`. `None` for clients without a
    /// token, and until the cluster has accepted a token of the user.
    pub(super) fn token(&self, identity: &WatchIdentity) -> Option<Bytes> {
        match identity {
            WatchIdentity::Guest => None,
            WatchIdentity::Token(token) => Some(token.clone()),
            WatchIdentity::User(name) => self.accepted_token_by_user.get(name).cloned(),
        }
    }

    /// Remembers an auth token that the cluster has accepted, so that the proxy can use it on
    /// behalf of the same user.
    pub(super) fn record_accepted_token(
        &mut self,
        identity: &WatchIdentity,
        token: &Option<Bytes>,
    ) {
        if let (WatchIdentity::User(name), Some(token)) = (identity, token) {
            self.accepted_token_by_user.insert(name.clone(), token.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_tokens_of_a_user_have_the_same_identity() {
        let mut users = TokenUsers::default();
        let request = AuthenticateRequest { name: "app".into(), password: "secret".into() };
        for token in ["one", "two"] {
            let response = AuthenticateResponse { token: token.into(), ..Default::default() };
            users.record_login(&request.encode_to_vec().into(), &response.encode_to_vec().into());
        }
        let identity = |token: &'static str| users.identity(&Some(token.into()));
        assert!(identity("one") == identity("two") && identity("one") != identity("three"));
        assert!(users.identity(&None) == WatchIdentity::Guest);
        let app = identity("one");
        let two = Some("two".into());
        assert_eq!(users.token(&app), None);
        users.record_accepted_token(&app, &two);
        assert_eq!(users.token(&app), two);
    }
}
