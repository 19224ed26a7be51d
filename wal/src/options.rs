//! The log's options, their bounds, and the sizes that follow from them.

use urd_base::random::SplitMix64;

use crate::error::OpenError;
use crate::format::{self, SegmentHeader, SegmentId};

const SEGMENT_BYTES_MIN: u32 = 16 << 10;
const SEGMENT_BYTES_MAX: u32 = 1 << 30;
/// Fewest disk blocks in a log segment, so that an entry of half the segment's size fits despite
/// headers and reserved space.
const SEGMENT_BLOCKS_MIN: u32 = 16;
/// After an opening, segments grow by this factor until they have their full size. So a start writes
/// few zeros, and a load never waits for many.
const GROWTH: u32 = 4;
/// A load is heavy if a first segment holds fewer of its writes.
const LIGHT_WRITES_MIN: u64 = 256;

/// What a log has written since it was opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    pub(crate) bytes: u64,
    pub(crate) writes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// Full size of new segments. Existing ones keep their size.
    pub segment_bytes: u32,
    /// A secret random seed for the log's checksums, so that a client cannot craft a value that
    /// recovery takes for a log record. It must be new each time the log is opened. A simulator
    /// derives it from its own seed.
    pub salt: u64,
}

impl LogOptions {
    /// Uses the default segment size of 64 MiB, which at 40 MB/s means a new segment every second
    /// and a half. See [`LogOptions::salt`] for the argument.
    pub fn new(salt: u64) -> LogOptions {
        LogOptions { segment_bytes: urd_base::limits::SEGMENT_BYTES, salt }
    }

    /// Fails if the segment size is out of bounds, or is not a multiple of the disk's
    /// `block_bytes`.
    pub(crate) fn check(&self, block_bytes: u32) -> Result<(), OpenError> {
        let least = segment_bytes_min(block_bytes);
        if (least..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes)
            && self.segment_bytes.is_multiple_of(block_bytes)
        {
            return Ok(());
        }
        Err(OpenError::Unusable(format!(
            "segments of {} bytes: must be a multiple of {block_bytes}, from {least} to {}",
            self.segment_bytes, SEGMENT_BYTES_MAX
        )))
    }

    /// The size of the segment that an opening makes.
    pub(crate) fn opening_bytes(&self, block_bytes: u32) -> u32 {
        (self.segment_bytes / GROWTH.pow(2))
            .next_multiple_of(block_bytes)
            .max(segment_bytes_min(block_bytes))
    }

    /// The size of the segment that follows one of `bytes`. A heavy load needs a larger one at once. A
    /// light load must have written twice its size first, or it would mostly write zeros.
    pub(crate) fn bytes_after(&self, bytes: u32, block_bytes: u32, written: Written) -> u32 {
        let opening_bytes = self.opening_bytes(block_bytes);
        let bytes = bytes.max(opening_bytes);
        let grown = bytes.saturating_mul(GROWTH).min(self.segment_bytes);
        let is_heavy = written.bytes * LIGHT_WRITES_MIN > written.writes * u64::from(opening_bytes);
        if is_heavy || written.bytes >= 2 * u64::from(grown) { grown } else { bytes.min(grown) }
    }

    pub(crate) fn header(&self, id: SegmentId, block_bytes: u32) -> SegmentHeader {
        SegmentHeader { id, block_bytes, bytes: self.segment_bytes, salt: mix(self.salt, id.0) }
    }
}

pub(crate) fn segment_bytes_min(block_bytes: u32) -> u32 {
    SEGMENT_BYTES_MIN.max(block_bytes * SEGMENT_BLOCKS_MIN)
}

/// The salt of one segment. Every bit of the result depends on every bit of both arguments.
fn mix(salt: u64, id: u64) -> u32 {
    SplitMix64::mix(salt ^ id.wrapping_mul(SplitMix64::INCREMENT)) as u32
}

/// Bytes of a log segment reserved for raft's hard states: a sixteenth of it up to 256 KiB, but at
/// least four blocks.
pub(crate) fn reserve_bytes(segment_bytes: u32, block_bytes: u32) -> usize {
    let least = 4 * block_bytes as usize;
    format::padded((segment_bytes as usize / 16).min(256 << 10), block_bytes).max(least)
}

/// The size limit of the first write of a segment with `segment_bytes`, without its start frame.
pub(crate) fn write_bytes_max(segment_bytes: u32, block_bytes: u32) -> usize {
    let usable = (segment_bytes - format::first_write_offset(block_bytes)) as usize;
    usable - reserve_bytes(segment_bytes, block_bytes) - format::frame_bytes(format::START_BYTES)
}
