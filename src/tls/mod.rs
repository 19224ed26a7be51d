//! TLS: certificates, keys, checks of the other side's certificate, and the encrypted stream.
//!
//! ```text
//! flags ─> Settings ─> Identity::load ─> rustls configurations ─> Stream::accept, Stream::connect
//!                          └─ reads the files again when they change
//! ```
//!
//! `rustls` does the cryptography, and `trusted` finds certificate chains. `constraints` has Go's rules for them, `rules` has
//! etcd's (names, revocations), and `verifier` applies both. `pem` reads the files.
//!
//! A stream works on any [`AsyncRead`](futures_lite::io::AsyncRead) and [`AsyncWrite`](futures_lite::io::AsyncWrite).

pub mod authority;
mod ciphers;
mod constraints;
mod error;
mod identity;
mod names;
mod pem;
mod remote;
mod rules;
mod settings;
mod stream;
#[cfg(test)]
mod tests;
mod trusted;
mod verifier;
mod watch;

pub use self::ciphers::{CipherSuite, Version};
pub use self::error::{Cause, Error, Role};
pub use self::identity::Identity;
pub use self::names::Names;
pub use self::remote::{Resolver, check_remote};
pub use self::settings::{ServerDomain, Settings};
pub use self::stream::{Encrypted, HANDSHAKE_RECORD, Stream};
pub use self::watch::watch;
