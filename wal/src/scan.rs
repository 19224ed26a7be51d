//! Reads a segment up to the first flaw, and collects sync markers after it. Decides nothing,
//! changes nothing.
//!
//! A segment is read in two passes over disjoint parts. The *run* is the sequence of sound writes
//! from the segment's start. It stops at the first place without such a write ([`TrailingBytes`]).
//! After it, every block is searched for heads of writes of this segment. Each head is a sync
//! marker: it names the position up to which the log was durable when the write was encoded. With
//! the furthest of them `recover` tells damage from a torn tail.
//!
//! The bytes are untrusted: no slice is indexed here.
#![deny(clippy::indexing_slicing)]

use std::fmt;

use urd_base::limits::NUMBER_MAX;

use crate::format::{
    self, Frame, FrameFault, FrameKind, HARD_STATE_BYTES_MAX, LogPosition, SegmentHeader,
    SegmentId, StartFrame, WriteHead,
};

/// The kind of bytes that follow a segment's last valid write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrailingBytes {
    /// Zeros follow the segment's last valid write, or the segment has no space for another write.
    Blank,
    /// Stale bytes in a recycled file, left from its time as an earlier segment.
    Leftover,
    /// An incomplete or damaged write: it has the segment's id, but fails verification.
    Torn,
    /// A write with correct checksums that is not chained to the segment's previous write, or has
    /// impossible contents.
    Contradiction,
}

impl fmt::Display for TrailingBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TrailingBytes::Blank => "nothing",
            TrailingBytes::Leftover => "a leftover",
            TrailingBytes::Torn => "an incomplete or damaged write",
            TrailingBytes::Contradiction => "a write that contradicts the ones before it",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplayEvent {
    Entry { index: u64, offset: u32, bytes: u32 },
    Restart { base: u64 },
    HardState(Vec<u8>),
}

/// The end of the previous segment, as a segment's first write records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) previous_end: LogPosition,
    /// The checksum of the previous segment's last frame, which chains the two segments.
    pub(crate) previous_crc: u32,
    /// The index of the last entry before the segment.
    pub(crate) last_index: u64,
}

/// Markers sort by their durable position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SyncMarker {
    pub(crate) durable_end: LogPosition,
    /// The position of the write that contains the sync marker.
    pub(crate) written_at: LogPosition,
}

/// The state of a segment's scan after one valid write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ValidWrite {
    /// The offset in the segment at which this write ends, with its padding, and the next one
    /// begins.
    end: u32,
    /// The checksum of the write's last frame.
    crc: u32,
    /// The index of the log's last entry after this write.
    last_index: u64,
    /// The number of events in the segment up to and including this write.
    event_count: usize,
}

#[derive(Debug)]
pub(crate) struct SegmentScan {
    pub(crate) header: SegmentHeader,
    /// `None` unless the segment's first write is valid.
    pub(crate) link: Option<Link>,
    pub(crate) events: Vec<ReplayEvent>,
    /// The valid writes from the segment's start, each chained to the one before it.
    valid_writes: Vec<ValidWrite>,
    pub(crate) trailing: SegmentFlaw,
    /// The furthest sync marker in `valid_writes`.
    pub(crate) marker_in_valid_writes: Option<SyncMarker>,
    /// The furthest one after them.
    pub(crate) marker_after_end: Option<SyncMarker>,
    /// The highest index of any entry in the segment, replaced later or not. Set when recovery
    /// replays the segment.
    pub(crate) highest_index: u64,
}

impl SegmentScan {
    pub(crate) fn id(&self) -> SegmentId {
        self.header.id
    }

    pub(crate) fn write_count(&self) -> u64 {
        self.valid_writes.len() as u64
    }

    /// The offset in the segment after its last valid write, where the next write would begin.
    pub(crate) fn end(&self) -> u32 {
        self.valid_writes
            .last()
            .map_or(format::first_write_offset(self.header.block_bytes), |write| write.end)
    }

    pub(crate) fn end_position(&self) -> LogPosition {
        LogPosition { segment: self.id(), offset: self.end() }
    }

    /// The checksum of the last frame in the segment's valid writes, to which the next write is
    /// chained. 0 without writes.
    pub(crate) fn last_crc(&self) -> u32 {
        self.valid_writes.last().map_or(0, |write| write.crc)
    }

    /// The log's last index after the segment's last valid write. 0 without valid writes.
    pub(crate) fn last_index(&self) -> u64 {
        self.valid_writes.last().map_or(0, |write| write.last_index)
    }

