//! The bytes of a run or a segment, either on the heap or in a file.
//!
//! A file consists of the *body*, a checksum for each of its pages, zero padding, and a trailer. A
//! blob on the heap is just a body.

use std::ops::Range;

use memmap2::Advice;
use urd_base::numbers::ByteReader;

use crate::blocks::{SALT_BYTES, Salt};
use crate::damage::{Checked, Damage};
use crate::map::MappedFile;

pub(crate) const PAGE_BYTES: usize = 4096;
pub(crate) const PAGE_CHECKSUM_BYTES: usize = 4;
const MAGIC: [u8; 4] = *b"urdf";
/// Size of a file's trailer: the length of the body, the checksum of the page checksums, and
/// [`MAGIC`].
const TRAILER_BYTES: usize = 16;
/// Sequential readers request this much from the disk at a time. A log write may queue behind it.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// How many such requests they stay ahead.
const READ_AHEAD_BLOCKS: usize = 8;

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
    file: Option<Box<BlobFile>>,
}

struct BlobFile {
    id: FileId,
    /// The path, for error messages.
    name: String,
    skips_checks: bool,
}

impl Blob {
    pub(crate) fn in_memory(body: Vec<u8>) -> Self {
        Self { body_bytes: body.len(), storage: BlobStorage::Heap(body), file: None }
    }

    /// Checks the file's trailer, but no page yet.
    pub(crate) fn of_file(name: String, number: u64, storage: BlobStorage) -> Checked<Self> {
        let total_bytes = storage.bytes().len();
        let trailer = parse_trailer(storage.bytes())
            .filter(|it| it.body_bytes < total_bytes && file_bytes(it.body_bytes) == total_bytes);
        let Some(FileTrailer { body_bytes, fingerprint }) = trailer else {
            let offset = total_bytes.saturating_sub(TRAILER_BYTES);
            return Err(Damage::at(&name, offset, "the file does not end with a valid trailer"));
        };
        let id = FileId { number, bytes: total_bytes as u64, fingerprint };
        let file = BlobFile { id, name, skips_checks: false };
        Ok(Self { storage, body_bytes, file: Some(Box::new(file)) })
    }

    /// A manifest has no file number.
    pub(crate) fn of_manifest(name: String, storage: BlobStorage) -> Checked<Self> {
        Self::of_file(name, 0, storage)
    }

    /// Turns off the checks of a segment's slots and footer, so that a salvage can read the intact
    /// records of a damaged one. Those have their own checksums.
    pub(crate) fn without_checks(mut self) -> Self {
        if let Some(file) = &mut self.file {
            file.skips_checks = true;
        }
        self
    }

    /// Whether readers must verify what they read.
    #[inline(always)]
    pub(crate) fn needs_checks(&self) -> bool {
        self.file.as_ref().is_some_and(|file| !file.skips_checks)
    }

    /// `None` if the blob exists only in memory.
    pub(crate) fn file_id(&self) -> Option<FileId> {
        self.file.as_ref().map(|file| file.id)
    }

    /// The length of the body.
    pub(crate) fn len(&self) -> usize {
        self.body_bytes
    }

