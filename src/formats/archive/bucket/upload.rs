//! Encrypts and uploads one object. It appears in the bucket only when it is complete.

use std::cell::RefCell;
use std::io::{self, Write};
use std::rc::Rc;

use age::stream::StreamWriter;
use urd_archive_settings::Recipients;

use super::client::BucketClient;
use super::listing::ENCRYPTED;
use crate::archive::catalogue::ArchiveFile;
use crate::archive::file::ArchiveFileError;

/// Smallest part size of a multipart upload. S3 takes 10,000 parts, each but the last of at least 5
/// MiB.
const PART_BYTES_MIN: u64 = 8 << 20;
/// The number of parts for an object of its expected size, if that is large. It is half of S3's
/// limit.
const PARTS_PLANNED: u64 = 5_000;

/// Buffer for the bytes of an object that are not uploaded yet. The encryptor, if any, writes into
/// it.
#[derive(Clone, Default)]
struct PendingBytes(Rc<RefCell<Vec<u8>>>);

impl Write for PendingBytes {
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
    pending: PendingBytes,
    encrypting_writer: Option<StreamWriter<PendingBytes>>,
    part_bytes: usize,
    /// `None` before the first part, and after the upload is complete.
    multipart: Option<Multipart>,
    sent_bytes: u64,
}

/// A multipart upload that is open at the server.
struct Multipart {
    upload_id: String,
    /// The ETags of the parts that were sent, in their order.
    etags: Vec<String>,
}

const IN_MEMORY: &str = "invariant: a write to memory does not fail";

impl Upload {
    /// `expected_bytes` determines the part size.
    pub(super) fn begin(
        client: BucketClient,
        recipients: &Recipients,
        file: &ArchiveFile,
        expected_bytes: u64,
    ) -> Self {
        let pending = PendingBytes::default();
        let encryptor = recipients.encryptor().expect("invariant: the keys were checked");
        let encrypting_writer =
            encryptor.map(|it| it.wrap_output(pending.clone()).expect(IN_MEMORY));
        let name = file.name() + if encrypting_writer.is_some() { ENCRYPTED } else { "" };
        let part_bytes = PART_BYTES_MIN.max(expected_bytes / PARTS_PLANNED) as usize;
        Self {
            client,
            name,
            pending,
            encrypting_writer,
            part_bytes,
            multipart: None,
            sent_bytes: 0,
        }
    }

    /// Only buffers the bytes.
    pub(super) fn write(&mut self, bytes: &[u8]) {
        match &mut self.encrypting_writer {
            Some(encrypting_writer) => encrypting_writer.write_all(bytes),
            None => self.pending.write_all(bytes),
        }
        .expect(IN_MEMORY);
    }

    /// Sends parts while more than a part is pending. Some object stores need all parts but the
    /// last to be equally long. May be called again after an error.
    pub(super) fn send_full_parts(&mut self) -> Result<(), ArchiveFileError> {
        while self.pending.0.borrow().len() > self.part_bytes {
            self.send_part(self.part_bytes)?;
        }
        Ok(())
    }

    /// Uploads the first `part_bytes` pending bytes as the next part. The first part begins S3's
    /// multipart upload.
    fn send_part(&mut self, part_bytes: usize) -> Result<(), ArchiveFileError> {
        let Multipart { upload_id, etags } = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(Multipart {
                upload_id: self.client.begin_multipart(&self.name)?,
                etags: Vec::new(),
            }),
        };
        let mut pending = self.pending.0.borrow_mut();
        let part_number = u16::try_from(etags.len() + 1).unwrap_or(u16::MAX);
        etags.push(self.client.put_part(
            &self.name,
            upload_id,
            part_number,
            &pending[..part_bytes],
        )?);
        pending.drain(..part_bytes);
        self.sent_bytes += part_bytes as u64;
        Ok(())
    }

    /// Sends the pending bytes and completes the upload. Returns the object's size. May be called
    /// again after an error.
    pub(super) fn finish(&mut self) -> Result<u64, ArchiveFileError> {
        if let Some(encrypting_writer) = self.encrypting_writer.take() {
            encrypting_writer.finish().expect(IN_MEMORY);
        }
        self.send_full_parts()?;
        let pending_bytes = self.pending.0.borrow().len();
        // An object that fits into one part needs no multipart upload.
        if self.multipart.is_none() {
            self.client.put(&self.name, &self.pending.0.borrow())?;
            return Ok(pending_bytes as u64);
        }
        if pending_bytes > 0 {
            self.send_part(pending_bytes)?;
        }
        if let Some(Multipart { upload_id, etags }) = &self.multipart {
            self.client.complete_multipart(&self.name, upload_id, etags)?;
        }
        // The upload is complete, so dropping it must not abort it.
        self.multipart = None;
        Ok(self.sent_bytes)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(Multipart { upload_id, .. }) = self.multipart.take()
            && let Err(error) = self.client.abort_multipart(&self.name, &upload_id)
        {
            tracing::debug!("{error}");
        }
    }
}
