//! Errors of certificates and their files.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use urd_base::ownership;

use super::period::OutOfDate;
use super::signature::SUPPORTED_KEYS;

/// The purpose of a TLS file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `--cert-file` and the like.
    Certificate,
    /// `--key-file` and the like.
    Key,
    /// `--trusted-ca-file`.
    Authorities,
    /// `--client-crl-file`.
    Revocations,
}

impl Role {
    fn text(self) -> &'static str {
        match self {
            Role::Certificate => "certificate file",
            Role::Key => "key file",
            Role::Authorities => "CA file",
            Role::Revocations => "CRL file",
        }
    }
}

#[derive(Debug, Error)]
pub enum Error {
    #[error("cannot use the {} {}: {cause}", role.text(), path.display())]
    File { role: Role, path: PathBuf, cause: Cause },
    /// The settings contradict each other.
    #[error("cannot set up TLS: {0}")]
    Setup(String),
}

/// The reason why a file cannot be used.
#[derive(Debug, Error)]
pub enum Cause {
    #[error("{error}{}", ownership::explain(path, error))]
    Unreadable {
        /// The file, to explain a denied permission.
        path: PathBuf,
        error: io::Error,
    },
    /// The file has no block of the kind that is needed.
    #[error("it has no PEM block \"{expected}\"{found}")]
    NoBlock {
        expected: &'static str,
        /// The labels that the file has instead, as the end of a sentence.
        found: String,
    },
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// A certificate cannot be read, or has a form that Go refuses.
    #[error("{0}")]
    Invalid(String),
    #[error(
        "the key is encrypted with a passphrase; `openssl pkey -in FILE -out NEW` writes it without"
    )]
    Encrypted,
    /// The kind or size of the key is not supported.
    #[error("unsupported key ({0}); {SUPPORTED_KEYS}")]
    UnsupportedKey(String),
    #[error("the key is damaged or of an unsupported kind; {SUPPORTED_KEYS}")]
    UnreadableKey,
    #[error("the key does not match the certificate in {}", certificate.display())]
    OtherKey { certificate: PathBuf },
    /// A reload found a flaw that the file in use does not have.
    #[error(transparent)]
    Flawed(Flaw),
}

/// A fault that fails only the handshakes which depend on it. As in etcd, it does not prevent a start.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Flaw {
    /// No certificate of a CA file is valid now.
    #[error("the certificate {0}")]
    OutOfDate(OutOfDate),
    /// A CA file has no certificate, so nobody is trusted.
    #[error("{0}")]
    Empty(String),
    /// A part of the file is skipped, or the other side will refuse it.
    #[error("it is damaged: {0}")]
    Damaged(String),
}

/// A file with a flaw.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the {} {}: {flaw}", role.text(), path.display())]
pub struct Warning {
    pub role: Role,
    pub path: PathBuf,
    pub flaw: Flaw,
}

impl From<Warning> for Error {
    fn from(Warning { role, path, flaw }: Warning) -> Self {
        Self::File { role, path, cause: Cause::Flawed(flaw) }
    }
}

impl Error {
    pub(super) fn file(role: Role, path: &Path, cause: Cause) -> Self {
        Self::File { role, path: path.to_owned(), cause }
    }
}
