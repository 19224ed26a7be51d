//! The bytes of an archive's files. Little-endian.
//!
//! ```text
//! head     magic 8 ("urd-arch") | format 4 | kind 4 (1 log, 2 base) | cluster 8 | member 8 | identifier 8
//!          | first entry 8 | crc 4
//! base     head, then the chunks of the engine's stream, each after its length 4; it has its own checksums
//! log      head, records, end
//! record   length of the batch 4 | crc 4 | index 8 | term 8 | revision 8 | time 8 | batch
//! end      magic 8 ("urd-aend") | records 8 | index 8 | term 8 | revision 8 | time 8 | crc 4
//! ```
//!
//! | format | since | name | identifier |
//! |---|---|---|---|
//! | 1 | 0.1.0 | legacy; a base has the stream of a B+tree, which `urd_upgrade` converts | the timeline |
//! | 2 | 0.2.0 | legacy | the timeline |
//! | 3 | 0.3.0 | as in `file_name` | the last hash in the name; the member is 0 |
//! | 4 | 0.6.0 | that of a base, with a `predecessor` | as in format 3 |
//!
//! A file gets the lowest of the last two formats that fits it, so that the previous release can
//! read as much as possible. That release skips a file of format 4, because it cannot parse the name.
//!
//! A record's revision is 0 if it is not known. Each checksum covers all other bytes of its part.
//! Revision and time are those after the entry. Files are written under another name, made durable,
//! and renamed (`output`).
//!
//! The first entry after a jump of the member's clock has a log of its own. Its record has the time
//! by the former clock, whereas the end and the name have that by the new one. Releases up to 0.5.0
//! write equal times there, and do not compare them.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes};
use thiserror::Error;
use urd_archive_settings::UtcTime;
use urd_base::ids::{ClusterId, Index, MemberId, Revision, Term};
use urd_base::limits::NUMBER_MAX;
use urd_base::numbers::{ByteReader, u32_at, u64_at};
use urd_base::version::NEWER;
use urd_store::Damage;

use super::file_name::{ArchiveFile, ArchiveFileKind, Moment};

const MAGIC: [u8; 8] = *b"urd-arch";
const END_MAGIC: [u8; 8] = *b"urd-aend";
const FORMAT: u32 = 4;
const FORMAT_WITHOUT_PREDECESSOR: u32 = 3;
pub(super) const HEAD_BYTES: usize = 52;
pub(super) const RECORD_HEAD_BYTES: usize = 40;
pub(super) const TRAILER_BYTES: usize = 52;

/// Why a file of an archive cannot be read or written.
#[derive(Debug, Error)]
pub enum ArchiveFileError {
    #[error("failed to {action} {}: {source}", file.display())]
    Io { action: &'static str, file: PathBuf, source: io::Error },
    #[error("{}: damaged: {what}", file.display())]
    Damaged { file: PathBuf, what: String },
    #[error(
        "{0}. The object is in cold storage: restore it and the later ones in the bucket first, \
         for example with `aws s3api restore-object`"
    )]
    Cold(Box<ArchiveFileError>),
    /// The store that is being archived is damaged.
    #[error(transparent)]
    Store(#[from] Box<Damage>),
    #[error("{} is encrypted, and {}", file.display(), if *is_given {
        "the identity file has no key for it"
    } else {
        "needs a file with the private key: urdutl's --identity, or the server's --restore-identity"
    })]
    NoKey { file: PathBuf, is_given: bool },
    #[error("{}: archive format {found}, this binary reads format {known}: {NEWER}", file.display())]
    Newer { file: PathBuf, found: u32, known: u32 },
}

impl ArchiveFileError {
    /// Turns an error of the system into one that names the file.
    pub(super) fn io(action: &'static str, file: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, file: file.to_owned(), source }
    }

    /// Converts the error of a read. `InvalidData` and `UnexpectedEof` mean damage, because
    /// decryption reports damage that way.
    pub(super) fn reading(file: &Path, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                Self::damaged(file, format!("it is truncated or modified ({source})"))
            }
            _ => Self::io("read", file)(source),
        }
    }

    /// Whether the file, or its unfinished upload, does not exist.
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Converts this to an `io::Error`. An `Io` error loses its action and path.
    pub(super) fn into_source(self) -> io::Error {
        match self {
            Self::Io { source, .. } => source,
            other => io::Error::other(other),
        }
    }

    pub(super) fn damaged(file: &Path, what: impl ToString) -> Self {
        Self::Damaged { file: file.to_owned(), what: what.to_string() }
    }
}

/// The member that an archive belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveOwner {
    pub cluster: ClusterId,
    pub member: MemberId,
}

/// Placeholder for the unknown revision of entries that the member had applied before it restarted.
pub(super) const UNKNOWN_REVISION: Revision = Revision(0);

/// An applied raft entry, as the archive's log files store it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedEntry {
    pub moment: Moment,
    pub term: Term,
    /// The entry's requests, in the encoding of [`store::command`](urd_store::command).
    pub batch: Bytes,
    /// The cluster may have committed the entry long before its time. Files do not store this.
    pub(super) is_late: bool,
}

