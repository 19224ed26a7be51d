//! Why a member got no connection to a peer, or no response from it.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The error with which a member under repair responds to its peers. A failed response has only a
/// text, so this one is part of the peer protocol, and must never change.
pub const REPAIRING_RESPONSE: &str = "the member repairs its files";

/// Decisions depend on the cause. The text is for people.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct LinkFailure {
    pub cause: LinkCause,
    pub text: String,
}

impl LinkFailure {
    pub fn other(text: impl Into<String>) -> Self {
        Self { cause: LinkCause::Other, text: text.into() }
    }
}

/// Members send the numbers to each other, and the names to `urdctl` and the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkCause {
    /// One side has refused the other's certificate or TLS settings, so a process runs at the peer's address.
    Tls = 1,
    Repairing = 2,
    #[serde(other)]
    Other = 3,
}

impl LinkCause {
    pub fn from_number(number: u32) -> Option<Self> {
        [Self::Tls, Self::Repairing, Self::Other].into_iter().find(|it| *it as u32 == number)
    }

    /// A peer's failed response has only a text.
    pub fn of_failed_response(text: &str) -> Self {
        if text == REPAIRING_RESPONSE { Self::Repairing } else { Self::Other }
    }
}
