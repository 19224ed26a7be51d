//! The bytes of the log: the layout of a segment, and its checks. No I/O, no policy.
//!
//! `FORMAT.md` is the specification; a test prints the offsets and sizes from the
//! constants below and compares them with the table there. Everything is little-endian.
//!
//! ```text
//! segment   ┌────────────────┬───────────────┬───────────────┬─────┬───────────────────────┐
//!           │ segment header │ write         │ write         │ ... │ zeros, or leftovers   │
//!           │ 36 B, padded   │ padded        │ padded        │     │ in a recycled file    │
//!           └────────────────┴───────────────┴───────────────┴─────┴───────────────────────┘
//!           0                4096            + n blocks
//!
//! write     ┌────────────┬─────────┬────────────┬───────────┬───────┬─────┬───────┬─────────┐
//!           │ write head │ [start] │[hard state]│ [restart] │ entry │ ... │ entry │ padding │
//!           └────────────┴─────────┴────────────┴───────────┴───────┴─────┴───────┴─────────┘
//!
//! frame     ┌─────┬──────────┬────────┬──────┬──────┬─────────┬───────┬───────────┐
//!           │ crc │ previous │ length │ kind │ zero │ segment │ index │ payload   │
//!           │ u32 │ u32      │ u32    │ u8   │ 3 B  │ u64     │ u64   │ length B  │
//!           └─────┴──────────┴────────┴──────┴──────┴─────────┴───────┴───────────┘
//! ```
//!
//! Bytes read from a disk are untrusted: nothing here indexes a slice, and a value is returned only
//! after its checksum was verified. Whether a frame belongs *in its place* is decided in
//! `recover`.
#![deny(clippy::indexing_slicing)]

use std::fmt;

use urd_base::numbers::{u32_at, u64_at};

/// Size limit of raft's encoded hard state. Every segment stores it, and reserves space to update
/// it even on a full disk.
pub const HARD_STATE_BYTES_MAX: usize = 1024;
/// The first bytes of every segment.
pub(crate) const MAGIC: [u8; 8] = *b"urd-wal\n";
/// The format version in segment headers. This release reads and writes no other.
pub(crate) const VERSION: u32 = 1;
/// Bytes of the segment header's fields. The rest up to the first write is zero.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 36;
/// Bytes reserved for the segment header, unless a block is larger; see [`first_write_offset`].
pub(crate) const HEADER_AREA_BYTES: u32 = 4096;
/// The smallest supported block size, that is, alignment of `O_DIRECT` writes. `BLOCK_BYTES_MAX` is
/// the largest.
pub(crate) const BLOCK_BYTES_MIN: u32 = 512;
pub(crate) const BLOCK_BYTES_MAX: u32 = 65536;
/// The block size for writes without `O_DIRECT`: the usual size of a page.
pub(crate) const PAGE_CACHE_BLOCK_BYTES: u32 = 4096;

/// Bytes of the header before every frame's payload.
pub(crate) const FRAME_HEADER_BYTES: usize = 32;
pub(crate) const WRITE_HEAD_BYTES: usize = 16;
pub(crate) const START_BYTES: usize = 16;

/// The offsets of the fields. The next three modules do the same for the other records.
pub(crate) mod segment_header {
    pub(crate) const MAGIC: usize = 0;
    pub(crate) const VERSION: usize = 8;
    pub(crate) const BLOCK: usize = 12;
    pub(crate) const ID: usize = 16;
    pub(crate) const BYTES: usize = 24;
    pub(crate) const SALT: usize = 28;
    pub(crate) const CRC: usize = 32;
}

pub(crate) mod frame_header {
    pub(crate) const CRC: usize = 0;
    pub(crate) const PREVIOUS: usize = 4;
    pub(crate) const LENGTH: usize = 8;
    pub(crate) const KIND: usize = 12;
    pub(crate) const ZERO: usize = 13;
    pub(crate) const SEGMENT: usize = 16;
    pub(crate) const INDEX: usize = 24;
}

pub(crate) mod write_head {
    pub(crate) const DURABLE_SEGMENT: usize = 0;
    pub(crate) const DURABLE_OFFSET: usize = 8;
    pub(crate) const BYTES: usize = 12;
}

