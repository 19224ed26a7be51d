//! The layout of one write, and the window of writes in flight.
//!
//! A write is atomic: its frames stand in one buffer, go to the disk in one request, and recovery
//! takes all of them or none. Several writes may be in flight and complete in any order, but the
//! durable boundary covers only a prefix: write 2 counts once write 1 is done, because recovery
//! stops at the first hole.

use std::collections::VecDeque;

use crate::format::{
    self, Encoder, FrameKind, LogPosition, StartFrame, WriteHead, WriteStamp, to_u32,
};
use crate::index::EntryLocation;

/// Numbers the writes since the log was opened. 0 is the write that opening makes, durable before
/// any other starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteNumber(pub u64);

/// Bytes that an entry takes in the log besides its payload.
pub const ENTRY_BYTES: usize = format::FRAME_HEADER_BYTES;

/// An entry to append. The payload has two parts, either of which may be empty, so that callers
/// need not join a header and a body.
#[derive(Clone, Copy, Debug)]
pub struct NewEntry<'a> {
    pub index: u64,
    pub payload: [&'a [u8]; 2],
}

impl NewEntry<'_> {
    fn payload_bytes(&self) -> usize {
        let [head, body] = self.payload;
        head.len() + body.len()
    }

    pub(crate) fn frame_bytes(&self) -> usize {
        format::frame_bytes(self.payload_bytes())
    }
}

/// The contents of one write, in the order of their layout.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteBatch<'a> {
    /// Where the log ended before this segment. Only the first write of a segment has it.
    pub(crate) start: Option<StartFrame>,
    pub(crate) hard_state: Option<&'a [u8]>,
    /// If set, the write records that all entries are dropped, and that the log continues after
    /// this index.
    pub(crate) restart: Option<u64>,
    pub(crate) entries: &'a [NewEntry<'a>],
}

/// The position of a new write, and the state of the log before it, which the write's frames
/// record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteContext {
    pub(crate) position: LogPosition,
    pub(crate) salt: u32,
    /// Checksum of the log's last frame before the new write.
    pub(crate) previous_crc: u32,
    /// Index of the last entry before the write.
    pub(crate) last_index: u64,
    /// Everything before this position is known to be durable.
    pub(crate) durable_end: LogPosition,
}

impl WriteBatch<'_> {
    /// The size of all frames, without padding.
    pub(crate) fn bytes(&self) -> usize {
        let head = format::frame_bytes(format::WRITE_HEAD_BYTES);
        let start = self.start.map_or(0, |_| format::frame_bytes(format::START_BYTES));
        let hard_state = self.hard_state.map_or(0, |state| format::frame_bytes(state.len()));
        let restart = self.restart.map_or(0, |_| format::frame_bytes(0));
        let entries = self.entries.iter().map(NewEntry::frame_bytes);
        head + start + hard_state + restart + entries.sum::<usize>()
    }

    /// Encodes the frames at the start of `buffer`, which may be longer. Calls `on_entry` with each
    /// entry's location, and returns the last frame's checksum.
    pub(crate) fn encode(
        &self,
        buffer: &mut [u8],
        context: WriteContext,
        mut on_entry: impl FnMut(u64, EntryLocation),
    ) -> u32 {
        let stamp = WriteStamp { segment: context.position.segment, salt: context.salt };
        let bytes = to_u32(self.bytes());
        let head = WriteHead { durable_end: context.durable_end, bytes };
        let mut encoder = Encoder::new(buffer, stamp, context.previous_crc);
        encoder.push_frame(FrameKind::Write, context.last_index, [&head.encode(), &[]]);
        if let Some(start) = self.start {
            encoder.push_frame(FrameKind::Start, context.last_index, [&start.encode(), &[]]);
        }
        if let Some(state) = self.hard_state {
            encoder.push_frame(FrameKind::HardState, context.last_index, [state, &[]]);
        }
        if let Some(restart_index) = self.restart {
            encoder.push_frame(FrameKind::Restart, restart_index, [&[], &[]]);
        }
        for entry in self.entries {
            let offset = encoder.push_frame(FrameKind::Entry, entry.index, entry.payload);
            let offset = context.position.offset + to_u32(offset);
            let bytes = to_u32(entry.payload_bytes());
            on_entry(
                entry.index,
                EntryLocation { segment: context.position.segment, offset, bytes },
            );
        }
        assert_eq!(
            encoder.bytes(),
            bytes as usize,
            "invariant: a write has the length in its head"
        );
        encoder.finish()
    }
}

/// A durable write. Comes from the write's future; pass it to
/// [`Log::finish_write`](crate::Log::finish_write).
#[derive(Debug)]
#[must_use = "the log must be notified that the write is durable"]
pub struct CompletedWrite {
    pub(crate) number: WriteNumber,
}

/// Tracks the log writes in flight, which may complete out of order, and the position up to which
/// the log is durable.
#[derive(Debug)]
pub(crate) struct WriteWindow {
    /// The last write that is durable together with all writes before it.
    last_durable: WriteNumber,
    durable_end: LogPosition,
    /// The submitted writes after the log's durable prefix, oldest first. Some may have completed
    /// out of order.
    in_flight: VecDeque<InFlight>,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    end: LogPosition,
    is_done: bool,
}

impl WriteWindow {
    pub(crate) fn new(durable_end: LogPosition) -> WriteWindow {
        WriteWindow { last_durable: WriteNumber(0), durable_end, in_flight: VecDeque::new() }
    }

    /// Registers a write that ends at `end`.
    pub(crate) fn submit(&mut self, end: LogPosition) -> WriteNumber {
        assert!(end > self.end(), "invariant: writes are laid out in order");
        self.in_flight.push_back(InFlight { end, is_done: false });
        self.last_submitted()
    }

    pub(crate) fn last_submitted(&self) -> WriteNumber {
        WriteNumber(self.last_durable.0 + self.in_flight.len() as u64)
    }

    fn end(&self) -> LogPosition {
        self.in_flight.back().map_or(self.durable_end, |write| write.end)
    }

    /// Records that a write is durable, and extends the log's durable prefix if possible. Returns
    /// the last write of that prefix.
    pub(crate) fn complete(&mut self, number: WriteNumber) -> WriteNumber {
        let position =
            number.0.checked_sub(self.last_durable.0 + 1).and_then(|nth| usize::try_from(nth).ok());
        let write = position.and_then(|position| self.in_flight.get_mut(position));
        let write = write.expect("invariant: a write completes once, and after it was submitted");
        assert!(!write.is_done, "invariant: a write completes once");
        write.is_done = true;
        while let Some(write) = self.in_flight.pop_front_if(|write| write.is_done) {
            self.durable_end = write.end;
            self.last_durable.0 += 1;
        }
        self.last_durable
    }

    pub(crate) fn last_durable(&self) -> WriteNumber {
        self.last_durable
    }

    /// Everything before this position is durable.
    pub(crate) fn durable_end(&self) -> LogPosition {
        self.durable_end
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}
