//! Turns an append into a write: chooses its segment, encodes it, and makes its future.

use urd_base::coverage::RarePath;

use super::fail_guard::FailGuard;
use super::{AcceptedWrite, Log, Reserve, Segment, Target};
use crate::disk::{Disk, File};
use crate::error::{AppendError, WriteError};
use crate::format::{self, LogPosition, StartFrame};
use crate::options;
use crate::segment::{self, ReadySegment, SegmentOrigin};
use crate::writer::{CompletedWrite, NewEntry, WriteBatch, WriteContext, WriteNumber};

impl<D: Disk> Log<D> {
    /// Chooses the segment for a write of `bytes`: the current one if it fits, or else the next.
    /// Until the next one is ready, `reserve` says whether the write may use the space kept for
    /// hard states, and a refusal speeds up the preparation.
    pub(super) fn pick_segment(
        &self,
        bytes: usize,
        reserve: Reserve,
    ) -> Result<Target, AppendError> {
        let tail = self.tail();
        let padded = format::padded(bytes, tail.header.block_bytes);
        let free = tail.free_bytes();
        if self.files.ready.is_some() && padded <= free {
            return Ok(Target::Tail);
        }
        if self.is_next_ready_for(bytes) {
            return Ok(Target::Next);
        }
        let reserved = match reserve {
            Reserve::Leave => options::reserve_bytes(tail.header.bytes, tail.header.block_bytes),
            Reserve::MayUse => 0,
        };
        if padded + reserved <= free {
            return Ok(Target::Tail);
        }
        self.files.awaited_bytes.update(|awaited| awaited.max(bytes));
        if self.files.has_preparation_failed {
            RarePath::LogFull.mark_test_coverage();
            return Err(AppendError::Full);
        }
        RarePath::SegmentNotReady.mark_test_coverage();
        Err(AppendError::NotReady)
    }

    /// Switches to the next segment, which must be ready.
    pub(super) fn roll(&mut self) {
        let ReadySegment { header, file } =
            self.files.ready.take().expect("invariant: called only if there is one");
        self.files.awaited_bytes.set(0);
        assert!(
            self.segments.back().is_none_or(|tail| tail.header.id < header.id),
            "invariant: ids grow"
        );
        self.segments.push_back(Segment {
            header,
            origin: SegmentOrigin::ThisProcess,
            end: format::first_write_offset(header.block_bytes),
            highest_index: 0,
            first_write: WriteNumber(self.writes.last_submitted().0 + 1),
            file: Some(file),
        });
    }

    /// The frame that links the current segment to the end of the previous one. `None` after the
    /// segment's first write.
    fn start_frame(&self) -> Option<StartFrame> {
        let tail = self.tail();
        if tail.end > format::first_write_offset(tail.header.block_bytes) {
            return None;
        }
        let previous = self.segments.iter().nth_back(1);
        Some(StartFrame {
            previous_end: previous.map_or(LogPosition::default(), Segment::end_position),
        })
    }

    /// Encodes a write for the current segment, and records where its entries are. The caller has
    /// checked that it fits.
    pub(super) fn encode_write(
        &mut self,
        hard_state: Option<&[u8]>,
        entries: &[NewEntry<'_>],
    ) -> AcceptedWrite<impl Future<Output = Result<CompletedWrite, WriteError>> + use<D>> {
        assert!(!self.has_failed.get(), "invariant: nothing is written after a failed write");
        let start = self.start_frame();
        let restart = self.pending_restart();
        self.ends_with_marker = hard_state.is_none() && restart.is_none() && entries.is_empty();
        if let Some(state) = hard_state {
            self.hard_state = Some(state.to_vec());
        }
        // The first write of a segment carries the hard state, so that earlier segments can be
        // recycled.
        let hard_state = if start.is_some() { self.hard_state.as_deref() } else { hard_state };
        let batch = WriteBatch { start, hard_state, restart, entries };
        let tail = self.tail();
        let context = WriteContext {
            position: tail.end_position(),
            salt: tail.header.salt,
            previous_crc: self.last_frame_crc,
            last_index: self.last_written_index,
            durable_end: self.writes.durable_end(),
        };
        assert!(
            tail.origin == SegmentOrigin::ThisProcess,
            "invariant: a process writes only to its own files"
        );
        assert!(
            context.durable_end <= context.position,
            "invariant: a sync marker covers only earlier writes"
        );
        debug_assert!(
            tail.end.is_multiple_of(tail.header.block_bytes),
            "invariant: no two writes share a block"
        );
        let bytes = format::padded(batch.bytes(), tail.header.block_bytes);
        assert!(bytes <= tail.free_bytes(), "invariant: a write is laid out only where it fits");
        let mut buffer = self.disk.buffer(bytes);
        let locations = &mut self.locations;
        self.last_frame_crc = batch.encode(buffer.as_mut(), context, |index, location| {
            assert!(locations.put(index, location), "invariant: the entries have been checked");
        });
        let last_index = entries.last().map(|entry| entry.index);
        if let Some(last_index) = last_index.or(restart) {
            self.last_written_index = last_index;
            assert_eq!(
                last_index,
                self.locations.last(),
                "invariant: the index ends where the write does"
            );
        }
        self.advance_tail(bytes, last_index);
        self.written_bytes += bytes as u64;
        let number = self.writes.submit(self.tail().end_position());
        if restart.is_some() {
            self.restart_pending = false;
            self.restart_write = number;
        }
        AcceptedWrite { number, done: self.write_future(number, context.position.offset, buffer) }
    }

    fn advance_tail(&mut self, bytes: usize, last_index: Option<u64>) {
        let tail = self.tail_mut();
        tail.end += format::to_u32(bytes);
        tail.highest_index = tail.highest_index.max(last_index.unwrap_or(0));
        self.check_invariants();
    }

    /// Writes `buffer` to the current segment. If the future fails or is dropped early, the log
    /// accepts no more writes.
    fn write_future(
        &self,
        number: WriteNumber,
        offset: u32,
        buffer: D::Buffer,
    ) -> impl Future<Output = Result<CompletedWrite, WriteError>> + use<D> {
        let tail = self.tail();
        let file = tail.file.clone().expect("invariant: the last segment is open");
        let disk = self.disk.clone();
        let id = tail.header.id;
        let guard = FailGuard(Some(self.has_failed.clone()));
        let waiters = self.waiters.may_wait.get().then(|| self.waiters.clone());
        async move {
            let bytes = buffer.as_ref().len();
            let name = || disk.path(&segment::segment_name(id));
            let write = async || match file.write(offset.into(), buffer.clone()).await {
                Ok(written) if written == bytes => Ok(()),
                Ok(written) => Err(WriteError::Short { file: name(), offset, bytes, written }),
                Err(source) => Err(WriteError::Io { file: name(), offset, bytes, source }),
            };
            match (write().await, waiters) {
                (Err(error), Some(waiters)) => {
                    Box::pin(waiters.retry_while_full(error, write)).await?
                }
                (written, _) => written?,
            }
            guard.disarm();
            Ok(CompletedWrite { number })
        }
    }
}
