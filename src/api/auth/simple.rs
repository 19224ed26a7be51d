//! etcd's simple tokens: 16 random letters, a dot, and a number.
//!
//! In etcd the number is the index of the entry that assigns the token. Here it is the last index
//! that was applied at the login, and is not used: a shard that does not know a token makes a
//! linearizable read before it rejects the token.
//!
//! Members get a token by applying its entry, and lose all tokens when they stop. As in etcd, a
//! token expires if it is not used on this member for its time to live. It also ends when its user
//! is deleted or gets another password.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use urd_rpc::Redacted;

const LETTERS: usize = 16;
/// Beyond this many tokens, a shard evicts some.
const TOKENS_MAX: u64 = 256 * 1024;
const TOKEN_BYTES: u64 = 256;
/// Expired tokens are removed when the map has twice as many tokens as after the last removal, and
/// at least this many.
const SWEEP_LEN_MIN: usize = 1024;

/// Fails if the system provides no random numbers.
pub fn new_token(index: u64) -> Result<Redacted<String>, aws_lc_rs::error::Unspecified> {
    let mut letters = String::new();
    while letters.len() < LETTERS {
        // About a fifth of all bytes are letters, and each letter is equally likely.
        let mut bytes = [0; 8 * LETTERS];
        aws_lc_rs::rand::fill(&mut bytes)?;
        letters.extend(bytes.into_iter().filter(u8::is_ascii_alphabetic).map(char::from));
    }
    letters.truncate(LETTERS);
    Ok(Redacted(format!("{letters}.{index}")))
}

/// A token that the raft entry of a login has assigned to a user. All shards of a member share it.
pub struct SimpleToken {
    /// The token as clients send it.
    text: Bytes,
    user: Arc<str>,
    /// The user's bcrypt hash when the token was assigned.
    password_hash: Bytes,
    assigned: Instant,
    age_at_last_use_ms: AtomicU64,
}

/// Keeps the secret text of the token out of debug output.
impl fmt::Debug for SimpleToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimpleToken").field("user", &self.user).finish_non_exhaustive()
    }
}

impl SimpleToken {
    pub fn new(text: Redacted<String>, user: Arc<str>, password_hash: Bytes, now: Instant) -> Self {
        Self {
            text: text.0.into(),
            user,
            password_hash,
            assigned: now,
            age_at_last_use_ms: AtomicU64::new(0),
        }
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    /// Whether a text has the form of a token: 16 letters, a dot, and a number of at most 20
    /// digits, as a `u64` has.
    pub fn is_well_formed(text: &[u8]) -> bool {
        let Some((letters, [b'.', digits @ ..])) = text.split_at_checked(LETTERS) else {
            return false;
        };
        letters.iter().all(u8::is_ascii_alphabetic)
            && (1..=20).contains(&digits.len())
            && digits.iter().all(u8::is_ascii_digit)
    }

    fn idle_time(&self, now: Instant) -> Duration {
        let age = now.saturating_duration_since(self.assigned);
        age.saturating_sub(Duration::from_millis(self.age_at_last_use_ms.load(Relaxed)))
    }

    fn renew(&self, now: Instant) {
        let age_ms = now.saturating_duration_since(self.assigned).as_millis();
        self.age_at_last_use_ms.store(u64::try_from(age_ms).unwrap_or(u64::MAX), Relaxed);
    }
}

/// The simple tokens that a shard knows.
pub struct SimpleTokens {
    ttl: Duration,
    len_max: usize,
    by_text: HashMap<Bytes, Arc<SimpleToken>>,
    next_sweep_len: usize,
}

impl fmt::Debug for SimpleTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tokens", self.by_text.len())
    }
}

impl SimpleTokens {
    pub fn new(ttl: Duration, bytes_max: u64) -> Self {
        let len_max = (bytes_max / TOKEN_BYTES).min(TOKENS_MAX) as usize;
        Self { ttl, len_max, by_text: HashMap::new(), next_sweep_len: SWEEP_LEN_MIN }
    }

    /// Expired tokens are swept only when the map has doubled, so the amortized cost is constant.
    pub fn insert(&mut self, token: Arc<SimpleToken>, now: Instant) {
        if self.by_text.len() >= self.next_sweep_len {
            self.by_text.retain(|_, token| token.idle_time(now) < self.ttl);
            self.next_sweep_len = (2 * self.by_text.len()).max(SWEEP_LEN_MIN).min(self.len_max);
        }
        if self.by_text.len() >= self.len_max {
            self.forget_half(now);
        }
        self.by_text.insert(token.text.clone(), token);
    }

    /// Removes the least recently used half of the tokens of those users who have many, so that a
    /// flood of logins does not end the sessions of other users. Those who have at least half the
    /// average have at least half of all tokens.
    fn forget_half(&mut self, now: Instant) {
        let mut counts = HashMap::<&str, usize>::new();
        for token in self.by_text.values() {
            *counts.entry(&token.user).or_default() += 1;
        }
        let many = self.by_text.len() / (2 * counts.len());
        let of_many = self.by_text.values().filter(|token| counts.get(&*token.user) >= Some(&many));
        let mut tokens: Vec<_> =
            of_many.map(|token| (token.idle_time(now), token.text.clone())).collect();
        let middle = tokens.len() / 2;
        tokens.select_nth_unstable_by_key(middle, |(idle_time, _)| *idle_time);
        for (_, text) in tokens.drain(middle..) {
            self.by_text.remove(&text);
        }
    }

