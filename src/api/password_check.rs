//! Runs bcrypt on another thread, for both v2 and v3. Dropping one of these futures before its turn
//! costs no bcrypt.

use bytes::Bytes;

use crate::auth::Comparison;
use crate::fair_queue::Requester;
use crate::node::Tasks;

/// See [`Passwords::verify`](crate::auth::Passwords::verify). The wait can be long, so the caller
/// must not keep a view meanwhile, and must check afterwards that the user still has this `hash`.
pub(crate) async fn verify_password<N: Tasks>(
    node: &N,
    requester: &Requester,
    hash: &Bytes,
    password: &[u8],
) -> bool {
    let compare = |comparison: Comparison| {
        let (password, hash) = (password.to_vec(), hash.clone());
        node.compute(move || {
            let hash = std::str::from_utf8(&hash).unwrap_or_default();
            comparison.finish(bcrypt::verify(&password, hash).unwrap_or(false))
        })
    };
    let passwords = &node.state().authenticator.passwords;
    passwords.verify(requester, hash, password, || node.unix_seconds(), compare).await
}

pub(crate) async fn hash_password<N: Tasks>(
    node: &N,
    requester: &Requester,
    password: String,
    cost: u32,
) -> bcrypt::BcryptResult<String> {
    let place = node.state().authenticator.passwords.wait_to_hash(requester).await;
    node.compute(move || {
        let _place = place;
        bcrypt::hash(password, cost)
    })
    .await
}
