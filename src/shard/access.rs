//! The settings with which each shard admits and authenticates clients.

use std::sync::Arc;

use urd_api::auth::{Authenticator, KeyError, Tokens};
use urd_config::Config;

/// Which clients a member serves, and how they prove who they are.
pub struct ClientAccess {
    tokens: Arc<Tokens>,
    bcrypt_cost: u32,
    token_bytes: u64,
}

impl ClientAccess {
    /// Reads the key files that `--auth-token` names.
    pub fn load(config: &Config, token_bytes: u64) -> Result<Self, KeyError> {
        Ok(Self {
            tokens: Arc::new(Tokens::load(&config.auth.tokens)?),
            bcrypt_cost: config.auth.bcrypt_cost,
            token_bytes,
        })
    }

    /// See [`Jwt::probe`](urd_api::auth::Jwt::probe).
    #[must_use]
    pub fn token_probe(&self) -> Option<Vec<u8>> {
        let Tokens::Jwt(jwt) = &*self.tokens else { return None };
        jwt.probe().map(<[u8]>::to_vec)
    }

    /// A new authenticator for one shard.
    pub fn authenticator(&self) -> Authenticator {
        Authenticator::new(Arc::clone(&self.tokens), self.bcrypt_cost, self.token_bytes)
    }
}
