//! Finds the user that makes a request. Each shard has an authenticator.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use urd_rpc::line_limit::LineLimit;

use super::jwt::Verified;
use super::simple::SimpleTokens;
use super::{Passwords, SimpleToken, Tokens};
use crate::fair_queue::FairQueue;

/// Most tokens that are queued for signing at the thread that also runs bcrypt. With only one, each
/// would wait for a whole comparison.
const SIGNED_AT_ONCE_MAX: usize = 32;

#[derive(Debug)]
pub struct Authenticator {
    pub tokens: Arc<Tokens>,
    simple_tokens: RefCell<SimpleTokens>,
    verified_jwts: RefCell<Verified>,
    pub passwords: Passwords,
    /// The logins that wait for the signature of their JWT.
    pub signing: FairQueue,
    /// The bcrypt cost of new password hashes, from `--bcrypt-cost`.
    pub bcrypt_cost: u32,
    pub refusal_log_limit: LineLimit,
}

/// The user that a request's credentials prove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The request has no credentials.
    Nothing,
    /// A user that is authenticated as of the current auth revision.
    User(Arc<str>),
    /// A user, and the auth revision at which its token was signed.
    UserAt(Arc<str>, u64),
    /// The simple token is not known, but may come from a login that has not reached this shard
    /// yet.
    Unknown,
    /// The token is malformed, expired or forged, or of a kind that this member does not accept.
    Invalid,
}

/// Simple tokens expire by the monotonic clock, and JWTs by the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub instant: Instant,
    pub unix_seconds: u64,
}

impl Authenticator {
    /// `token_bytes` is the memory for this shard's tokens.
    pub fn new(tokens: Arc<Tokens>, bcrypt_cost: u32, token_bytes: u64) -> Self {
        let ttl = match &*tokens {
            Tokens::Simple { ttl } => *ttl,
            // No simple token is ever stored then, so the TTL is not used.
            Tokens::None | Tokens::Jwt(_) => Default::default(),
        };
        Self {
            tokens,
            simple_tokens: RefCell::new(SimpleTokens::new(ttl, token_bytes)),
            verified_jwts: RefCell::new(Verified::new(token_bytes)),
            passwords: Passwords::default(),
            signing: FairQueue::with_places(SIGNED_AT_ONCE_MAX),
            bcrypt_cost,
            refusal_log_limit: LineLimit::default(),
        }
    }

    /// Adds the simple tokens of applied logins.
    pub fn learn(&self, tokens: &[Arc<SimpleToken>], invalidates_earlier: bool) {
        let mut simple_tokens = self.simple_tokens.borrow_mut();
        if invalidates_earlier {
            simple_tokens.clear();
        }
        // A member that is not configured for simple tokens ignores those in the log.
        if matches!(*self.tokens, Tokens::Simple { .. }) {
            let now = Instant::now();
            tokens.iter().for_each(|token| simple_tokens.insert(Arc::clone(token), now));
        }
    }

    /// Finds the user of the token, or else of the certificate. `password_hash` returns a user's
    /// current bcrypt hash.
    pub fn identify<'a>(
        &self,
        token: Option<&[u8]>,
        common_name: Option<&Arc<str>>,
        now: Now,
        password_hash: impl FnOnce(&str) -> Option<&'a Bytes>,
    ) -> Proof {
        let Some(token) = token else {
            return common_name.map_or(Proof::Nothing, |name| Proof::User(Arc::clone(name)));
        };
        let token = token.strip_prefix(b"Bearer ").unwrap_or(token);
        match &*self.tokens {
            Tokens::None => Proof::Invalid,
            Tokens::Simple { .. } => {
                match self.simple_tokens.borrow().use_token(token, now.instant, password_hash) {
                    Some(user) => Proof::User(user),
                    None if SimpleToken::is_well_formed(token) => Proof::Unknown,
                    None => Proof::Invalid,
                }
            }
            Tokens::Jwt(jwt) => {
                if let Some(claims) = self.verified_jwts.borrow().get(token, now.unix_seconds) {
                    return Proof::UserAt(Arc::clone(&claims.user), claims.revision);
                }
                let Ok(claims) = jwt.verify(token, now.unix_seconds) else { return Proof::Invalid };
                let proof = Proof::UserAt(Arc::clone(&claims.user), claims.revision);
                self.verified_jwts.borrow_mut().insert(token, claims, now.unix_seconds);
                proof
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use urd_rpc::Redacted;

    use super::*;

    static HASH: Bytes = Bytes::from_static(b"hash");

    fn now() -> Now {
        Now { instant: Instant::now(), unix_seconds: 1_700_000_000 }
    }

    #[test]
    fn a_token_has_priority_over_a_certificate() {
        let simple = Tokens::Simple { ttl: Duration::from_secs(9) };
        let authenticator = Authenticator::new(Arc::new(simple), 4, u64::MAX);
        let token = SimpleToken::new(
            Redacted("abcdefghabcdefgh.7".into()),
            "alice".into(),
            HASH.clone(),
            now().instant,
        );
        authenticator.learn(&[Arc::new(token)], true);
        let name: Arc<str> = "bob".into();
        let identify = |token: Option<&[u8]>| {
            authenticator.identify(token, Some(&name), now(), |_| Some(&HASH))
        };
        assert_eq!(identify(None), Proof::User("bob".into()));
        assert_eq!(identify(Some(b"abcdefghabcdefgh.7")), Proof::User("alice".into()));
        assert_eq!(identify(Some(b"Bearer abcdefghabcdefgh.7")), Proof::User("alice".into()));
        assert_eq!(identify(Some(b"abcdefghABCDEFGH.7")), Proof::Unknown);
        assert_eq!(identify(Some(b"abcdefghABCDEFGH.x")), Proof::Invalid);
        assert_eq!(identify(Some(b"")), Proof::Invalid);
        let nobody = authenticator.identify(None, None, now(), |_| None);
        assert_eq!(nobody, Proof::Nothing);
        authenticator.learn(&[], true);
        assert_eq!(identify(Some(b"abcdefghabcdefgh.7")), Proof::Unknown);
    }

    #[test]
    fn limits_the_log_lines_of_rejected_requests() {
        let refusals = LineLimit::default();
        let logged = |now| (0..15).filter_map(|_| refusals.admit(now)).collect::<Vec<_>>();
        assert_eq!(logged(1), [0; 10]);
        assert_eq!(logged(2), [5, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    }
}
