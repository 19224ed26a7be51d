//! A shard's cache of password checks for v2's users.

use crate::auth::Passwords;

#[derive(Debug)]
pub struct Logins {
    pub(super) passwords: Passwords,
    /// bcrypt's cost of new passwords.
    pub(super) bcrypt_cost: u32,
}

impl Logins {
    #[must_use]
    pub fn with_cost(cost: u32) -> Self {
        Self { passwords: Passwords::default(), bcrypt_cost: cost }
    }
}
