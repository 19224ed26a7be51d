//! The module `bucket` of a build without the feature `buckets`. It refuses all URLs and keys, so nothing else in it can run.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::archive::catalogue::{ArchiveFile, Catalogue};
use crate::archive::file::ArchiveFileError;
use crate::archive::input::Input;
use crate::archive::uploader::ArchiveStorage;

const BUILT_WITHOUT_BUCKETS: &str =
    "this binary has no support for buckets: build it without --no-default-features";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketAddress {}

impl BucketAddress {
    /// Refuses every URL: this build lacks the feature `buckets`.
    pub fn parse(_: &str) -> Result<Self, String> {
        Err(BUILT_WITHOUT_BUCKETS.to_owned())
    }
}

impl fmt::Display for BucketAddress {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

/// The public keys of `--archive-recipient`, of which a build without buckets accepts none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipients;

impl Recipients {
    /// Refuses any public key of `--archive-recipient`: only buckets are encrypted, and this build lacks them.
    pub fn parse(keys: &[String]) -> Result<Self, String> {
        if keys.is_empty() { Ok(Self) } else { Err(BUILT_WITHOUT_BUCKETS.to_owned()) }
    }

    /// Whether there are no public keys to encrypt for. A build without buckets accepts none.
    pub fn is_empty(&self) -> bool {
        true
    }
}

pub(super) enum PrivateKey {}

/// Refuses a file of private keys: only buckets are encrypted, and this build lacks them.
pub(super) fn read_identities(path: &Path) -> Result<Vec<PrivateKey>, ArchiveFileError> {
    Err(ArchiveFileError::io("use", path)(io::Error::other(BUILT_WITHOUT_BUCKETS)))
}

pub(super) struct BucketListing {
    address: BucketAddress,
    pub(super) catalogue: Catalogue,
}

impl BucketListing {
    pub(super) fn of(address: &BucketAddress) -> Result<Self, ArchiveFileError> {
        match *address {}
    }

    /// Cannot be called: in a build without buckets, `BucketAddress` has no values, so no listing exists.
    pub(super) fn open(
        &self,
        _: &ArchiveFile,
        _: &[PrivateKey],
    ) -> Result<(PathBuf, Box<dyn Input>), ArchiveFileError> {
        match self.address {}
    }
}

/// Cannot be called: in a build without buckets, `BucketAddress` has no values.
pub(super) fn storage(address: BucketAddress, _: Recipients) -> Box<dyn ArchiveStorage> {
    match address {}
}
