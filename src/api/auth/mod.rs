//! Passwords and tokens of etcd's v3 authentication, which prove the user of a request.
//!
//! - `passwords` compares passwords with their hashes, and remembers the result for a while.
//! - `password_file` reads root's first password.
//! - `simple`: tokens that the log assigns.
//! - `authenticator`: all of these for one shard.
//! - `jwt`: signed tokens with the name of their user.
//!
//! `store::auth` checks permissions. This module has no threads: the caller runs slow work, and
//! passes the time at which a token or password is checked.

mod authenticator;
mod jwt;
mod password_file;
mod passwords;
mod simple;

use std::sync::Arc;
use std::time::Duration;

use urd_config::auth::TokenOptions;

pub use self::authenticator::{Authenticator, Now, Proof};
pub use self::jwt::{Jwt, KeyError};
pub use self::password_file::{PasswordFileError, read_root_password};
pub use self::passwords::{Comparison, Passwords};
pub use self::simple::{SimpleToken, new_token};

/// The kind of tokens that a member uses.
#[derive(Debug)]
pub enum Tokens {
    /// No tokens are issued or accepted. Users can authenticate only with a TLS client certificate.
    None,
    /// Tokens that expire when they are not used for `ttl` (`--auth-token-ttl`).
    Simple {
        ttl: Duration,
    },
    Jwt(Arc<Jwt>),
}

impl Tokens {
    pub fn load(options: &TokenOptions) -> Result<Self, KeyError> {
        Ok(match options {
            TokenOptions::None => Self::None,
            TokenOptions::Simple { ttl } => Self::Simple { ttl: *ttl },
            TokenOptions::Jwt(options) => Self::Jwt(Arc::new(Jwt::load(options)?)),
        })
    }
}