    /// Cuts the scanned segment at `link`, its end as the next segment records it. Returns false if
    /// no write ends there. Valid writes after `link` were never acknowledged: they are from a
    /// killed process, and reached the disk only after the next process had recovered the log.
    pub(crate) fn cut_at_link(&mut self, link: Link) -> bool {
        let ends_at_link = |write: &ValidWrite| {
            let end = LogPosition { segment: self.id(), offset: write.end };
            end == link.previous_end
                && write.crc == link.previous_crc
                && write.last_index == link.last_index
        };
        let Some(nth) = self.valid_writes.iter().rposition(ends_at_link) else {
            return false;
        };
        if nth + 1 < self.valid_writes.len() {
            self.valid_writes.truncate(nth + 1);
            self.events.truncate(self.valid_writes.last().map_or(0, |write| write.event_count));
            self.trailing = SegmentFlaw::new(
                TrailingBytes::Leftover,
                "writes that arrived after their process was gone",
            );
        }
        true
    }
}

/// Reads a whole segment whose header has been verified.
pub(crate) fn scan(bytes: &[u8], header: SegmentHeader) -> SegmentScan {
    let mut scan = SegmentScan {
        header,
        link: None,
        events: Vec::new(),
        valid_writes: Vec::new(),
        trailing: SegmentFlaw::new(TrailingBytes::Blank, ""),
        marker_in_valid_writes: None,
        marker_after_end: None,
        highest_index: 0,
    };
    scan.trailing = loop {
        let rest = bytes.get(scan.end() as usize..).unwrap_or_default();
        match next_write(rest, &scan) {
            Ok(write) => scan.add_write(write),
            Err(end) => break end,
        }
    };
    scan.find_later_marker(bytes);
    scan
}

/// A decoded write that is valid and continues the segment.
struct DecodedWrite {
    link: Option<Link>,
    events: Vec<ReplayEvent>,
    head: WriteHead,
    crc: u32,
    last_index: u64,
}

impl SegmentScan {
    fn add_write(&mut self, write: DecodedWrite) {
        let written_at = self.end_position();
        self.link = self.link.or(write.link);
        self.marker_in_valid_writes = self
            .marker_in_valid_writes
            .max(Some(SyncMarker { durable_end: write.head.durable_end, written_at }));
        self.events.extend(write.events);
        let padded = format::padded(write.head.bytes as usize, self.header.block_bytes);
        self.valid_writes.push(ValidWrite {
            end: written_at.offset + format::to_u32(padded),
            crc: write.crc,
            last_index: write.last_index,
            event_count: self.events.len(),
        });
    }

    /// Searches every block after the last valid write for a sync marker, and keeps the furthest.
    fn find_later_marker(&mut self, bytes: &[u8]) {
        for offset in (self.end()..self.header.bytes).step_by(self.header.block_bytes as usize) {
            let block = bytes.get(offset as usize..).unwrap_or_default();
            if let Some(head) = decode_write_head(block, &self.header) {
                let written_at = LogPosition { segment: self.id(), offset };
                let marker = SyncMarker { durable_end: head.durable_end, written_at };
                self.marker_after_end = self.marker_after_end.max(Some(marker));
            }
        }
    }
}

/// Decodes the frame that begins a write. `None` unless `bytes` begins with a valid one of the
/// segment with `header`.
pub(crate) fn decode_write_head(bytes: &[u8], header: &SegmentHeader) -> Option<WriteHead> {
    if !format::may_be_write_head(bytes, header.id) {
        return None;
    }
    let frame = Frame::decode(bytes, header.salt).ok()?;
    WriteHead::decode(&frame).ok()
}

/// The bytes at which a segment's valid writes end.
#[derive(Debug)]
pub(crate) struct SegmentFlaw {
    pub(crate) kind: TrailingBytes,
    /// The details, for a warning or a report of damage.
    pub(crate) description: String,
}

impl SegmentFlaw {
    fn new(kind: TrailingBytes, description: impl fmt::Display) -> Self {
        Self { kind, description: description.to_string() }
    }
}

type ScanResult<T> = Result<T, SegmentFlaw>;

fn torn(fault: FrameFault) -> SegmentFlaw {
    SegmentFlaw::new(TrailingBytes::Torn, fault)
}

fn contradiction(fault: FrameFault) -> SegmentFlaw {
    SegmentFlaw::new(TrailingBytes::Contradiction, fault)
}

/// Decodes the write at the start of `rest`, if it is valid and continues the writes scanned so
/// far.
fn next_write(rest: &[u8], scanned: &SegmentScan) -> ScanResult<DecodedWrite> {
    let header = &scanned.header;
    let frame = first_frame(rest, header)?;
    if frame.segment != header.id {
        return Err(SegmentFlaw::new(
            TrailingBytes::Leftover,
            FrameFault::Segment { found: frame.segment },
        ));
    }
    let head = WriteHead::decode(&frame).map_err(torn)?;
    if !scanned.valid_writes.is_empty() && frame.previous_crc != scanned.last_crc() {
        let fault =
            FrameFault::Previous { found: frame.previous_crc, expected: scanned.last_crc() };
        return Err(contradiction(fault));
    }
    let encoded_write = rest
        .get(..head.bytes as usize)
        .ok_or_else(|| torn(FrameFault::Short { need: head.bytes as usize, have: rest.len() }))?;
    let frames = decode_frames(encoded_write, header).map_err(torn)?;
    if head.durable_end > scanned.end_position() {
        return Err(contradiction(FrameFault::Structure("a write whose sync marker is after it")));
    }
    interpret_frames(scanned, &frame, head, &frames).map_err(contradiction)
}