pub(crate) mod start {
    pub(crate) const AFTER_SEGMENT: usize = 0;
    pub(crate) const AFTER_OFFSET: usize = 8;
    pub(crate) const ZERO: usize = 12;
}

const _: () = {
    assert!(segment_header::CRC + 4 == SEGMENT_HEADER_BYTES);
    assert!(SEGMENT_HEADER_BYTES <= BLOCK_BYTES_MIN as usize);
    assert!(frame_header::INDEX + 8 == FRAME_HEADER_BYTES);
    assert!(write_head::BYTES + 4 == WRITE_HEAD_BYTES);
    assert!(start::ZERO + 4 == START_BYTES);
    // A write's first frame must fit in one block, so that a torn write has either all of that
    // frame or none of it.
    assert!(FRAME_HEADER_BYTES + WRITE_HEAD_BYTES <= BLOCK_BYTES_MIN as usize);
};

/// Identifies a log segment. Ids grow, and none is reused while a file that had it exists, even
/// renamed. Each frame stores the id, which distinguishes it from stale frames in a recycled file.
/// Opening the log always begins a new segment, so writes before and after a restart have different
/// ids too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A place in the log. Ordered as the log is; `SegmentId(0)` is before every segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub segment: SegmentId,
    pub offset: u32,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.segment, self.offset)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// Begins every write, with a [`WriteHead`]. Its index is that of the last entry before the
    /// write.
    Write = 1,
    /// A [`StartFrame`], the second frame of a segment's first write.
    Start = 2,
    /// raft's hard state, as opaque bytes. Only the latest one counts.
    HardState = 3,
    /// The log begins anew: all entries so far are gone, the next has the frame's index + 1.
    Restart = 4,
    /// An entry: opaque payload with its index.
    Entry = 5,
}

