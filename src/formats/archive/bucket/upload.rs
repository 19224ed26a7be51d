//! Encrypts and uploads one object. It appears in the bucket only when it is complete.

use std::cell::RefCell;
use std::io::{self, Write};
use std::rc::Rc;

use age::stream::StreamWriter;
use age::{Encryptor, Recipient};

use super::client::BucketClient;
use super::listing::ENCRYPTED;
use crate::archive::catalogue::ArchiveFile;
use crate::archive::file::Error;

/// Smallest part size of a multipart upload. S3 takes 10,000 parts, each but the last of at least 5 MiB.
const PART_BYTES_MIN: u64 = 8 << 20;
const PARTS: u64 = 5_000;

/// The public keys of `--archive-recipient`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recipients(Vec<String>);

impl Recipients {
    pub fn parse(keys: &[String]) -> Result<Self, String> {
        let recipients = Self(keys.iter().map(|key| key.trim().to_owned()).collect());
        recipients.encryptor()?;
        Ok(recipients)
    }

    /// An `age` encryptor for the public keys of `--archive-recipient`. `None` if there are no such keys.
    fn encryptor(&self) -> Result<Option<Encryptor>, String> {
        if self.is_empty() {
            return Ok(None);
        }
        #[expect(deprecated, reason = "age-keygen makes such keys unless it is given -pq")]
        let parse = |key: &String| -> Option<Box<dyn Recipient>> {
            match key.parse::<age::x25519::Recipient>() {
                Ok(classic) => Some(Box::new(classic)),
                Err(_) => Some(Box::new(key.parse::<age::pq::Recipient>().ok()?)),
            }
        };
        let keys: Option<Vec<_>> = self.0.iter().map(parse).collect();
        let keys = keys.ok_or("each must be a public key of age, which begins with age1")?;
        let encryptor = Encryptor::with_recipients(keys.iter().map(|it| &**it))
            .map_err(|_| "either all keys or none must be post-quantum keys")?;
        Ok(Some(encryptor))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A checksum of the keys, whatever their order. It is 0 only without keys.
    pub(super) fn checksum(&self) -> u32 {
        let mut keys: Vec<String> = self.0.iter().map(|key| key.to_ascii_lowercase()).collect();
        keys.sort_unstable();
        keys.dedup();
        crc32fast::hash(keys.join(",").as_bytes()).max(u32::from(!self.is_empty()))
    }
}

/// Buffer for the bytes of an object that are not uploaded yet. The encryptor, if any, writes into it.
#[derive(Clone, Default)]
struct Pending(Rc<RefCell<Vec<u8>>>);

impl Write for Pending {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The upload of one object. If it is dropped before [`Upload::finish`], its parts are removed.
pub(super) struct Upload {
    client: BucketClient,
    name: String,
    pending: Pending,
    encrypting: Option<StreamWriter<Pending>>,
    part_bytes: usize,
    /// The id of the multipart upload, and the ETags of the parts that were sent. `None` while no multipart upload is open.
    parts: Option<(String, Vec<String>)>,
    bytes: u64,
}

const IN_MEMORY: &str = "invariant: a write to memory does not fail";

impl Upload {
    /// Begins the upload of the archive file `piece`. Its expected length, `bytes`, decides the multipart upload's part size.
    pub(super) fn begin(
        client: BucketClient,
        recipients: &Recipients,
        piece: &ArchiveFile,
        bytes: u64,
    ) -> Self {
        let pending = Pending::default();
        let encryptor = recipients.encryptor().expect("invariant: the keys were checked");
        let encrypting = encryptor.map(|it| it.wrap_output(pending.clone()).expect(IN_MEMORY));
        let name = piece.name() + if encrypting.is_some() { ENCRYPTED } else { "" };
        let part_bytes = PART_BYTES_MIN.max(bytes / PARTS) as usize;
        Self { client, name, pending, encrypting, part_bytes, parts: None, bytes: 0 }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        match &mut self.encrypting {
            Some(encrypting) => encrypting.write_all(bytes),
            None => self.pending.write_all(bytes),
        }
        .expect(IN_MEMORY);
    }

    /// Sends parts while more than a part is pending. Some object stores need all parts but the last to be equally long. May be
    /// called again after an error.
    pub(super) fn send_full_parts(&mut self) -> Result<(), Error> {
        while self.pending.0.borrow().len() > self.part_bytes {
            self.send_part(self.part_bytes)?;
        }
        Ok(())
    }

    /// Uploads the first `bytes` pending bytes as the next part. The first part begins S3's multipart upload.
    fn send_part(&mut self, bytes: usize) -> Result<(), Error> {
        let (id, tags) = match &mut self.parts {
            Some(parts) => parts,
            none => none.insert((self.client.begin_parts(&self.name)?, Vec::new())),
        };
        let mut pending = self.pending.0.borrow_mut();
        let number = u16::try_from(tags.len() + 1).unwrap_or(u16::MAX);
        tags.push(self.client.put_part(&self.name, id, number, &pending[..bytes])?);
        pending.drain(..bytes);
        self.bytes += bytes as u64;
        Ok(())
    }

    /// Sends the pending bytes and completes the upload. Returns the object's size. May be called again after an error.
    pub(super) fn finish(&mut self) -> Result<u64, Error> {
        if let Some(encrypting) = self.encrypting.take() {
            encrypting.finish().expect(IN_MEMORY);
        }
        self.send_full_parts()?;
        let rest = self.pending.0.borrow().len();
        if self.parts.is_none() {
            self.client.put(&self.name, &self.pending.0.borrow())?;
            return Ok(rest as u64);
        }
        if rest > 0 {
            self.send_part(rest)?;
        }
        if let Some((id, tags)) = &self.parts {
            self.client.finish_parts(&self.name, id, tags)?;
        }
        self.parts = None;
        Ok(self.bytes)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some((id, _)) = self.parts.take()
            && let Err(error) = self.client.abort_parts(&self.name, &id)
        {
            tracing::debug!("{error}");
        }
    }
}
