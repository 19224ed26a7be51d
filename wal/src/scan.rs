//! Reads a segment up to the first flaw, and collects sync markers after it. Decides nothing,
//! changes nothing.
//!
//! A segment is read in two passes over disjoint parts. The *run* is the sequence of sound writes
//! from the segment's start. It stops at the first place without such a write ([`RunEnd`]). After it, every block is
//! searched for heads of writes of this segment. Each head is a sync marker: it names the position up
//! to which the log was durable when the write was encoded. With the furthest of them `recover` tells
//! damage from a torn tail.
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
pub(crate) enum RunEnd {
    /// Zeros follow the segment's last valid write, or the segment has no space for another write.
    Blank,
    /// Stale bytes in a recycled file, left from its time as an earlier segment.
    Leftover,
    /// An incomplete or damaged write: it has the segment's id, but fails verification.
    Torn,
    /// A write with correct checksums that is not chained to the segment's previous write, or has impossible contents.
    Contradiction,
}

impl fmt::Display for RunEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RunEnd::Blank => "nothing",
            RunEnd::Leftover => "a leftover",
            RunEnd::Torn => "an incomplete or damaged write",
            RunEnd::Contradiction => "a write that contradicts the ones before it",
        })
    }
}

/// A WAL record that recovery replays in order: an entry, a reset of the log after a snapshot, or a hard state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplayEvent {
    Entry { index: u64, offset: u32, bytes: u32 },
    Restart { base: u64 },
    HardState(Vec<u8>),
}

/// The end of the previous segment, as a segment's first write records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) after: LogPosition,
    /// The checksum of the previous segment's last frame, which chains the two segments.
    pub(crate) previous: u32,
    /// The index of the last entry before the segment.
    pub(crate) last: u64,
}

/// Each write's record of how far the WAL was durable when the write was encoded. Markers sort by that durable position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SyncMarker {
    pub(crate) durable: LogPosition,
    /// The position of the write that contains the sync marker.
    pub(crate) at: LogPosition,
}

/// The state of a segment's scan after one valid write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Followed {
    /// The offset in the segment at which this write ends, with its padding, and the next one begins.
    end: u32,
    /// The checksum of the write's last frame.
    crc: u32,
    /// The index of the log's last entry after this write.
    last: u64,
    /// The number of records, such as entries and hard states, in the segment up to and including this write.
    events: usize,
}

#[derive(Debug)]
pub(crate) struct SegmentScan {
    pub(crate) header: SegmentHeader,
    /// The end of the previous segment, according to this segment's first write. `None` unless that write is valid.
    pub(crate) link: Option<Link>,
    pub(crate) events: Vec<ReplayEvent>,
    /// The valid writes from the segment's start, each chained to the one before it.
    run: Vec<Followed>,
    /// The kind of bytes after the segment's last valid write, such as zeros or a torn write. `fault` has the details as text.
    pub(crate) place: RunEnd,
    pub(crate) fault: String,
    /// The highest sync marker (the position up to which the WAL was durable) before the segment's first invalid write.
    pub(crate) marker_in_run: Option<SyncMarker>,
    pub(crate) marker_after: Option<SyncMarker>,
    /// The highest index of any entry in the segment, replaced later or not. Set when recovery replays the segment.
    pub(crate) highest: u64,
}

impl SegmentScan {
    pub(crate) fn id(&self) -> SegmentId {
        self.header.id
    }

    pub(crate) fn writes(&self) -> u64 {
        self.run.len() as u64
    }

    /// The offset in the segment after its last valid write, where the next write would begin.
    pub(crate) fn end(&self) -> u32 {
        self.run.last().map_or(format::data_offset(self.header.block), |write| write.end)
    }

    pub(crate) fn end_position(&self) -> LogPosition {
        LogPosition { segment: self.id(), offset: self.end() }
    }

    /// The checksum of the last frame in the segment's valid writes, to which the next write is chained. 0 without writes.
    pub(crate) fn crc(&self) -> u32 {
        self.run.last().map_or(0, |write| write.crc)
    }

    /// The log's last index after the segment's last valid write. 0 without valid writes.
    pub(crate) fn last(&self) -> u64 {
        self.run.last().map_or(0, |write| write.last)
    }