impl FrameKind {
    fn from_byte(byte: u8) -> Option<FrameKind> {
        let all = [
            FrameKind::Write,
            FrameKind::Start,
            FrameKind::HardState,
            FrameKind::Restart,
            FrameKind::Entry,
        ];
        all.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// Why bytes are not a valid frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameFault {
    #[error("{have} bytes where {need} are needed")]
    Short { need: usize, have: usize },
    #[error("checksum {found:08x}, computed {computed:08x}")]
    Checksum { found: u32, computed: u32 },
    #[error("frame kind {0}")]
    Kind(u8),
    #[error("a frame of segment {found}")]
    Segment { found: SegmentId },
    #[error("a frame that follows checksum {found:08x}, the one before it has {expected:08x}")]
    Previous { found: u32, expected: u32 },
    #[error("{0}")]
    Structure(&'static str),
    #[error("index {found} after index {last}")]
    Index { found: u64, last: u64 },
}

/// Why the first block of a file is not a segment header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HeaderFault {
    Newer { found: u32 },
    Damaged { offset: usize, found: String, expected: String },
}

const IN_RECORD: &str = "invariant: a field lies within its record (asserted at compile time)";

/// Reads a field from a record of constant size.
fn field<const RECORD: usize, const FIELD: usize>(record: &[u8; RECORD], at: usize) -> [u8; FIELD] {
    *record.get(at..).and_then(<[u8]>::first_chunk).expect(IN_RECORD)
}

/// Writes a field into a record of constant size.
fn put_field(record: &mut [u8], at: usize, field: &[u8]) {
    record.get_mut(at..at + field.len()).expect(IN_RECORD).copy_from_slice(field);
}

/// The header at the start of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) id: SegmentId,
    pub(crate) block_bytes: u32,
    /// The size of the segment file, in bytes.
    pub(crate) bytes: u32,
    /// The initial value of the segment's frame checksums. Clients cannot know it, so they cannot
    /// put bytes into a value that would pass for a frame.
    pub(crate) salt: u32,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut record = [0; SEGMENT_HEADER_BYTES];
        put_field(&mut record, segment_header::MAGIC, &MAGIC);
        put_field(&mut record, segment_header::VERSION, &VERSION.to_le_bytes());
        put_field(&mut record, segment_header::BLOCK, &self.block_bytes.to_le_bytes());
        put_field(&mut record, segment_header::ID, &self.id.0.to_le_bytes());
        put_field(&mut record, segment_header::BYTES, &self.bytes.to_le_bytes());
        put_field(&mut record, segment_header::SALT, &self.salt.to_le_bytes());
        let crc = header_checksum(&record);
        put_field(&mut record, segment_header::CRC, &crc.to_le_bytes());
        record
    }

    /// Parses the header at the start of a segment file. Checks magic, version, checksum and then
    /// the values, so that a newer version is not reported as damage.
    pub(crate) fn decode(bytes: &[u8]) -> Result<SegmentHeader, HeaderFault> {
        let fault = |offset: usize, found: String, expected: String| {
            Err(HeaderFault::Damaged { offset, found, expected })
        };
        let Some(record) = bytes.first_chunk::<SEGMENT_HEADER_BYTES>() else {
            let expected = format!("a header of {SEGMENT_HEADER_BYTES}");
            return fault(0, format!("{} bytes", bytes.len()), expected);
        };
        let magic = field(record, segment_header::MAGIC);
        if magic != MAGIC {
            let expected = format!("\"{}\", which every segment begins with", MAGIC.escape_ascii());
            return fault(segment_header::MAGIC, format!("\"{}\"", magic.escape_ascii()), expected);
        }
        let version = u32_at(record, segment_header::VERSION);
        let stored = u32_at(record, segment_header::CRC);
        // If the header's checksum matches with `VERSION` substituted, a higher version number is
        // damage, not a newer format.
        let mut with_own_version = *record;
        put_field(&mut with_own_version, segment_header::VERSION, &VERSION.to_le_bytes());
        if version > VERSION && header_checksum(&with_own_version) != stored {
            return Err(HeaderFault::Newer { found: version });
        }
        let computed = header_checksum(record);
        if stored != computed {
            let expected = format!("{computed:08x}, as computed over the header");
            return fault(segment_header::CRC, format!("checksum {stored:08x}"), expected);
        }
        let header = SegmentHeader {
            id: SegmentId(u64_at(record, segment_header::ID)),
            block_bytes: u32_at(record, segment_header::BLOCK),
            bytes: u32_at(record, segment_header::BYTES),
            salt: u32_at(record, segment_header::SALT),
        };
        if !block_is_usable(header.block_bytes) {
            let expected = format!("a power of two from {BLOCK_BYTES_MIN} to {BLOCK_BYTES_MAX}");
            let found = format!("blocks of {} bytes", header.block_bytes);
            return fault(segment_header::BLOCK, found, expected);
        }
        if header.bytes <= first_write_offset(header.block_bytes)
            || !header.bytes.is_multiple_of(header.block_bytes)
        {
            let expected = "whole blocks, and space for a write".to_owned();
            let found = format!("a segment of {} bytes", header.bytes);
            return fault(segment_header::BYTES, found, expected);
        }
        Ok(header)
    }
}

fn header_checksum(record: &[u8; SEGMENT_HEADER_BYTES]) -> u32 {
    let (covered, _) = record.split_at(segment_header::CRC);
    crc32fast::hash(covered)
}

/// Whether `block_bytes` can be the unit of a segment's writes.
pub(crate) fn block_is_usable(block_bytes: u32) -> bool {
    block_bytes.is_power_of_two() && (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&block_bytes)
}

/// Offset of the first write of a segment. No write shares a block with the header.
pub(crate) fn first_write_offset(block_bytes: u32) -> u32 {
    block_bytes.max(HEADER_AREA_BYTES)
}

/// Rounds up to whole blocks.
pub(crate) fn padded(bytes: usize, block_bytes: u32) -> usize {
    bytes.next_multiple_of(block_bytes as usize)
}

/// A length or an offset within a segment, as 32 bits.
pub(crate) fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("invariant: a write fits a segment of < 4 GiB")
}

/// The size of a frame with its header.
pub(crate) fn frame_bytes(payload_bytes: usize) -> usize {
    FRAME_HEADER_BYTES + payload_bytes
}