/// Decodes the first frame of a write. The error says whether `rest` has zeros, old data or a torn
/// write instead.
fn first_frame<'a>(rest: &'a [u8], header: &SegmentHeader) -> ScanResult<Frame<'a>> {
    let block = rest.get(..header.block_bytes as usize).unwrap_or_default();
    if block.iter().all(|byte| *byte == 0) {
        return Err(SegmentFlaw::new(TrailingBytes::Blank, "zeros, or the end of the segment"));
    }
    Frame::decode(rest, header.salt).map_err(|fault| {
        if format::has_segment_id(rest, header.id) {
            return torn(fault);
        }
        SegmentFlaw::new(TrailingBytes::Leftover, "bytes that are not of this segment")
    })
}

/// Decodes all frames of one write, its head first, with their offsets. Fails if their checksum
/// chain is broken.
pub(crate) fn decode_frames<'a>(
    encoded_write: &'a [u8],
    header: &SegmentHeader,
) -> Result<Vec<(usize, Frame<'a>)>, FrameFault> {
    let mut frames: Vec<(usize, Frame<'a>)> = Vec::new();
    let mut offset = 0;
    while offset < encoded_write.len() {
        let rest = encoded_write.get(offset..).unwrap_or_default();
        let frame = Frame::decode(rest, header.salt)?;
        if frame.segment != header.id {
            return Err(FrameFault::Segment { found: frame.segment });
        }
        if let Some((_, previous)) = frames.last()
            && frame.previous_crc != previous.crc
        {
            return Err(FrameFault::Previous { found: frame.previous_crc, expected: previous.crc });
        }
        frames.push((offset, frame));
        offset += frame.bytes();
    }
    Ok(frames)
}

/// Checks that the kinds and indexes of a write's verified `frames`, which begin with `head_frame`,
/// continue the writes scanned so far.
fn interpret_frames(
    scanned: &SegmentScan,
    head_frame: &Frame<'_>,
    head: WriteHead,
    frames: &[(usize, Frame<'_>)],
) -> Result<DecodedWrite, FrameFault> {
    let is_first_write = scanned.valid_writes.is_empty();
    // Reject huge indexes even if their checksum is valid, so that adding to an index cannot
    // overflow.
    if frames.iter().any(|(_, frame)| frame.index > NUMBER_MAX) {
        return Err(FrameFault::Structure("an index out of range"));
    }
    if !is_first_write && head_frame.index != scanned.last_index() {
        return Err(FrameFault::Index { found: head_frame.index, last: scanned.last_index() });
    }
    let mut last_index = head_frame.index;
    let mut link = None;
    let mut events = Vec::new();
    for (nth, (frame_offset, frame)) in frames.iter().skip(1).enumerate() {
        match frame.kind {
            FrameKind::Write => {
                return Err(FrameFault::Structure("a head inside a write"));
            }
            FrameKind::Start if is_first_write && nth == 0 => {
                let start = StartFrame::decode(frame)?;
                link = Some(Link {
                    previous_end: start.previous_end,
                    previous_crc: head_frame.previous_crc,
                    last_index: head_frame.index,
                });
            }
            FrameKind::Start => {
                return Err(FrameFault::Structure("a second start frame"));
            }
            FrameKind::HardState if frame.payload.len() > HARD_STATE_BYTES_MAX => {
                return Err(FrameFault::Structure("a hard state that is too long"));
            }
            FrameKind::HardState => events.push(ReplayEvent::HardState(frame.payload.to_vec())),
            FrameKind::Restart => {
                last_index = frame.index;
                events.push(ReplayEvent::Restart { base: last_index });
            }
            FrameKind::Entry => {
                // An entry may replace earlier ones, but must not leave a gap.
                if frame.index == 0 || frame.index > last_index.saturating_add(1) {
                    return Err(FrameFault::Index { found: frame.index, last: last_index });
                }
                last_index = frame.index;
                let offset = format::to_u32(scanned.end() as usize + frame_offset);
                let bytes = format::to_u32(frame.payload.len());
                events.push(ReplayEvent::Entry { index: last_index, offset, bytes });
            }
        }
    }
    if is_first_write && link.is_none() {
        return Err(FrameFault::Structure("a segment without a start frame"));
    }
    let crc = frames.last().map_or(head_frame.crc, |(_, frame)| frame.crc);
    Ok(DecodedWrite { link, events, head, crc, last_index })
}
