//! A shard's cache of checks for the users of v2's requests.

use std::cell::Cell;

use crate::auth::Passwords;

/// See the module's page.
#[derive(Debug)]
pub struct Logins {
    pub(super) passwords: Passwords,
    /// bcrypt's cost of new passwords.
    pub(super) cost: u32,
    /// Start of the last linearizable read that has confirmed the users, in nanoseconds of Unix time.
    pub(super) confirmed: Cell<i64>,
}

impl Default for Logins {
    fn default() -> Self {
        Self::with_cost(Passwords::COST_DEFAULT)
    }
}

impl Logins {
    #[must_use]
    pub fn with_cost(cost: u32) -> Self {
        Self { passwords: Passwords::default(), cost, confirmed: Cell::new(0) }
    }
}
