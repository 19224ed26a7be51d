//! Checks a password on the thread for bcrypt, for both v2 and v3.

use bytes::Bytes;
use urd_base::error::Unavailable;

use crate::auth::Passwords;
use crate::node::Tasks;

/// See [`Passwords::verify`].
pub(crate) async fn verify_password<N: Tasks>(
    node: &N,
    cache: &Passwords,
    user: &str,
    hash: &Bytes,
    password: &Bytes,
) -> Result<bool, Unavailable> {
    let password_copy = password.clone();
    let hash_copy = hash.clone();
    let compare = move || {
        let hash_copy = std::str::from_utf8(&hash_copy).unwrap_or_default();
        bcrypt::verify(&password_copy, hash_copy).unwrap_or(false)
    };
    cache.verify(user, hash, password, node.unix_seconds(), || node.compute(compare)).await
}
