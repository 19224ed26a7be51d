//! The bytes of a run or a segment: in the heap, or in a file with a checksum for each page.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use memmap2::Advice;
use urd_base::numbers::ByteReader;

use crate::damage::{Checked, Damage};
use crate::map::{DirectRead, MappedFile};

pub(crate) const PAGE_BYTES: usize = 4096;
const MAGIC: [u8; 4] = *b"urdf";
/// Size of a file's trailer: the length of the body, the checksum of the page checksums, and [`MAGIC`].
const TRAILER_BYTES: usize = 16;
/// Sequential readers request this much from the disk at a time.
const READ_AHEAD_BYTES: usize = 2 << 20;

/// How many more times reads may verify the checksum of an already verified page. `allow_rechecks` refills this budget.
static RECHECKS: AtomicI64 = AtomicI64::new(0);

/// Sets how many already verified pages the next reads verify again; call it at intervals. A mapped page can change when the
/// kernel reloads it from disk, but verifying its checksum at every read would double the cost of a look-up under full load.
pub fn allow_rechecks(pages: u32) {
    RECHECKS.store(pages.into(), Relaxed);
}

#[inline]
fn may_recheck() -> bool {
    RECHECKS.load(Relaxed) > 0 && RECHECKS.fetch_sub(1, Relaxed) > 0
}

/// Identifies a file and its contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileId {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// A checksum over all page checksums of the file, which identifies its contents.
    pub(crate) fingerprint: u32,
}

pub(crate) enum BlobStorage {
    Heap(Vec<u8>),
    Mapped(MappedFile),
}

impl BlobStorage {
    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Mapped(map) => map.bytes(),
        }
    }
}

pub(crate) struct Blob {
    storage: BlobStorage,
    body_bytes: usize,
    file: Option<Box<Origin>>,
}

struct Origin {
    id: FileId,
    /// The path of the blob's file, for error messages.
    name: String,
    /// A bit for each page of the body that has been verified.
    verified: Box<[AtomicU64]>,
    /// If set, [`Blob::get`] verifies no checksums.
    is_trusted: bool,
}

impl Blob {
    /// A blob that exists only in the heap, without checksums.
    pub(crate) fn in_memory(body: Vec<u8>) -> Self {
        Self { body_bytes: body.len(), storage: BlobStorage::Heap(body), file: None }
    }

    /// Reads the trailer of a file. No page is verified yet.
    pub(crate) fn of_file(name: String, number: u64, storage: BlobStorage) -> Checked<Self> {
        let bytes = storage.bytes().len();
        let fits = |(body, _): &(usize, u32)| *body < bytes && file_bytes(*body) == bytes;
        let Some((body_bytes, fingerprint)) = trailer(storage.bytes()).filter(fits) else {
            let offset = bytes.saturating_sub(TRAILER_BYTES);
            return Err(Damage::at(&name, offset, "the file does not end with a valid trailer"));
        };
        let verified = (0..body_bytes.div_ceil(64 * PAGE_BYTES)).map(|_| AtomicU64::new(0));
        let id = FileId { number, bytes: bytes as u64, fingerprint };
        let origin = Origin { id, name, verified: verified.collect(), is_trusted: false };
        Ok(Self { storage, body_bytes, file: Some(Box::new(origin)) })
    }

    /// Turns off the page checksums, so that a reader with its own checksums can read the intact parts of a damaged page.
    pub(crate) fn trusted(mut self) -> Self {
        if let Some(file) = &mut self.file {
            file.is_trusted = true;
        }
        self
    }

    pub(crate) fn file(&self) -> Option<FileId> {
        self.file.as_ref().map(|file| file.id)
    }

    pub(crate) fn len(&self) -> usize {
        self.body_bytes
    }

    /// The blob's size in the heap or on the disk, with any checksums and trailer.
    pub(crate) fn size(&self) -> u64 {
        self.all().len() as u64
    }

    #[inline]
    pub(crate) fn all(&self) -> &[u8] {
        self.storage.bytes()
    }

    #[cold]
    pub(crate) fn damage(&self, offset: usize, what: &str) -> Box<Damage> {
        Damage::at(self.file.as_ref().map_or("memory", |file| &file.name), offset, what)
    }

    /// Reads `range` of the blob's data without verifying page checksums, for a caller that has its own checksum.
    #[inline]
    pub(crate) fn unverified(&self, range: Range<usize>) -> Checked<&[u8]> {
        match self.all().get(range.clone()) {
            Some(bytes) if range.end <= self.body_bytes => Ok(bytes),
            _ => Err(self.damage(range.start, "a reference beyond the end of the file")),
        }
    }

