//! The objects of a bucket, and reading them.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use age::{DecryptError, Decryptor, Identity, IdentityFile};

use super::BucketAddress;
use super::client::BucketClient;
use crate::archive::catalogue::{ArchiveFile, Catalogue};
use crate::archive::file::Error;
use crate::archive::input::Input;

/// A key of `age` that decrypts archive objects.
pub(in crate::archive) type PrivateKey = Box<dyn Identity + Send + Sync>;

/// The end of an encrypted object's name.
pub(super) const ENCRYPTED: &str = ".age";
/// Objects are downloaded from the bucket in ranges of this size, one for each request.
const BLOCK_BYTES: u64 = 8 << 20;

/// The archive file that the object `name` holds. `None` for other objects.
pub(super) fn piece_of(name: &str) -> Option<ArchiveFile> {
    ArchiveFile::parse(name.strip_suffix(ENCRYPTED).unwrap_or(name))
}

pub(in crate::archive) struct BucketListing {
    client: BucketClient,
    pub(in crate::archive) catalogue: Catalogue,
    /// The size in bytes of each object, by name.
    sizes: BTreeMap<String, u64>,
}

impl BucketListing {
    pub(in crate::archive) fn of(address: &BucketAddress) -> Result<Self, Error> {
        let client = BucketClient::new(address)?;
        let sizes: BTreeMap<String, u64> = client.list("", None)?.into_iter().collect();
        let catalogue = sizes.keys().filter_map(|name| piece_of(name)).collect();
        Ok(Self { client, catalogue, sizes })
    }

    /// The name and the size in bytes of the bucket's object that holds the archive file `piece`.
    fn object(&self, piece: &ArchiveFile) -> (String, u64) {
        let encrypted = piece.name() + ENCRYPTED;
        let name = if self.sizes.contains_key(&encrypted) { encrypted } else { piece.name() };
        let bytes = self.sizes.get(&name).copied().unwrap_or(0);
        (name, bytes)
    }

    /// Opens an archive file in the bucket. Returns its URL, and a reader that decrypts it if it is encrypted.
    pub(in crate::archive) fn open(
        &self,
        piece: &ArchiveFile,
        identities: &[PrivateKey],
    ) -> Result<(std::path::PathBuf, Box<dyn Input>), Error> {
        let (name, bytes) = self.object(piece);
        let url = self.client.address.object(&name);
        let is_encrypted = name.ends_with(ENCRYPTED);
        let object =
            Object { client: self.client.clone(), name, bytes, offset: 0, block: (0, Vec::new()) };
        if !is_encrypted {
            return Ok((url, Box::new(object)));
        }
        let identities = identities.iter().map(|it| &**it as &dyn Identity);
        let is_given = identities.len() > 0;
        match Decryptor::new(object).and_then(|it| it.decrypt(identities)) {
            Ok(content) => Ok((url, Box::new(content))),
            Err(DecryptError::NoMatchingKeys) => Err(Error::NoKey { file: url, is_given }),
            Err(DecryptError::Io(error)) => Err(Error::reading(&url, error)),
            Err(error) => Err(Error::damaged(&url, error)),
        }
    }
}

/// Reads the private keys in a file that `age-keygen` has written.
pub(in crate::archive) fn read_identities(path: &Path) -> Result<Vec<PrivateKey>, Error> {
    let text = std::fs::read_to_string(path).map_err(Error::io("read", path))?;
    let lines: Vec<&str> = text.trim_start_matches('\u{feff}').lines().map(str::trim).collect();
    let file = IdentityFile::from_buffer(lines.join("\n").as_bytes()).ok();
    // Drop the parse error of `age`: it could quote a part of a private key, which must not be logged.
    let found = file.and_then(|it| it.into_identities().ok()).filter(|it| !it.is_empty());
    let reason =
        || io::Error::other("it must have private keys as age-keygen writes them, one on a line");
    found.ok_or_else(|| Error::io("read", path)(reason()))
}

/// Downloads an object in blocks, so that only one block is repeated after a broken connection.
struct Object {
    client: BucketClient,
    name: String,
    bytes: u64,
    offset: u64,
    /// The most recently downloaded range of the object: its offset and its bytes.
    block: (u64, Vec<u8>),
}

impl Read for Object {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.offset >= self.bytes {
            return Ok(0);
        }
        let begin = self.offset / BLOCK_BYTES * BLOCK_BYTES;
        if self.block.0 != begin || self.block.1.is_empty() {
            let block = self.client.get(&self.name, begin..self.bytes.min(begin + BLOCK_BYTES));
            self.block = (begin, block.map_err(Error::into_source)?);
        }
        let read =
            self.block.1.get((self.offset - begin) as usize..).unwrap_or_default().read(out)?;
        self.offset += read as u64;
        Ok(read)
    }
}

impl Seek for Object {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(by) => self.bytes.checked_add_signed(by),
            SeekFrom::Current(by) => self.offset.checked_add_signed(by),
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}