/// Fields that all frames of one write share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteStamp {
    pub(crate) segment: SegmentId,
    pub(crate) salt: u32,
}

/// A frame with a valid checksum. Its segment id, index and link to the previous frame are not
/// checked yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) crc: u32,
    pub(crate) previous_crc: u32,
    pub(crate) kind: FrameKind,
    pub(crate) segment: SegmentId,
    pub(crate) index: u64,
    pub(crate) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses and verifies the frame at the start of `bytes`, which may be longer.
    pub(crate) fn decode(bytes: &'a [u8], salt: u32) -> Result<Frame<'a>, FrameFault> {
        let have = bytes.len();
        let short = |need| FrameFault::Short { need, have };
        let header = bytes.first_chunk::<FRAME_HEADER_BYTES>().ok_or(short(FRAME_HEADER_BYTES))?;
        let payload_bytes = u32_at(header, frame_header::LENGTH) as usize;
        let covered = bytes
            .get(frame_header::PREVIOUS..FRAME_HEADER_BYTES + payload_bytes)
            .ok_or(short(FRAME_HEADER_BYTES + payload_bytes))?;
        let found = u32_at(header, frame_header::CRC);
        let computed = checksum(salt, covered);
        if found != computed {
            return Err(FrameFault::Checksum { found, computed });
        }
        let [kind] = field(header, frame_header::KIND);
        if field(header, frame_header::ZERO) != [0; 3] {
            return Err(FrameFault::Structure("a frame whose spare bytes are not zero"));
        }
        Ok(Frame {
            crc: found,
            previous_crc: u32_at(header, frame_header::PREVIOUS),
            kind: FrameKind::from_byte(kind).ok_or(FrameFault::Kind(kind))?,
            segment: SegmentId(u64_at(header, frame_header::SEGMENT)),
            index: u64_at(header, frame_header::INDEX),
            payload: bytes
                .get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + payload_bytes)
                .unwrap_or_default(),
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        frame_bytes(self.payload.len())
    }
}

/// The checksum of a frame: all of it but the checksum itself, starting from the segment's salt.
fn checksum(salt: u32, covered: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(salt);
    hasher.update(covered);
    hasher.finalize()
}

/// Whether the frame header at the start of `bytes` has the id of `segment`. The checksum is not
/// verified.
pub(crate) fn has_segment_id(bytes: &[u8], segment: SegmentId) -> bool {
    bytes.get(frame_header::SEGMENT..frame_header::INDEX) == Some(&segment.0.to_le_bytes())
}

/// Whether `bytes` look like the first frame of a write in `segment`, by segment id and frame kind.
/// Skips the costly checksum.
pub(crate) fn may_be_write_head(bytes: &[u8], segment: SegmentId) -> bool {
    has_segment_id(bytes, segment)
        && bytes.get(frame_header::KIND) == Some(&(FrameKind::Write as u8))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteHead {
    /// The *sync marker*: the log was durable up to this position when the write was encoded.
    /// Recovery uses it to tell damage from a torn tail.
    pub(crate) durable_end: LogPosition,
    /// Length of the whole write in bytes, with its first frame and without its padding.
    pub(crate) bytes: u32,
}

impl WriteHead {
    pub(crate) fn encode(&self) -> [u8; WRITE_HEAD_BYTES] {
        let mut record = [0; WRITE_HEAD_BYTES];
        put_field(
            &mut record,
            write_head::DURABLE_SEGMENT,
            &self.durable_end.segment.0.to_le_bytes(),
        );
        put_field(&mut record, write_head::DURABLE_OFFSET, &self.durable_end.offset.to_le_bytes());
        put_field(&mut record, write_head::BYTES, &self.bytes.to_le_bytes());
        record
    }

    pub(crate) fn decode(frame: &Frame<'_>) -> Result<WriteHead, FrameFault> {
        if frame.kind != FrameKind::Write {
            return Err(FrameFault::Structure("a frame in the middle of a write"));
        }
        let Ok(record) = <&[u8; WRITE_HEAD_BYTES]>::try_from(frame.payload) else {
            return Err(FrameFault::Structure("a write head of the wrong size"));
        };
        let durable_end = LogPosition {
            segment: SegmentId(u64_at(record, write_head::DURABLE_SEGMENT)),
            offset: u32_at(record, write_head::DURABLE_OFFSET),
        };
        let bytes = u32_at(record, write_head::BYTES);
        if (bytes as usize) < frame.bytes() {
            return Err(FrameFault::Structure("a write shorter than its head"));
        }
        Ok(WriteHead { durable_end, bytes })
    }
}

/// The frame that links a log segment to the previous one. Its header has the index of the last
/// raft entry before this segment. The chain of checksums continues too: a segment's first frame
/// stores the checksum of the previous segment's last frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StartFrame {
    /// Where the log before this segment ended; segment 0 when there was none.
    pub(crate) previous_end: LogPosition,
}

impl StartFrame {
    pub(crate) fn encode(&self) -> [u8; START_BYTES] {
        let mut record = [0; START_BYTES];
        put_field(&mut record, start::AFTER_SEGMENT, &self.previous_end.segment.0.to_le_bytes());
        put_field(&mut record, start::AFTER_OFFSET, &self.previous_end.offset.to_le_bytes());
        record
    }

    pub(crate) fn decode(frame: &Frame<'_>) -> Result<StartFrame, FrameFault> {
        let record = match <&[u8; START_BYTES]>::try_from(frame.payload) {
            Ok(record) if u32_at(record, start::ZERO) == 0 => record,
            _ => return Err(FrameFault::Structure("a start frame with a wrong size or padding")),
        };
        let previous_end = LogPosition {
            segment: SegmentId(u64_at(record, start::AFTER_SEGMENT)),
            offset: u32_at(record, start::AFTER_OFFSET),
        };
        Ok(StartFrame { previous_end })
    }
}

/// Lays out the frames of one write, one after the other, in the buffer that goes to the disk.
pub(crate) struct Encoder<'a> {
    buffer: &'a mut [u8],
    offset: usize,
    stamp: WriteStamp,
    /// The checksum of the last encoded frame, which the next frame stores to form a chain.
    previous_crc: u32,
}

