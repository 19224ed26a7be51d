//! Passwords and their bcrypt hashes.
//!
//! bcrypt is slow on purpose, so callers use another thread, with a permit for its bounded queue. A
//! correct password is remembered for a while by a keyed hash, until its user's bcrypt hash
//! changes. If many clients log in as the same user at once, the password is compared once, and all
//! wait for the result.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};
use urd_base::error::Unavailable;

/// Most passwords that one shard may queue for hashing or comparison on the bcrypt thread.
const BCRYPT_QUEUE_MAX: usize = 64;
const CACHED_MAX: usize = 1024;
const CACHED_SECONDS: u64 = 300;

/// A shard's cache of verified passwords, for either v2's or v3's users.
pub struct Passwords {
    /// Random keys for the two 64-bit halves of a password's digest, so that clients cannot find a
    /// collision.
    digest_keys: [RandomState; 2],
    cache: RefCell<HashMap<String, CachedPassword>>,
    /// The bcrypt comparisons in progress. Concurrent logins with the same user and password share
    /// one.
    attempts: RefCell<HashMap<Attempt, Weak<OnceCell<bool>>>>,
    bcrypt_queue_slots: Semaphore,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            digest_keys: Default::default(),
            cache: RefCell::default(),
            attempts: RefCell::default(),
            bcrypt_queue_slots: Semaphore::new(BCRYPT_QUEUE_MAX),
        }
    }
}

/// A user, its bcrypt hash, and the digest of the password that is compared with it.
type Attempt = (String, Bytes, [u64; 2]);

struct CachedPassword {
    hash: Bytes,
    digest: [u64; 2],
    expires_at: u64,
}

/// Keeps the cached password hashes out of debug output.
impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").finish_non_exhaustive()
    }
}

impl Passwords {
    /// Longest password. bcrypt ignores further bytes, and etcd rejects longer passwords.
    pub const BYTES_MAX: usize = 72;

    /// A fast hash of `password` with this cache's random keys. The cache stores it instead of the
    /// password.
    fn digest(&self, password: &[u8]) -> [u64; 2] {
        self.digest_keys.each_ref().map(|key| key.hash_one(password))
    }

    /// Checks a password against a user's bcrypt hash. `compare` runs bcrypt, unless the password
    /// is cached or already being compared. `now` is in seconds. Fails if the bcrypt queue is full.
    pub async fn verify<F: Future<Output = bool>>(
        &self,
        user: &str,
        hash: &Bytes,
        password: &[u8],
        now: u64,
        compare: impl FnOnce() -> F,
    ) -> Result<bool, Unavailable> {
        if self.is_cached(user, hash, password, now) {
            return Ok(true);
        }
        let shared_result =
            self.shared_comparison((user.to_owned(), hash.clone(), self.digest(password)));
        let compared = shared_result.get_or_try_init(|| async {
            let _permit = self.try_bcrypt_permit().ok_or(Unavailable::TooManyRequests)?;
            let is_match = compare().await;
            if is_match {
                self.cache_verified(user, hash.clone(), password, now);
            }
            Ok(is_match)
        });
        compared.await.copied()
    }

    fn shared_comparison(&self, attempt: Attempt) -> Rc<OnceCell<bool>> {
        let mut attempts = self.attempts.borrow_mut();
        if let Some(running) = attempts.get(&attempt).and_then(Weak::upgrade) {
            return running;
        }
        // Forget the comparisons for which no caller waits any more.
        attempts.retain(|_, cell| cell.strong_count() > 0);
        let cell = Rc::default();
        attempts.insert(attempt, Rc::downgrade(&cell));
        cell
    }

    fn is_cached(&self, user: &str, hash: &[u8], password: &[u8], now: u64) -> bool {
        self.cache.borrow().get(user).is_some_and(|entry| {
            entry.hash == hash && entry.digest == self.digest(password) && now < entry.expires_at
        })
    }

    fn cache_verified(&self, user: &str, hash: Bytes, password: &[u8], now: u64) {
        let mut cache = self.cache.borrow_mut();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        let digest = self.digest(password);
        let expires_at = now + CACHED_SECONDS;
        cache.insert(user.to_owned(), CachedPassword { hash, digest, expires_at });
    }

    /// Reserves a slot in the bcrypt thread's queue, unless it is full.
    pub fn try_bcrypt_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.bcrypt_queue_slots.try_acquire().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    #[test]
    fn a_known_password_ends_with_its_hash_and_with_time() {
        let passwords = Passwords::default();
        let knows =
            |hash: &[u8], password: &[u8], now| passwords.is_cached("a", hash, password, now);
        assert!(!knows(b"h", b"right", 0));
        passwords.cache_verified("a", Bytes::from_static(b"h"), b"right", 0);
        assert!(knows(b"h", b"right", CACHED_SECONDS - 1));
        assert!(!knows(b"h", b"right", CACHED_SECONDS));
        assert!(!knows(b"h", b"wrong", 0));
        assert!(!knows(b"other", b"right", 0));
        assert!(!passwords.is_cached("b", b"h", b"right", 0));
        assert_eq!(format!("{passwords:?}"), "Passwords { .. }");
    }

    #[test]
    fn equal_attempts_are_compared_once() {
        let passwords = Passwords::default();
        let compared = &Cell::new(0);
        let hash = Bytes::from_static(b"h");
        let attempt = |user: &'static str, password: &'static [u8]| {
            passwords.verify(user, &hash, password, 0, move || async move {
                futures_lite::future::yield_now().await;
                compared.set(compared.get() + 1);
                password == b"right"
            })
        };
        futures_lite::future::block_on(async {
            let mut attempts: Vec<_> =
                (0..BCRYPT_QUEUE_MAX * 2).map(|_| Box::pin(attempt("a", b"right"))).collect();
            poll_fn(|context| {
                attempts.retain_mut(|attempt| {
                    let answer = attempt.as_mut().poll(context);
                    assert!(matches!(answer, Poll::Pending | Poll::Ready(Ok(true))));
                    answer.is_pending()
                });
                if attempts.is_empty() { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            assert_eq!((attempt("a", b"right").await, compared.get()), (Ok(true), 1));
            assert_eq!((attempt("a", b"wrong").await, compared.get()), (Ok(false), 2));
            assert_eq!((attempt("b", b"right").await, compared.get()), (Ok(true), 3));
        });
    }

    #[test]
    fn the_queue_is_bounded() {
        let passwords = Passwords::default();
        let places: Vec<_> =
            (0..BCRYPT_QUEUE_MAX).map(|_| passwords.try_bcrypt_permit().unwrap()).collect();
        assert!(passwords.try_bcrypt_permit().is_none());
        drop(places);
        assert!(passwords.try_bcrypt_permit().is_some());
    }
}