    pub fn clear(&mut self) {
        self.by_text = HashMap::new();
        self.next_sweep_len = SWEEP_LEN_MIN;
    }

    /// Renews a token and returns its user; `None` if unknown or invalid. `password_hash` returns a
    /// user's current bcrypt hash.
    pub fn use_token<'a>(
        &self,
        token: &[u8],
        now: Instant,
        password_hash: impl FnOnce(&str) -> Option<&'a Bytes>,
    ) -> Option<Arc<str>> {
        let token = self.by_text.get(token)?;
        let is_valid = token.idle_time(now) < self.ttl
            && password_hash(&token.user) == Some(&token.password_hash);
        if !is_valid {
            return None;
        }
        token.renew(now);
        Some(Arc::clone(&token.user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static HASH: Bytes = Bytes::from_static(b"hash");

    fn token(text: &str, now: Instant) -> Arc<SimpleToken> {
        Arc::new(SimpleToken::new(Redacted(text.to_owned()), "alice".into(), HASH.clone(), now))
    }

    #[test]
    fn tokens_have_the_form_of_etcd() {
        let Redacted(a) = new_token(17).unwrap();
        let Redacted(b) = new_token(17).unwrap();
        assert_ne!(a, b);
        assert!(SimpleToken::is_well_formed(a.as_bytes()) && a.ends_with(".17"), "{a}");
        let letters = "abcdefghABCDEFGH";
        for wrong in ["", ".", ".x", ".1.2", ".+1", ".123456789012345678901"] {
            assert!(
                !SimpleToken::is_well_formed(format!("{letters}{wrong}").as_bytes()),
                "{wrong}"
            );
        }
        assert!(!SimpleToken::is_well_formed(b"abc.1") && !SimpleToken::is_well_formed(b""));
    }

    #[test]
    fn using_a_token_on_any_shard_renews_it() {
        let ttl = Duration::from_secs(10);
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut shards = [SimpleTokens::new(ttl, u64::MAX), SimpleTokens::new(ttl, u64::MAX)];
        let token = token("abc.7", start);
        assert!(!format!("{token:?}").contains("abc"));
        for shard in &mut shards {
            shard.insert(Arc::clone(&token), start);
        }
        let user = |shard: usize, seconds| {
            let hash = |user: &str| (user == "alice").then_some(&HASH);
            shards[shard].use_token(b"abc.7", at(seconds), hash)
        };
        assert_eq!(user(0, 9).as_deref(), Some("alice"));
        assert_eq!(user(1, 18).as_deref(), Some("alice"));
        assert_eq!(user(0, 28), None);
    }

    #[test]
    fn a_token_ends_with_the_user_and_with_its_password() {
        let now = Instant::now();
        let mut tokens = SimpleTokens::new(Duration::from_secs(10), u64::MAX);
        tokens.insert(token("abc.7", now), now);
        let other = Bytes::from_static(b"other");
        assert_eq!(tokens.use_token(b"abc.7", now, |_| None), None);
        assert_eq!(tokens.use_token(b"abc.7", now, |_| Some(&other)), None);
        assert!(tokens.use_token(b"abc.7", now, |_| Some(&HASH)).is_some());
        tokens.clear();
        assert_eq!(tokens.use_token(b"abc.7", now, |_| Some(&HASH)), None);
    }

    #[test]
    fn removes_expired_tokens_and_limits_their_number() {
        let start = Instant::now();
        let mut tokens = SimpleTokens::new(Duration::from_secs(10), u64::MAX);
        for number in 0..SWEEP_LEN_MIN {
            tokens.insert(token(&number.to_string(), start), start);
        }
        let later = start + Duration::from_secs(11);
        tokens.insert(token("new", later), later);
        assert_eq!(tokens.by_text.len(), 1);
        for number in 0..5 {
            tokens.insert(token(&number.to_string(), later), later);
        }
        tokens.forget_half(later);
        assert_eq!(tokens.by_text.len(), 3);
        let latest = later + Duration::from_secs(1);
        tokens.insert(token("fresh", latest), latest);
        tokens.forget_half(latest);
        assert_eq!(tokens.by_text.len(), 2);
        assert!(tokens.by_text.values().any(|token| token.idle_time(latest).is_zero()));
    }

    #[test]
    fn a_flood_of_logins_stays_within_the_limit_and_spares_other_users() {
        let start = Instant::now();
        let mut tokens = SimpleTokens::new(Duration::from_secs(10), 100 * TOKEN_BYTES);
        let other = SimpleToken::new(Redacted("bob's".into()), "bob".into(), HASH.clone(), start);
        tokens.insert(Arc::new(other), start);
        let later = start + Duration::from_secs(1);
        for number in 0..1000 {
            tokens.insert(token(&number.to_string(), later), later);
            assert!(tokens.by_text.len() <= 100);
        }
        assert_eq!(tokens.use_token(b"bob's", later, |_| Some(&HASH)).as_deref(), Some("bob"));
    }
}