    /// The blob's size in the heap or on the disk, with any checksums and trailer.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.raw_bytes().len() as u64
    }

    /// All bytes of the blob, with any page checksums and trailer. Verifies nothing.
    #[inline]
    pub(crate) fn raw_bytes(&self) -> &[u8] {
        self.storage.bytes()
    }

    #[cold]
    pub(crate) fn damage(&self, offset: usize, what: &str) -> Box<Damage> {
        Damage::at(self.file.as_ref().map_or("memory", |file| &file.name), offset, what)
    }

    /// Reads from the body without verifying it, for a caller that has its own checksum.
    #[inline]
    pub(crate) fn read_unverified(&self, range: Range<usize>) -> Checked<&[u8]> {
        match self.raw_bytes().get(range.clone()) {
            Some(bytes) if range.end <= self.body_bytes => Ok(bytes),
            _ => Err(self.damage(range.start, "a reference beyond the end of the file")),
        }
    }

    /// Reads from the body, and verifies all pages that `range` overlaps.
    pub(crate) fn read(&self, range: Range<usize>) -> Checked<&[u8]> {
        let bytes = self.read_unverified(range.clone())?;
        if self.file.is_some() {
            for page in page_numbers(&range) {
                self.verify_page(page)?;
            }
        }
        Ok(bytes)
    }

    pub(crate) fn damaged_pages(&self) -> impl Iterator<Item = Box<Damage>> {
        let damaged = (0..self.len()).step_by(PAGE_BYTES).filter_map(|offset| {
            self.read_ahead(offset, offset + PAGE_BYTES);
            // Reading one byte verifies its whole page.
            self.read(offset..offset + 1).err()
        });
        damaged.chain(self.verify_end().err())
    }

    pub(crate) fn verify(&self) -> Checked<()> {
        self.damaged_pages().next().map_or(Ok(()), Err)
    }

    /// Verifies that the checksums match the trailer, and that the bytes between them are zeros. A
    /// repair must find all that a scrub finds, or the member would restart for it again and again.
    fn verify_end(&self) -> Checked<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let whole_file = self.raw_bytes();
        let padding_start =
            self.body_bytes + PAGE_CHECKSUM_BYTES * self.body_bytes.div_ceil(PAGE_BYTES);
        if crc32fast::hash(&whole_file[self.body_bytes..padding_start]) != file.id.fingerprint {
            return Err(self.damage(self.body_bytes, "the page checksums do not match the trailer"));
        }
        let padding = &whole_file[padding_start..whole_file.len() - TRAILER_BYTES];
        match padding.iter().position(|byte| *byte != 0) {
            Some(at) => Err(self.damage(padding_start + at, "a byte that should be zero is not")),
            None => Ok(()),
        }
    }

    /// The salt with which the body ends, if it has one.
    pub(crate) fn salt(&self) -> Checked<Option<Salt>> {
        Ok(self.numbers_before(self.len(), SALT_BYTES)?.u64().and_then(Salt::decode))
    }

    /// Reads the `bytes` bytes with which the body ends, or which precede its salt if it has one.
    pub(crate) fn footer(&self, bytes: usize) -> Checked<BlobFooter<'_>> {
        let salt = self.salt()?;
        let end = self.len() - if salt.is_some() { SALT_BYTES } else { 0 };
        Ok(BlobFooter { numbers: self.numbers_before(end, bytes)?, offset: end - bytes, salt })
    }

    fn numbers_before(&self, end: usize, bytes: usize) -> Checked<ByteReader<'_>> {
        let begin = end.checked_sub(bytes);
        let begin = begin.ok_or_else(|| self.damage(0, "the file is too short"))?;
        let read = if self.needs_checks() { Self::read } else { Self::read_unverified };
        read(self, begin..end).map(|unread| ByteReader { unread })
    }

    #[inline(never)]
    fn verify_page(&self, page: usize) -> Checked<()> {
        let page_offset = page * PAGE_BYTES;
        if self.is_page_intact(page_offset) {
            return Ok(());
        }
        Err(self.damage(page_offset, "the page checksum does not match"))
    }

    fn is_page_intact(&self, page_offset: usize) -> bool {
        let bytes = &self.raw_bytes()[page_offset..];
        let computed = crc32fast::hash(&bytes[..PAGE_BYTES.min(self.body_bytes - page_offset)]);
        self.raw_bytes()[self.body_bytes + PAGE_CHECKSUM_BYTES * (page_offset / PAGE_BYTES)..]
            .starts_with(&computed.to_le_bytes())
    }

    /// Asks the kernel to prefetch `range` of a mapped file into the page cache, without waiting
    /// for it.
    pub(crate) fn prefetch_from_disk(&self, range: Range<usize>) {
        if let BlobStorage::Mapped(map) = &self.storage {
            // Request 128 KiB at a time: the kernel limits how much it reads for one `madvise`.
            let step_bytes = 128 << 10;
            for begin in range.clone().step_by(step_bytes) {
                map.advise(Advice::WillNeed, begin..range.end.min(begin + step_bytes));
            }
        }
    }

    /// Prefetches the file in blocks of `READ_AHEAD_BYTES`, ahead of a sequential reader that moves
    /// from offset `from` to `to`.
    #[inline]
    pub(crate) fn read_ahead(&self, from: usize, to: usize) {
        let from_block = from / READ_AHEAD_BYTES;
        let to_block = to / READ_AHEAD_BYTES;
        if from == 0 || from_block != to_block {
            let requested_blocks = if from == 0 { 0 } else { from_block + READ_AHEAD_BLOCKS };
            let begin = requested_blocks.max(to_block) * READ_AHEAD_BYTES;
            let end = self.len().min((to_block + READ_AHEAD_BLOCKS) * READ_AHEAD_BYTES);
            if begin < end {
                self.prefetch_from_disk(begin..end);
            }
        }
    }

    /// Turns the kernel's read-ahead for a mapped file off (`true`, for random reads) or on.
    pub(crate) fn expect_scattered_reads(&self, enabled: bool) {
        if let BlobStorage::Mapped(map) = &self.storage {
            map.advise(if enabled { Advice::Random } else { Advice::Normal }, 0..usize::MAX);
        }
    }
}

