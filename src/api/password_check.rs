//! Checks a password on the thread for bcrypt, for both v2 and v3.

use bytes::Bytes;

use crate::auth::Passwords;
use crate::node::Tasks;

/// Compares `password` with the bcrypt `hash` of a v2 or v3 user, unless it is among the `known` ones. `None` if the queue for
/// bcrypt is full.
pub(crate) async fn verify<N: Tasks>(
    node: &N,
    known: &Passwords,
    user: &str,
    hash: &Bytes,
    password: &Bytes,
) -> Option<bool> {
    let given = password.clone();
    let expected = hash.clone();
    let compare = move || {
        let expected = std::str::from_utf8(&expected).unwrap_or_default();
        bcrypt::verify(&given, expected).unwrap_or(false)
    };
    known.verify(user, hash, password, node.unix_seconds(), || node.compute(compare)).await
}