    /// Reads `range` of the blob's data. Verifies a page's checksum at its first read, and at as many repeated reads as
    /// [`allow_rechecks`] allows.
    #[inline]
    pub(crate) fn get(&self, range: Range<usize>) -> Checked<&[u8]> {
        let bytes = self.unverified(range.clone())?;
        if let Some(file) = &self.file {
            for page in pages(&range) {
                let word = &file.verified[page / 64];
                let bit = 1 << (page % 64);
                if (word.load(Relaxed) & bit == 0 || may_recheck()) && !file.is_trusted {
                    if let Err(damage) = self.verify_page(page) {
                        // A prefetch ignores the error, so the next read must verify the page again.
                        word.fetch_and(!bit, Relaxed);
                        return Err(damage);
                    }
                    word.fetch_or(bit, Relaxed);
                }
            }
        }
        Ok(bytes)
    }

    /// Whether [`Blob::get`] has already read and verified the page that contains `offset`. Always true without a file.
    pub(crate) fn was_read(&self, offset: usize) -> bool {
        let page = offset / PAGE_BYTES;
        let word = self.file.as_ref().and_then(|file| file.verified.get(page / 64));
        word.is_none_or(|word| word.load(Relaxed) >> (page % 64) & 1 != 0)
    }

    /// Reads `range` of the blob's data for copying. Verifies the checksums of all its pages, even those verified before.
    pub(crate) fn verified(&self, range: Range<usize>) -> Checked<&[u8]> {
        let bytes = self.unverified(range.clone())?;
        if self.file.is_some() {
            for page in pages(&range) {
                self.verify_page(page)?;
            }
        }
        Ok(bytes)
    }

    /// Verifies that the bytes between the checksums and the trailer are zeros.
    pub(crate) fn verify_padding(&self) -> Checked<()> {
        if self.file.is_none() {
            return Ok(());
        }
        let all = self.all();
        let begin = self.body_bytes + 4 * self.body_bytes.div_ceil(PAGE_BYTES);
        let padding = &all[begin..all.len() - TRAILER_BYTES];
        match padding.iter().position(|byte| *byte != 0) {
            Some(at) => Err(self.damage(begin + at, "a byte that should be zero is not")),
            None => Ok(()),
        }
    }

    /// Reads the last `bytes` bytes of the blob's data, which end before the file's page checksums and trailer.
    pub(crate) fn footer(&self, bytes: usize) -> Checked<ByteReader<'_>> {
        let begin = self.len().checked_sub(bytes);
        let begin = begin.ok_or_else(|| self.damage(0, "the file is too short"))?;
        self.get(begin..self.len()).map(ByteReader)
    }

    #[inline(never)]
    fn verify_page(&self, page: usize) -> Checked<()> {
        let begin = page * PAGE_BYTES;
        if self.is_intact(begin, &self.all()[begin..]) {
            return Ok(());
        }
        Err(self.damage(begin, "the checksum of the page is wrong"))
    }

    /// Whether `bytes`, a copy of the page at offset `begin`, match that page's checksum.
    pub(crate) fn is_intact(&self, begin: usize, bytes: &[u8]) -> bool {
        let found = crc32fast::hash(&bytes[..PAGE_BYTES.min(self.body_bytes - begin)]);
        self.all()[self.body_bytes + 4 * (begin / PAGE_BYTES)..].starts_with(&found.to_le_bytes())
    }

    /// The file and the page-aligned range with which to read `range` by `O_DIRECT`. `None` if the last of these pages is in the
    /// page cache, or if direct I/O is not available.
    pub(crate) fn read_if_missing(&self, range: &Range<usize>) -> Option<DirectRead<'_>> {
        let BlobStorage::Mapped(map) = &self.storage else { return None };
        let Range { start, end } = pages(&(range.start..range.end.min(self.body_bytes)));
        if start >= end || map.is_cached((end - 1) * PAGE_BYTES) {
            return None;
        }
        Some((map.direct()?, start * PAGE_BYTES..end * PAGE_BYTES))
    }

    /// Asks the kernel to prefetch `range` of a mapped file into the page cache, without waiting for it.
    pub(crate) fn request(&self, range: Range<usize>) {
        if let BlobStorage::Mapped(map) = &self.storage {
            // Request 128 KiB at a time: the kernel limits how much it reads for one `madvise`.
            let step = 128 << 10;
            for begin in range.clone().step_by(step) {
                map.advise(Advice::WillNeed, begin..range.end.min(begin + step));
            }
        }
    }

    /// Prefetches the file in blocks of `READ_AHEAD_BYTES`, ahead of a sequential reader that moves from offset `from` to `to`.
    /// On entering a block it requests the next one; at the file's start it requests the current one too.
    #[inline]
    pub(crate) fn read_ahead(&self, from: usize, to: usize) {
        let before = from / READ_AHEAD_BYTES;
        let window = to / READ_AHEAD_BYTES;
        if from == 0 || before != window {
            let first = if from == 0 { window } else { window + 1 };
            self.request(first * READ_AHEAD_BYTES..self.len().min((window + 2) * READ_AHEAD_BYTES));
        }
    }

    pub(crate) fn expect_scattered_reads(&self, enabled: bool) {
        if let BlobStorage::Mapped(map) = &self.storage {
            map.advise(if enabled { Advice::Random } else { Advice::Normal }, 0..usize::MAX);
        }
    }
}