impl<'a> Encoder<'a> {
    /// `previous_crc` is the checksum of the previous write's last frame.
    pub(crate) fn new(buffer: &'a mut [u8], stamp: WriteStamp, previous_crc: u32) -> Encoder<'a> {
        Encoder { buffer, offset: 0, stamp, previous_crc }
    }

    /// Appends a frame and returns its offset in the buffer. The payload comes in parts, so that
    /// callers need not join them.
    pub(crate) fn push_frame(&mut self, kind: FrameKind, index: u64, payload: [&[u8]; 2]) -> usize {
        let [head, body] = payload;
        let length = head.len() + body.len();
        let start = self.offset;
        let (_, rest) = self.buffer.split_at_mut(start);
        let (frame, _) = rest.split_at_mut(frame_bytes(length));
        put_field(frame, frame_header::PREVIOUS, &self.previous_crc.to_le_bytes());
        put_field(frame, frame_header::LENGTH, &to_u32(length).to_le_bytes());
        put_field(frame, frame_header::KIND, &[kind as u8, 0, 0, 0]);
        put_field(frame, frame_header::SEGMENT, &self.stamp.segment.0.to_le_bytes());
        put_field(frame, frame_header::INDEX, &index.to_le_bytes());
        put_field(frame, FRAME_HEADER_BYTES, head);
        put_field(frame, FRAME_HEADER_BYTES + head.len(), body);
        let (_, covered) = frame.split_at(frame_header::PREVIOUS);
        self.previous_crc = checksum(self.stamp.salt, covered);
        put_field(frame, frame_header::CRC, &self.previous_crc.to_le_bytes());
        self.offset = start + frame.len();
        start
    }

    /// The size of the frames so far, without padding.
    pub(crate) fn bytes(&self) -> usize {
        self.offset
    }

    /// Zeroes the write's padding, since the buffer may have old contents, and returns the checksum
    /// of the last frame.
    pub(crate) fn finish(self) -> u32 {
        let (_, padding) = self.buffer.split_at_mut(self.offset);
        padding.fill(0);
        self.previous_crc
    }
}
