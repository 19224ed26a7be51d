//! Reads the sound writes of a damaged log, and verifies the segments of an open one.
//!
//! The bytes are untrusted: no slice is indexed here.
#![deny(clippy::indexing_slicing)]

use std::io;

use urd_base::limits::NUMBER_MAX;

use crate::disk::{Disk, ReadDisk};
use crate::error::{LogDamage, LogFileError, file_error};
use crate::format::{self, Frame, FrameKind, LogPosition, SegmentHeader, WriteHead};
use crate::scan::{decode_frames, decode_write_head};
pub use crate::segment::segment_name as file_name;
use crate::segment::{LogFileName, list_in_order};

/// The entries from an unbroken sequence of valid writes in a damaged log. The log once had these
/// entries, in this order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fragment {
    /// The index before the first entry.
    pub base: u64,
    pub entries: Vec<Vec<u8>>,
    /// The last hard state in these writes.
    pub hard_state: Option<Vec<u8>>,
}

impl Fragment {
    /// The index of the last entry, or `base` if there is none.
    pub fn last(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    pub fn get(&self, index: u64) -> Option<&[u8]> {
        self.entries.get(usize::try_from(index.checked_sub(self.base + 1)?).ok()?).map(|it| &it[..])
    }

    /// An entry replaces those from its index on. If it does not adjoin the entries so far, they
    /// are all dropped.
    fn apply(&mut self, frame: &Frame<'_>) {
        match frame.kind {
            FrameKind::Write | FrameKind::Start => {}
            FrameKind::HardState => self.hard_state = Some(frame.payload.to_vec()),
            FrameKind::Restart => self.restart(frame.index),
            FrameKind::Entry => {
                let previous_index = frame.index.saturating_sub(1);
                if !(self.base..=self.last()).contains(&previous_index) {
                    self.restart(previous_index);
                }
                self.entries.truncate((previous_index - self.base) as usize);
                self.entries.push(frame.payload.to_vec());
            }
        }
    }

    fn restart(&mut self, base: u64) {
        self.base = base;
        self.entries = Vec::new();
    }
}

/// The readable parts of a damaged log.
#[derive(Debug, Default)]
pub struct Salvage {
    /// In the order in which they were written.
    pub fragments: Vec<Fragment>,
    /// Whether the recovered writes reach the furthest position that may have been durable. If not,
    /// later writes count as lost.
    pub has_end: bool,
}

/// Reads all valid writes of a damaged log, and changes no file. The log is known to have been
/// durable up to `known_end`.
pub async fn salvage<D: ReadDisk>(
    disk: &D,
    known_end: LogPosition,
) -> Result<Salvage, LogFileError> {
    let mut scan = SalvageScan { durable_end: known_end, ..SalvageScan::default() };
    for file in list_in_order(disk).await? {
        let LogFileName::Segment(id) = LogFileName::parse(&file.name) else { continue };
        let map = disk.map(&file.name, 0..file.bytes).ok();
        let bytes = map.as_ref().map_or(&[][..], AsRef::as_ref);
        if let Some(header) = SegmentHeader::decode(bytes).ok().filter(|header| header.id == id) {
            scan.read_segment(bytes, &header);
        } else if map.is_none()
            || bytes
                .chunks(format::BLOCK_BYTES_MIN as usize)
                .any(|it| format::may_be_write_head(it, id))
        {
            // The segment is unreadable, or has a damaged header and some sector that looks like a
            // write. Without the header's salt no write can be verified, so count them as lost:
            // offset 1 is after all earlier segments.
            scan.durable_end = scan.durable_end.max(LogPosition { segment: id, offset: 1 });
        }
    }
    Ok(Salvage { has_end: scan.valid_end >= scan.durable_end, fragments: scan.fragments })
}

#[derive(Default)]
struct SalvageScan {
    fragments: Vec<Fragment>,
    /// The position after the last valid write that was read so far. `last_crc` is the checksum of
    /// that write's last frame.
    valid_end: LogPosition,
    last_crc: u32,
    /// The furthest position up to which the log may have been durable. If the valid writes end
    /// before it, data count as lost.
    durable_end: LogPosition,
}

impl SalvageScan {
    /// Collects all valid writes of one segment, and skips damage block by block. Even a damaged
    /// write shows how far the log was durable, if its first frame is valid.
    fn read_segment(&mut self, bytes: &[u8], header: &SegmentHeader) {
        let mut offset = format::first_write_offset(header.block_bytes) as usize;
        while let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) {
            let head = decode_write_head(rest, header);
            if let Some(head) = head {
                self.durable_end = self.durable_end.max(head.durable_end);
            }
            let Some((head, frames)) =
                head.and_then(|it| Some((it, valid_frames(rest, header, it)?)))
            else {
                offset += header.block_bytes as usize;
                continue;
            };
            offset += format::padded(head.bytes as usize, header.block_bytes);
            self.valid_end = LogPosition { segment: header.id, offset: offset as u32 };
            for (_, frame) in frames {
                self.add_frame(&frame);
            }
        }
    }

