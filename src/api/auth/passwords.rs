//! Passwords and their bcrypt hashes.
//!
//! bcrypt is slow on purpose, so callers use another thread, with a [`BcryptPermit`] for its bounded queue. A correct
//! password is remembered for a while by a keyed hash, until its user's bcrypt hash changes. If many clients log in as
//! the same user at once, the password is compared once, and all wait for the result.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::rc::{Rc, Weak};

use bytes::Bytes;
use tokio::sync::OnceCell;

/// Most passwords that one shard may queue for hashing or comparison on the bcrypt thread.
const WAITING_MAX: usize = 64;
const KNOWN_MAX: usize = 1024;
const KNOWN_SECONDS: u64 = 300;

/// A shard's cache of verified passwords, for either v2's or v3's users.
#[derive(Default)]
pub struct Passwords {
    /// Random keys for the two 64-bit halves of a password's digest, so that clients cannot find a collision.
    keys: [RandomState; 2],
    known: RefCell<HashMap<String, Known>>,
    /// The bcrypt comparisons in progress. Concurrent logins with the same user and password share one.
    attempts: RefCell<HashMap<Attempt, Weak<OnceCell<bool>>>>,
    /// Each [`BcryptPermit`] holds a clone, so the reference count gives their number.
    permits: Rc<()>,
}

/// A user, its bcrypt hash, and the digest of the password that is compared with it.
type Attempt = (String, Bytes, [u64; 2]);

struct Known {
    hash: Bytes,
    digest: [u64; 2],
    until: u64,
}

/// Keeps the cached password hashes out of debug output.
impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").field("waiting", &self.waiting()).finish_non_exhaustive()
    }
}

impl Passwords {
    /// Longest password. bcrypt ignores further bytes, and etcd rejects longer passwords.
    pub const BYTES_MAX: usize = 72;

    fn digest(&self, password: &[u8]) -> [u64; 2] {
        self.keys.each_ref().map(|key| key.hash_one(password))
    }

    /// Checks a password against a user's bcrypt hash. `compare` runs bcrypt; it is skipped if the password is cached or is being
    /// compared already. `now` is the time for the cache's expiry, in seconds. `None` if the bcrypt thread's queue is full.
    pub async fn verify<F: Future<Output = bool>>(
        &self,
        user: &str,
        hash: &Bytes,
        password: &[u8],
        now: u64,
        compare: impl FnOnce() -> F,
    ) -> Option<bool> {
        if self.knows(user, hash, password, now) {
            return Some(true);
        }
        let attempt = self.attempt((user.to_owned(), hash.clone(), self.digest(password)));
        let compared = attempt.get_or_try_init(|| async {
            // Hold a slot in the bcrypt thread's queue during the comparison.
            let _place = self.enter().ok_or(())?;
            let is_right = compare().await;
            if is_right {
                self.learn(user, hash.clone(), password, now);
            }
            Ok::<_, ()>(is_right)
        });
        compared.await.ok().copied()
    }

    /// The result cell of the running bcrypt comparison for this user and password, or a new cell if none is running.
    fn attempt(&self, attempt: Attempt) -> Rc<OnceCell<bool>> {
        let mut attempts = self.attempts.borrow_mut();
        if let Some(found) = attempts.get(&attempt).and_then(Weak::upgrade) {
            return found;
        }
        attempts.retain(|_, attempt| attempt.strong_count() > 0);
        let new = Rc::default();
        attempts.insert(attempt, Rc::downgrade(&new));
        new
    }

    fn knows(&self, user: &str, hash: &[u8], password: &[u8], now: u64) -> bool {
        self.known.borrow().get(user).is_some_and(|known| {
            known.hash == hash && known.digest == self.digest(password) && now < known.until
        })
    }

    /// Caches the digest of a password that bcrypt has verified against `hash`. A full cache is emptied first.
    fn learn(&self, user: &str, hash: Bytes, password: &[u8], now: u64) {
        let mut known = self.known.borrow_mut();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        let digest = self.digest(password);
        let until = now + KNOWN_SECONDS;
        known.insert(user.to_owned(), Known { hash, digest, until });
    }

    /// A permit to use the bcrypt thread. `None` if too many passwords wait.
    pub fn enter(&self) -> Option<BcryptPermit> {
        if self.waiting() >= WAITING_MAX {
            return None;
        }
        Some(BcryptPermit { _counted: Rc::clone(&self.permits) })
    }

    /// The number of permits in use.
    fn waiting(&self) -> usize {
        Rc::strong_count(&self.permits) - 1
    }
}

/// A slot in the bounded queue for the bcrypt thread. Dropping the permit frees the slot.
#[derive(Debug)]
pub struct BcryptPermit {
    _counted: Rc<()>,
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
        let knows = |hash: &[u8], password: &[u8], now| passwords.knows("a", hash, password, now);
        assert!(!knows(b"h", b"right", 0));
        passwords.learn("a", Bytes::from_static(b"h"), b"right", 0);
        assert!(knows(b"h", b"right", KNOWN_SECONDS - 1));
        assert!(!knows(b"h", b"right", KNOWN_SECONDS));
        assert!(!knows(b"h", b"wrong", 0));
        assert!(!knows(b"other", b"right", 0));
        assert!(!passwords.knows("b", b"h", b"right", 0));
        assert_eq!(format!("{passwords:?}"), "Passwords { waiting: 0, .. }");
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
                (0..WAITING_MAX * 2).map(|_| Box::pin(attempt("a", b"right"))).collect();
            poll_fn(|context| {
                attempts.retain_mut(|attempt| {
                    let answer = attempt.as_mut().poll(context);
                    assert!(matches!(answer, Poll::Pending | Poll::Ready(Some(true))));
                    answer.is_pending()
                });
                if attempts.is_empty() { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            assert_eq!((attempt("a", b"right").await, compared.get()), (Some(true), 1));
            assert_eq!((attempt("a", b"wrong").await, compared.get()), (Some(false), 2));
            assert_eq!((attempt("b", b"right").await, compared.get()), (Some(true), 3));
        });
    }

    #[test]
    fn the_queue_is_bounded() {
        let passwords = Passwords::default();
        let places: Vec<_> = (0..WAITING_MAX).map(|_| passwords.enter().unwrap()).collect();
        assert!(passwords.enter().is_none());
        drop(places);
        assert!(passwords.enter().is_some());
    }
}