    /// Cuts the scanned segment at `link`, its end as the next segment records it. Returns false if no write ends there. Valid
    /// writes after `link` were never acknowledged: they are from a killed process, and reached the disk only after the next
    /// process had recovered the log.
    pub(crate) fn end_at(&mut self, link: Link) -> bool {
        let linked = |write: &Followed| {
            let end = LogPosition { segment: self.id(), offset: write.end };
            end == link.after && write.crc == link.previous && write.last == link.last
        };
        let Some(nth) = self.run.iter().rposition(linked) else {
            return false;
        };
        if nth + 1 < self.run.len() {
            self.run.truncate(nth + 1);
            self.events.truncate(self.run.last().map_or(0, |write| write.events));
            self.place = RunEnd::Leftover;
            self.fault = "writes that arrived after their process was gone".to_owned();
        }
        true
    }
}

/// Reads a whole segment file whose header has been verified.
pub(crate) fn scan(bytes: &[u8], header: SegmentHeader) -> SegmentScan {
    let mut scan = SegmentScan {
        header,
        link: None,
        events: Vec::new(),
        run: Vec::new(),
        place: RunEnd::Blank,
        fault: String::new(),
        marker_in_run: None,
        marker_after: None,
        highest: 0,
    };
    let (place, fault) = loop {
        let rest = bytes.get(scan.end() as usize..).unwrap_or_default();
        match next_write(rest, &scan) {
            Ok(write) => scan.accept(write),
            Err(end) => break end,
        }
    };
    scan.place = place;
    scan.fault = fault;
    scan.find_later_marker(bytes);
    scan
}

/// A decoded write that is valid and continues the segment.
struct Write {
    link: Option<Link>,
    events: Vec<ReplayEvent>,
    head: WriteHead,
    crc: u32,
    last: u64,
}

impl SegmentScan {
    /// Adds a valid write to the scan: its records, its end, and its sync marker (how far the log was durable when it was
    /// encoded).
    fn accept(&mut self, write: Write) {
        let at = self.end_position();
        self.link = self.link.or(write.link);
        self.marker_in_run =
            self.marker_in_run.max(Some(SyncMarker { durable: write.head.durable, at }));
        self.events.extend(write.events);
        let padded = format::padded(write.head.bytes as usize, self.header.block);
        self.run.push(Followed {
            end: at.offset + format::narrow(padded),
            crc: write.crc,
            last: write.last,
            events: self.events.len(),
        });
    }

    /// Searches the segment after its last valid write for sync markers, with which recovery tells damage from a torn tail.
    fn find_later_marker(&mut self, bytes: &[u8]) {
        for offset in (self.end()..self.header.bytes).step_by(self.header.block as usize) {
            let block = bytes.get(offset as usize..).unwrap_or_default();
            if let Some(head) = head_at(block, &self.header) {
                let at = LogPosition { segment: self.id(), offset };
                let marker = SyncMarker { durable: head.durable, at };
                self.marker_after = self.marker_after.max(Some(marker));
            }
        }
    }
}

/// Decodes the frame that begins a write. `None` unless `bytes` begins with a valid one of the segment with `header`.
pub(crate) fn head_at(bytes: &[u8], header: &SegmentHeader) -> Option<WriteHead> {
    if !format::may_be_write_head(bytes, header.id) {
        return None;
    }
    let frame = Frame::decode(bytes, header.salt).ok()?;
    WriteHead::decode(&frame).ok()
}

type Verdict<T> = Result<T, (RunEnd, String)>;

fn torn(fault: FrameFault) -> (RunEnd, String) {
    (RunEnd::Torn, fault.to_string())
}

fn contradiction(fault: FrameFault) -> (RunEnd, String) {
    (RunEnd::Contradiction, fault.to_string())
}

/// Decodes the write at the start of `rest`, if it is valid and continues the writes scanned so far.
fn next_write(rest: &[u8], run: &SegmentScan) -> Verdict<Write> {
    let header = &run.header;
    let frame = first_frame(rest, header)?;
    if frame.segment != header.id {
        return Err((RunEnd::Leftover, FrameFault::Segment { found: frame.segment }.to_string()));
    }
    let head = WriteHead::decode(&frame).map_err(torn)?;
    if !run.run.is_empty() && frame.previous != run.crc() {
        let fault = FrameFault::Previous { found: frame.previous, expected: run.crc() };
        return Err(contradiction(fault));
    }
    let whole = rest
        .get(..head.bytes as usize)
        .ok_or_else(|| torn(FrameFault::Short { need: head.bytes as usize, have: rest.len() }))?;
    let frames = frames_of(whole, header)?;
    if head.durable > run.end_position() {
        return Err(contradiction(FrameFault::Structure("a write whose sync marker is after it")));
    }
    interpret(run, &frame, head, &frames)
}