    /// Replays a frame of a valid write. A write that does not continue the last fragment begins a
    /// new one.
    fn add_frame(&mut self, frame: &Frame<'_>) {
        let last_index = self.fragments.last().map(Fragment::last);
        let continues_fragment =
            frame.previous_crc == self.last_crc && last_index == Some(frame.index);
        if frame.kind == FrameKind::Write && !continues_fragment {
            self.fragments.push(Fragment { base: frame.index, ..Fragment::default() });
        }
        if let Some(fragment) = self.fragments.last_mut() {
            fragment.apply(frame);
        }
        self.last_crc = frame.crc;
    }
}

/// All frames of the write at the beginning of `bytes`, with their offsets, if they are valid.
fn valid_frames<'a>(
    bytes: &'a [u8],
    header: &SegmentHeader,
    head: WriteHead,
) -> Option<Vec<(usize, Frame<'a>)>> {
    let decoded = decode_frames(bytes.get(..head.bytes as usize)?, header).ok()?;
    // Reject huge indexes even if their checksum is valid, so that adding to an index cannot
    // overflow.
    if decoded.iter().any(|(_, frame)| frame.index > NUMBER_MAX) {
        return None;
    }
    Some(decoded)
}

/// Removes all files of a log, durably.
pub async fn remove<D: Disk>(disk: &D) -> Result<(), LogFileError> {
    let listed = disk.list().await.map_err(file_error(disk, "list", ""))?;
    for file in listed.iter().filter(|file| LogFileName::parse(&file.name) != LogFileName::Unknown)
    {
        disk.remove(&file.name).await.map_err(file_error(disk, "remove", &file.name))?;
    }
    disk.sync_directory().await.map_err(file_error(disk, "sync", ""))
}

/// Verifies a log segment up to `end`, one of [`Log::durable_parts`](crate::Log::durable_parts).
/// `read` must append the segment's next bytes to its argument and return their number, 0 at the
/// end. `file` names the segment in errors.
pub fn verify(
    file: &str,
    end: LogPosition,
    read: impl FnMut(&mut Vec<u8>) -> io::Result<usize>,
) -> Result<(), LogDamage> {
    let damage = |offset: usize, found: String| LogDamage {
        file: file.to_owned(),
        offset: offset as u64,
        found,
        expected: "the bytes that were written".to_owned(),
    };
    let mut reader = ForwardReader { read, buffer: Vec::new(), buffer_offset: 0 };
    let mut read_at =
        |offset, bytes| reader.read_at(offset, bytes).map_err(|found| damage(offset, found));
    let header = SegmentHeader::decode(&read_at(0, format::SEGMENT_HEADER_BYTES)?).ok();
    let header = header.filter(|header| header.id == end.segment);
    let header = header.ok_or_else(|| damage(0, "an invalid header".to_owned()))?;
    let mut offset = format::first_write_offset(header.block_bytes) as usize;
    while offset < end.offset as usize {
        let damaged_write = || damage(offset, "a damaged write".to_owned());
        let head = decode_write_head(&read_at(offset, header.block_bytes as usize)?, &header)
            .ok_or_else(damaged_write)?;
        valid_frames(&read_at(offset, head.bytes as usize)?, &header, head)
            .ok_or_else(damaged_write)?;
        offset += format::padded(head.bytes as usize, header.block_bytes);
    }
    Ok(())
}

/// Reads ranges of a file from `read`, which appends the file's next bytes to its argument.
struct ForwardReader<R> {
    read: R,
    buffer: Vec<u8>,
    /// The offset of `buffer` in the file.
    buffer_offset: usize,
}

impl<R: FnMut(&mut Vec<u8>) -> io::Result<usize>> ForwardReader<R> {
    /// Copies `bytes` bytes at `offset`, or describes what was found instead. Drops earlier bytes,
    /// so offsets must not decrease.
    fn read_at(&mut self, offset: usize, bytes: usize) -> Result<Vec<u8>, String> {
        loop {
            let start = offset - self.buffer_offset;
            if let Some(range) = self.buffer.get(start..start + bytes) {
                return Ok(range.to_vec());
            }
            self.buffer_offset += self.buffer.drain(..start.min(self.buffer.len())).count();
            if (self.read)(&mut self.buffer).map_err(|error| error.to_string())? == 0 {
                return Err("the end of the file".to_owned());
            }
        }
    }
}
