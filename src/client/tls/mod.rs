//! TLS: certificates, keys, checks of the other side's certificate, and the encrypted stream.
//!
//! ```text
//! flags ─> Settings ─> TlsIdentity::load ─> rustls configurations ─> MaybeTlsStream::accept, MaybeTlsStream::connect
//!                          └─ reads the files again when they change
//! ```
//!
//! `rustls` runs the protocol. `verifier` checks the other side with Go's rules (`chain`) and with
//! etcd's (`rules`). `pem` reads the files, and `certificate` a certificate. `web` has the rules
//! for servers that are not members.
//!
//! A stream works on any [`AsyncRead`](futures_lite::io::AsyncRead) and
//! [`AsyncWrite`](futures_lite::io::AsyncWrite).

pub mod authority;
mod certificate;
mod chain;
mod ciphers;
mod constraints;
mod der;
mod error;
mod extensions;
mod failure;
mod identity;
mod names;
mod pem;
mod period;
mod policies;
mod records;
mod remote;
mod revocations;
mod rules;
mod server_name;
mod signature;
mod stream;
#[cfg(test)]
mod tests;
mod uri;
mod verifier;
mod watch;
mod web;

pub use self::certificate::certificate_public_key;
pub use self::error::{Error, Flaw, TlsFileCause, TlsFileRole, Warning};
pub use self::failure::{ALERT_RECEIVED, TlsFailure};
pub use self::identity::TlsIdentity;
pub use self::names::CertificateNames;
pub use self::period::{CertificateTime, OutOfDate};
pub use self::remote::{DnsLookups, check_remote};
pub use self::server_name::HANDSHAKE_RECORD;
pub use self::stream::{BoundedRead, Encrypted, MaybeTlsStream};
pub use self::verifier::check_client;
pub use self::watch::{CertificateExpiry, expiries, watch};
pub use self::web::web_tls_config;
pub use urd_settings::tls::{CipherSuite, TlsVersion};
pub use urd_settings::tls::{ServerDomain, Settings};