#[inline]
fn pages(range: &Range<usize>) -> Range<usize> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}

/// Parses the trailer in `last`, the end of a file: the data's length and the checksum of the page checksums. `None` if invalid.
pub(crate) fn trailer(last: &[u8]) -> Option<(usize, u32)> {
    let mut input = ByteReader(last.last_chunk::<TRAILER_BYTES>()?);
    let body_bytes = usize::try_from(input.u64()?).ok()?;
    let fingerprint = input.u32()?;
    if input.0 != MAGIC {
        return None;
    }
    Some((body_bytes, fingerprint))
}

fn file_bytes(body_bytes: usize) -> usize {
    (body_bytes + 4 * body_bytes.div_ceil(PAGE_BYTES) + TRAILER_BYTES).next_multiple_of(PAGE_BYTES)
}

/// Checksums the pages of a new file as they are produced, and appends the checksums and the trailer at the end.
#[derive(Default)]
pub(crate) struct Sealer {
    checksums: Vec<u8>,
    /// Number of bytes of the new file that were produced so far.
    pub(crate) offset: u64,
    /// A checksum over all page checksums of the new file. Valid only after `Sealer::finish`.
    pub(crate) fingerprint: u32,
}

impl Sealer {
    /// Takes all whole blocks of `unit` bytes from the front of `body`, records their page checksums, and returns them for
    /// writing. `unit` must be a multiple of the page size.
    pub(crate) fn take(&mut self, body: &mut Vec<u8>, unit: usize) -> Vec<u8> {
        if body.len() < unit {
            return Vec::new();
        }
        let rest = body.split_off(body.len() / unit * unit);
        self.add(body);
        std::mem::replace(body, rest)
    }

    /// Completes the file: appends the page checksums, the padding and the trailer to `last`, the end of the body.
    pub(crate) fn finish(&mut self, mut last: Vec<u8>) -> Vec<u8> {
        let before = self.offset as usize;
        self.add(&last);
        let body_bytes = self.offset as usize;
        self.fingerprint = crc32fast::hash(&self.checksums);
        last.extend_from_slice(&self.checksums);
        last.resize(file_bytes(body_bytes) - TRAILER_BYTES - before, 0);
        last.extend_from_slice(&self.offset.to_le_bytes());
        last.extend_from_slice(&self.fingerprint.to_le_bytes());
        last.extend_from_slice(&MAGIC);
        self.offset = (before + last.len()) as u64;
        last
    }

    /// Records the checksum of each page of `bytes`, the next part of the file's body. Only the last part may end within a page.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        assert!(self.offset.is_multiple_of(PAGE_BYTES as u64), "invariant: pieces are whole pages");
        let checksums =
            bytes.chunks(PAGE_BYTES).flat_map(|page| crc32fast::hash(page).to_le_bytes());
        self.checksums.extend(checksums);
        self.offset += bytes.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_fails_a_repeated_check_fails_all_later_reads() {
        let file = Sealer::default().finish(vec![7; PAGE_BYTES]);
        let mut blob = Blob::of_file("file".to_owned(), 1, BlobStorage::Heap(file)).unwrap();
        blob.get(0..1).unwrap();
        let BlobStorage::Heap(bytes) = &mut blob.storage else { unreachable!() };
        bytes[0] ^= 1;
        // Tests that run beside this one may use up the budget.
        while blob.get(0..1).is_ok() {
            allow_rechecks(1);
        }
        assert!(!blob.was_read(0));
        assert!(blob.get(0..1).is_err());
    }
}
