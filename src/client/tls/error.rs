//! Errors of certificates and their files.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use urd_base::ownership;

use super::period::OutOfDate;
use super::signature::SUPPORTED_KEYS;

/// The purpose of a TLS file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFileRole {
    /// A certificate chain, such as `--cert-file`.
    Certificate,
    /// A private key, such as `--key-file`.
    Key,
    /// Trusted CAs, such as `--trusted-ca-file`.
    Authorities,
    /// Certificate revocation lists, such as `--client-crl-file`.
    Revocations,
}

impl TlsFileRole {
    fn text(self) -> &'static str {
        match self {
            TlsFileRole::Certificate => "certificate file",
            TlsFileRole::Key => "key file",
            TlsFileRole::Authorities => "CA file",
            TlsFileRole::Revocations => "CRL file",
        }
    }
}

#[derive(Debug, Error)]
pub enum Error {
    #[error("cannot use the {} {}: {cause}", role.text(), path.display())]
    File { role: TlsFileRole, path: PathBuf, cause: TlsFileCause },
    /// The TLS settings are invalid, or contradict each other.
    #[error("cannot set up TLS: {0}")]
    Setup(String),
}

#[derive(Debug, Error)]
pub enum TlsFileCause {
    #[error("{error}{}", ownership::explain(path, error))]
    Unreadable {
        /// The unreadable file, kept so that the error message can explain a "permission denied".
        path: PathBuf,
        error: io::Error,
    },
    #[error("it has no PEM block \"{expected}\"{found}")]
    NoBlock {
        expected: &'static str,
        /// The end of the error text, which describes the file's actual content.
        found: String,
    },
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// A certificate cannot be read, or has a form that Go refuses.
    #[error("{0}")]
    Invalid(String),
    #[error(
        "the key is encrypted with a passphrase; `openssl pkey -in FILE -out NEW` removes the passphrase"
    )]
    Encrypted,
    #[error("unsupported key ({0}); {SUPPORTED_KEYS}")]
    UnsupportedKey(String),
    #[error("the key is damaged or of an unsupported kind; {SUPPORTED_KEYS}")]
    UnreadableKey,
    #[error("the key does not match the certificate in {}", certificate.display())]
    OtherKey { certificate: PathBuf },
    /// A TLS file is not reloaded, because its new content has a [`Flaw`] that the loaded version
    /// does not have.
    #[error(transparent)]
    Flawed(Flaw),
}

/// A defect in a certificate file that fails only the handshakes which depend on it. As in etcd, it
/// does not prevent startup.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Flaw {
    /// A chain's first certificate, or every certificate of a CA file, is expired or not yet valid.
    #[error("the certificate {0}")]
    OutOfDate(OutOfDate),
    /// A CA file has no certificate, so nobody is trusted.
    #[error("{0}")]
    Empty(String),
    /// The file has a damaged PEM block, which is skipped, or an unreadable certificate, which the
    /// peer will refuse.
    #[error("it is damaged: {0}")]
    Damaged(String),
}

/// A TLS file that is used although some handshakes will fail because of it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the {} {}: {flaw}", role.text(), path.display())]
pub struct Warning {
    pub role: TlsFileRole,
    pub path: PathBuf,
    pub flaw: Flaw,
}

impl From<Warning> for Error {
    fn from(Warning { role, path, flaw }: Warning) -> Self {
        Self::File { role, path, cause: TlsFileCause::Flawed(flaw) }
    }
}

impl Error {
    pub(super) fn file(role: TlsFileRole, path: &Path, cause: TlsFileCause) -> Self {
        Self::File { role, path: path.to_owned(), cause }
    }
}
