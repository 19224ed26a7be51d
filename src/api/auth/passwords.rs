//! Passwords and their bcrypt hashes.
//!
//! bcrypt is slow on purpose, so it runs on another thread, for one password at a time. The others
//! wait in a [`FairQueue`] for as long as their callers do. The result of a comparison is cached for
//! a while, so many clients that log in with the same password need only one.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use urd_base::mutex::Mutex;

use crate::fair_queue::{FairQueue, Place, Requester};

/// Most results of each kind, matches and mismatches, that are cached.
const CACHED_MAX: usize = 4096;
const CACHED_SECONDS: u64 = 300;

/// A shard's queue for bcrypt and its cache of results, for the users of both v2 and v3.
#[derive(Default)]
pub struct Passwords {
    /// Random keys for the two halves of a [`Digest`], so that clients cannot find a collision.
    digest_keys: [RandomState; 2],
    cache: Arc<Mutex<Cache>>,
    queue: FairQueue,
}

/// A fast keyed hash of a bcrypt hash and a password. The cache stores it instead of the password.
type Digest = [u64; 2];

/// The times at which cached results expire. Mismatches are apart, so that wrong passwords cannot
/// evict correct ones.
#[derive(Default)]
struct Cache {
    matches: HashMap<Digest, u64>,
    mismatches: HashMap<Digest, u64>,
}

/// Keeps the digests out of debug output.
impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").finish_non_exhaustive()
    }
}

impl Passwords {
    /// Longest password. bcrypt ignores further bytes, and etcd rejects longer passwords.
    pub const BYTES_MAX: usize = 72;

    fn digest(&self, hash: &[u8], password: &[u8]) -> Digest {
        self.digest_keys.each_ref().map(|key| key.hash_one((hash, password)))
    }

    /// Whether a password matches a bcrypt hash, if that is cached. `now` is in seconds.
    pub fn cached(&self, hash: &[u8], password: &[u8], now: u64) -> Option<bool> {
        let digest = self.digest(hash, password);
        self.cache.lock().get(&digest, now)
    }

    /// Checks a password against a bcrypt hash. Unless the result is cached by the time of this
    /// request's turn, `compare` has to run bcrypt and to finish the [`Comparison`].
    pub async fn verify<F: Future<Output = bool>>(
        &self,
        requester: &Requester,
        hash: &[u8],
        password: &[u8],
        now: impl Fn() -> u64,
        compare: impl FnOnce(Comparison) -> F,
    ) -> bool {
        let digest = self.digest(hash, password);
        let cached = || self.cache.lock().get(&digest, now());
        if let Some(is_match) = cached() {
            return is_match;
        }
        match self.queue.enter_unless(requester, cached).await {
            Err(is_match) => is_match,
            Ok(_place) => {
                let cache = Arc::clone(&self.cache);
                let expires_at = now() + CACHED_SECONDS;
                compare(Comparison { digest, expires_at, cache, _place }).await
            }
        }
    }

    /// Waits for the turn to hash a new password. The thread that hashes must keep the result.
    pub async fn wait_to_hash(&self, requester: &Requester) -> Place {
        self.queue.enter(requester).await
    }
}

/// The turn to compare one password. It moves to bcrypt's thread, because the caller may stop
/// waiting: the next comparison must still wait for this one, and a retry must find its result.
/// Otherwise no login would succeed once the queue is as long as the clients' deadlines.
pub struct Comparison {
    digest: Digest,
    expires_at: u64,
    cache: Arc<Mutex<Cache>>,
    _place: Place,
}

impl Comparison {
    /// Caches `is_match`, and returns it.
    pub fn finish(self, is_match: bool) -> bool {
        let mut cache = self.cache.lock();
        let results = if is_match { &mut cache.matches } else { &mut cache.mismatches };
        if results.len() >= CACHED_MAX {
            results.clear();
        }
        results.insert(self.digest, self.expires_at);
        is_match
    }
}

impl Cache {
    fn get(&self, digest: &Digest, now: u64) -> Option<bool> {
        let is_in = |results: &HashMap<Digest, u64>| {
            results.get(digest).is_some_and(|expires_at| now < *expires_at)
        };
        is_in(&self.matches).then_some(true).or_else(|| is_in(&self.mismatches).then_some(false))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::{pending, ready};
    use std::task::{Context, Poll, Waker};

    use futures_lite::future::block_on;

    use super::*;

    #[test]
    fn a_result_ends_with_its_hash_and_with_time() {
        let passwords = Passwords::default();
        let requester = Requester::default();
        for (password, is_match) in [(b"right", true), (b"wrong", false)] {
            assert_eq!(passwords.cached(b"h", password, 0), None);
            let compare = |it: Comparison| ready(it.finish(is_match));
            assert_eq!(
                block_on(passwords.verify(&requester, b"h", password, || 0, compare)),
                is_match
            );
            assert_eq!(passwords.cached(b"h", password, CACHED_SECONDS - 1), Some(is_match));
            assert_eq!(passwords.cached(b"h", password, CACHED_SECONDS), None);
            assert_eq!(passwords.cached(b"other", password, 0), None);
        }
        assert_eq!(format!("{passwords:?}"), "Passwords { .. }");
    }

    #[test]
    fn abandoned_and_repeated_logins_are_not_compared() {
        let passwords = Passwords::default();
        let requester = Requester::default();
        let context = &mut Context::from_waker(Waker::noop());
        let running = RefCell::new(Vec::new());
        let log_in = |password: &'static [u8]| {
            Box::pin(passwords.verify(
                &requester,
                b"h",
                password,
                || 0,
                |comparison| {
                    running.borrow_mut().push(comparison);
                    pending()
                },
            ))
        };
        let mut abandoned = [log_in(b"right"), log_in(b"wrong")];
        let mut repeated: Vec<_> = (0..300).map(|_| log_in(b"right")).collect();
        let mut all = abandoned.iter_mut().chain(&mut repeated);
        assert!(all.all(|login| login.as_mut().poll(context).is_pending()));
        drop(abandoned);
        // The first comparison goes on without its caller.
        assert!(repeated[0].as_mut().poll(context).is_pending());
        assert_eq!(running.borrow().len(), 1);
        running.borrow_mut().remove(0).finish(true);
        for login in &mut repeated {
            assert_eq!(login.as_mut().poll(context), Poll::Ready(true));
        }
        assert!(running.borrow().is_empty());
    }
}