/// Decodes the first frame of a write. The error says whether `rest` has zeros, old data or a torn write instead.
fn first_frame<'a>(rest: &'a [u8], header: &SegmentHeader) -> Verdict<Frame<'a>> {
    let block = rest.get(..header.block as usize).unwrap_or_default();
    if block.iter().all(|byte| *byte == 0) {
        return Err((RunEnd::Blank, "zeros, or the end of the segment".to_owned()));
    }
    Frame::decode(rest, header.salt).map_err(|fault| {
        if format::names_segment(rest, header.id) {
            return torn(fault);
        }
        // Bytes without this segment's id are no torn write: they are left from an earlier use of the recycled file.
        (RunEnd::Leftover, "bytes that are not of this segment".to_owned())
    })
}

/// Decodes all frames of the write `whole`, its head first, with their offsets. Fails if their checksum chain is broken.
pub(crate) fn frames_of<'a>(
    whole: &'a [u8],
    header: &SegmentHeader,
) -> Verdict<Vec<(usize, Frame<'a>)>> {
    let mut frames: Vec<(usize, Frame<'a>)> = Vec::new();
    let mut at = 0;
    while at < whole.len() {
        let rest = whole.get(at..).unwrap_or_default();
        let frame = Frame::decode(rest, header.salt).map_err(torn)?;
        if frame.segment != header.id {
            return Err(torn(FrameFault::Segment { found: frame.segment }));
        }
        if let Some((_, before)) = frames.last()
            && frame.previous != before.crc
        {
            return Err(torn(FrameFault::Previous { found: frame.previous, expected: before.crc }));
        }
        frames.push((at, frame));
        at += frame.bytes();
    }
    Ok(frames)
}

/// Decodes the verified `frames` of a write, which begin with `head`. Checks that their kinds and indexes continue the writes
/// scanned so far.
fn interpret(
    run: &SegmentScan,
    head: &Frame<'_>,
    write: WriteHead,
    frames: &[(usize, Frame<'_>)],
) -> Verdict<Write> {
    let first = run.run.is_empty();
    // Reject huge indexes even if their checksum is valid, so that adding to an index cannot overflow.
    if frames.iter().any(|(_, frame)| frame.index > NUMBER_MAX) {
        return Err(contradiction(FrameFault::Structure("an index out of range")));
    }
    if !first && head.index != run.last() {
        return Err(contradiction(FrameFault::Index { found: head.index, last: run.last() }));
    }
    let mut last = head.index;
    let mut link = None;
    let mut events = Vec::new();
    for (nth, (at, frame)) in frames.iter().skip(1).enumerate() {
        match frame.kind {
            FrameKind::Write => {
                return Err(contradiction(FrameFault::Structure("a head inside a write")));
            }
            FrameKind::Start if first && nth == 0 => {
                let start = StartFrame::decode(frame).map_err(contradiction)?;
                link = Some(Link { after: start.after, previous: head.previous, last: head.index });
            }
            FrameKind::Start => {
                return Err(contradiction(FrameFault::Structure("a second start frame")));
            }
            FrameKind::HardState if frame.payload.len() > HARD_STATE_BYTES_MAX => {
                return Err(contradiction(FrameFault::Structure("a hard state that is too long")));
            }
            FrameKind::HardState => events.push(ReplayEvent::HardState(frame.payload.to_vec())),
            FrameKind::Restart => {
                last = frame.index;
                events.push(ReplayEvent::Restart { base: last });
            }
            FrameKind::Entry => {
                if frame.index == 0 || frame.index > last.saturating_add(1) {
                    return Err(contradiction(FrameFault::Index { found: frame.index, last }));
                }
                last = frame.index;
                let offset = format::narrow(run.end() as usize + at);
                let bytes = format::narrow(frame.payload.len());
                events.push(ReplayEvent::Entry { index: last, offset, bytes });
            }
        }
    }
    if first && link.is_none() {
        return Err(contradiction(FrameFault::Structure("a segment without a start frame")));
    }
    let crc = frames.last().map_or(head.crc, |(_, frame)| frame.crc);
    Ok(Write { link, events, head: write, crc, last })
}