pub(crate) struct BlobFooter<'a> {
    pub(crate) numbers: ByteReader<'a>,
    pub(crate) offset: usize,
    pub(crate) salt: Option<Salt>,
}

#[inline]
fn page_numbers(range: &Range<usize>) -> Range<usize> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}

pub(crate) struct FileTrailer {
    pub(crate) body_bytes: usize,
    fingerprint: u32,
}

pub(crate) fn parse_trailer(file_end: &[u8]) -> Option<FileTrailer> {
    let trailer = file_end.last_chunk::<TRAILER_BYTES>()?;
    let mut input = ByteReader { unread: trailer.strip_suffix(&MAGIC)? };
    Some(FileTrailer { body_bytes: input.u64()?.try_into().ok()?, fingerprint: input.u32()? })
}

/// The length of a file with `body_bytes` of data, with its page checksums, padding and trailer.
fn file_bytes(body_bytes: usize) -> usize {
    (body_bytes + PAGE_CHECKSUM_BYTES * body_bytes.div_ceil(PAGE_BYTES) + TRAILER_BYTES)
        .next_multiple_of(PAGE_BYTES)
}

/// Checksums the pages of a new file as they are produced, and appends the checksums and the
/// trailer at the end.
#[derive(Default)]
pub(crate) struct FileChecksummer {
    checksums: Vec<u8>,
    pub(crate) produced_bytes: u64,
    /// Valid only after `finish`.
    pub(crate) fingerprint: u32,
}

impl FileChecksummer {
    /// Takes all whole blocks of `unit_bytes` from the front of `body`, records their page
    /// checksums, and returns them for writing. `unit_bytes` must be a multiple of the page size.
    pub(crate) fn take_whole_units(&mut self, body: &mut Vec<u8>, unit_bytes: usize) -> Vec<u8> {
        if body.len() < unit_bytes {
            return Vec::new();
        }
        let remainder = body.split_off(body.len() / unit_bytes * unit_bytes);
        self.add_pages(body);
        std::mem::replace(body, remainder)
    }

    /// Appends the page checksums, the padding and the trailer to `tail`, the rest of the body.
    pub(crate) fn finish(&mut self, mut tail: Vec<u8>) -> Vec<u8> {
        let tail_offset = self.produced_bytes as usize;
        self.add_pages(&tail);
        let body_bytes = self.produced_bytes as usize;
        self.fingerprint = crc32fast::hash(&self.checksums);
        tail.extend_from_slice(&self.checksums);
        tail.resize(file_bytes(body_bytes) - TRAILER_BYTES - tail_offset, 0);
        tail.extend_from_slice(&self.produced_bytes.to_le_bytes());
        tail.extend_from_slice(&self.fingerprint.to_le_bytes());
        tail.extend_from_slice(&MAGIC);
        self.produced_bytes = (tail_offset + tail.len()) as u64;
        tail
    }

    /// Checksums the next part of the body. Only the last part may end within a page.
    pub(crate) fn add_pages(&mut self, bytes: &[u8]) {
        assert!(
            self.produced_bytes.is_multiple_of(PAGE_BYTES as u64),
            "invariant: pieces are whole pages"
        );
        let checksums =
            bytes.chunks(PAGE_BYTES).flat_map(|page| crc32fast::hash(page).to_le_bytes());
        self.checksums.extend(checksums);
        self.produced_bytes += bytes.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checkpoint lists what the trailer had when the file was first opened, damaged or not.
    #[test]
    fn every_flipped_byte_is_found_without_the_checkpoint() {
        let file = FileChecksummer::default().finish(vec![7; 100]);
        for offset in 0..file.len() {
            let mut flipped = file.clone();
            flipped[offset] ^= 1;
            let blob = Blob::of_file("file".to_owned(), 1, BlobStorage::Heap(flipped));
            assert!(blob.and_then(|blob| blob.verify()).is_err(), "{offset}");
        }
    }
}
