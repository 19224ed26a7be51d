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

    /// Only for a failure that arrives without a cause: a failed response, or a report or diagnosis
    /// of release 0.4.0.
    pub fn from_received_text(text: &str) -> Self {
        match text {
            REPAIRING_RESPONSE => Self::Repairing,
            _ if text.contains(" certificate") => Self::Tls,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_earlier_releases_keep_their_causes() {
        for (text, cause) in [
            ("the member repairs its files", LinkCause::Repairing),
            ("m1:2380: the certificate or one of its CAs is revoked", LinkCause::Tls),
            ("m1:2380: Connection refused (os error 111)", LinkCause::Other),
        ] {
            assert_eq!(LinkCause::from_received_text(text), cause);
            assert_eq!(LinkCause::from_number(cause as u32), Some(cause));
        }
        assert_eq!(LinkCause::from_number(0), None);
    }
}