fn kind_number(kind: ArchiveFileKind) -> u32 {
    match kind {
        ArchiveFileKind::Log => 1,
        ArchiveFileKind::Base => 2,
    }
}

fn with_checksum(fields: &[&[u8]]) -> Vec<u8> {
    let mut bytes = fields.concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn has_valid_checksum(bytes: &[u8]) -> bool {
    bytes
        .split_last_chunk()
        .is_some_and(|(fields, crc)| *crc == crc32fast::hash(fields).to_le_bytes())
}

/// The head repeats parts of the name, so that a reader notices a misnamed file.
pub(super) fn encode_head(owner: ArchiveOwner, file: &ArchiveFile) -> Vec<u8> {
    let kind = kind_number(file.kind).to_le_bytes();
    let numbers =
        [owner.cluster.0, owner.member.0, file.head_id(), file.first_index.0].map(u64::to_le_bytes);
    let has_predecessor =
        file.kind == ArchiveFileKind::Base && file.descent.predecessor_end.is_some();
    let format = if has_predecessor { FORMAT } else { FORMAT_WITHOUT_PREDECESSOR };
    with_checksum(&[&MAGIC, &format.to_le_bytes(), &kind, numbers.as_flattened()])
}

/// Checks the head against the file's name.
pub(super) fn decode_head(
    head: &[u8; HEAD_BYTES],
    file: &ArchiveFile,
    path: &Path,
) -> Result<ArchiveOwner, ArchiveFileError> {
    if !head.starts_with(&MAGIC) {
        return Err(ArchiveFileError::damaged(
            path,
            "it does not start with an archive file header",
        ));
    }
    let format = u32_at(head, 8);
    if format > FORMAT {
        return Err(ArchiveFileError::Newer {
            file: path.to_owned(),
            found: format,
            known: FORMAT,
        });
    }
    if !has_valid_checksum(head) {
        return Err(ArchiveFileError::damaged(path, "its header checksum does not match"));
    }
    let from_head = (u32_at(head, 12), u64_at(head, 32), Index(u64_at(head, 40)));
    if from_head != (kind_number(file.kind), file.head_id(), file.first_index) {
        return Err(ArchiveFileError::damaged(path, "its header does not match its file name"));
    }
    Ok(ArchiveOwner { cluster: ClusterId(u64_at(head, 16)), member: MemberId(u64_at(head, 24)) })
}

pub(super) fn append_record(out: &mut Vec<u8>, record: &ArchivedEntry) {
    let batch_bytes =
        u32::try_from(record.batch.len()).expect("invariant: an entry is a few MiB long");
    let moment = encode_moment(record.moment, record.term);
    out.put_u32_le(batch_bytes);
    out.put_u32_le(record_crc(batch_bytes, moment.as_flattened(), &record.batch));
    out.put_slice(moment.as_flattened());
    out.put_slice(&record.batch);
}

fn record_crc(batch_bytes: u32, encoded_moment: &[u8], batch: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&batch_bytes.to_le_bytes());
    crc.update(encoded_moment);
    crc.update(batch);
    crc.finalize()
}

fn encode_moment(moment: Moment, term: Term) -> [[u8; 8]; 4] {
    [moment.index.0, term.0, moment.revision.0.cast_unsigned(), moment.time.0].map(u64::to_le_bytes)
}

/// `None` if a number is out of range.
fn decode_moment(bytes: &[u8]) -> Option<(Moment, Term)> {
    let [index, term, revision, time] = ByteReader { unread: bytes }.numbers()?;
    if index.max(term).max(revision) > NUMBER_MAX {
        return None;
    }
    let revision = Revision(revision.cast_signed());
    Some((Moment { index: Index(index), revision, time: UtcTime(time) }, Term(term)))
}

pub(super) fn payload_bytes(head: &[u8; RECORD_HEAD_BYTES]) -> u32 {
    u32_at(head, 0)
}

/// `None` if the record is damaged.
pub(super) fn decode_record(
    head: &[u8; RECORD_HEAD_BYTES],
    batch: Vec<u8>,
) -> Option<ArchivedEntry> {
    let (moment, term) = decode_moment(&head[8..])?;
    if u32_at(head, 4) != record_crc(payload_bytes(head), &head[8..], &batch) {
        return None;
    }
    Some(ArchivedEntry { moment, term, batch: batch.into(), is_late: false })
}

pub(super) fn encode_trailer(records: u64, last: Moment, term: Term) -> Vec<u8> {
    with_checksum(&[&END_MAGIC, &records.to_le_bytes(), encode_moment(last, term).as_flattened()])
}

/// The fields of a log file's trailer against which a reader checks the file.
pub(super) struct LogTrailer {
    pub(super) record_count: u64,
    pub(super) end: Moment,
}

/// `None` if the trailer is damaged.
pub(super) fn decode_trailer(trailer: &[u8; TRAILER_BYTES]) -> Option<LogTrailer> {
    if !has_valid_checksum(trailer) {
        return None;
    }
    let (record_count, last_record) = trailer.strip_prefix(&END_MAGIC)?.split_first_chunk()?;
    let (end, _term) = decode_moment(last_record)?;
    Some(LogTrailer { record_count: u64::from_le_bytes(*record_count), end })
}
