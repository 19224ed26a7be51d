//! The log's API: append, learn what is durable, read, trim.
//!
//! Plain functions change the log; futures, which borrow nothing, wait for the disk. So the caller
//! keeps one `&mut Log`, spawns the futures wherever it likes, and hands their results back.
//! ```text
//! let write = log.append(hard_state, &entries)?;   // encoded, numbered; nothing has been written
//! spawn(write.done);                               // writes; completes in any order with others
//! ...
//! let durable = log.finish_write(result?);         // up to this number all may be acknowledged
//! ```

pub(crate) mod check;
pub(crate) mod earlier;
mod fail_guard;
pub(crate) mod offline;
pub(crate) mod read;
pub(crate) mod retained;
mod space;
mod write;

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::Future;
use std::rc::Rc;

use urd_base::coverage::RarePath;

use self::earlier::UnreadSegments;
use self::retained::Retained;
use self::space::SpaceWaiters;
use crate::disk::Disk;
use crate::error::{AppendError, CloseError, LogFileError, OpenError, WriteError};
use crate::format::{self, HARD_STATE_BYTES_MAX, LogPosition, SegmentHeader, SegmentId};
use crate::index::EntryLocations;
use crate::known_end::KnownEnd;
use crate::options::{self, LogOptions, Written};
use crate::recover::{self, DirectoryScan};
use crate::scan::SegmentScan;
use crate::segment::{
    self, FillingFile, NextSegment, PrepareSegment, PreparedSegment, ReadySegment, SegmentOrigin,
    Trimmed,
};
use crate::writer::{CompletedWrite, NewEntry, WriteBatch, WriteNumber, WriteWindow};

/// An append of one entry with at most this many bytes of payload may use the log space that is
/// reserved for hard states. So a new leader can append its first entry on a full disk. For larger
/// appends, the caller must check [`Log::has_space`] first.
const TINY_ENTRY_BYTES: usize = 64;

/// The most bytes of a write besides its entries and a start frame: its head, a hard state, and a
/// restart, which has no payload.
const OVERHEAD_BYTES_MAX: usize =
    3 * format::FRAME_HEADER_BYTES + format::WRITE_HEAD_BYTES + HARD_STATE_BYTES_MAX;

/// The next segment gets its zeros while `1 / FILL_PACE` of the current one is used. Zeros at the
/// disk's full speed would delay the appends, on all members at once.
const FILL_PACE: u64 = 2;
/// Space is scarce on a disk with room for fewer full segments than this.
const AMPLE_FREE_SEGMENTS: u64 = 4;
/// While space is scarce, a new segment takes at most `1 / SCARCE_SPACE_DIVISOR` of it.
const SCARCE_SPACE_DIVISOR: u64 = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The index of the first entry; `last + 1` if there are none. Only the caller, which has the
    /// snapshot, can tell whether earlier entries were trimmed or lost.
    pub first: u64,
    /// The index of the last entry that recovery has found; `first - 1` if the log is empty.
    pub last: u64,
    pub hard_state: Option<Vec<u8>>,
    /// Warnings for the operator, such as a torn tail that was cut, a disk that is not durable, or
    /// an unknown file.
    pub warnings: Vec<String>,
}

struct Segment<F> {
    header: SegmentHeader,
    origin: SegmentOrigin,
    /// The byte offset in the segment's file at which the next write begins.
    end: u32,
    /// The highest index of any entry in the segment, even of one that was replaced later: until
    /// the replacement is durable, a crash brings the replaced entry back.
    highest_index: u64,
    /// The segment's first write, which has a copy of the hard state. Earlier segments may be
    /// recycled once it is durable.
    first_write: WriteNumber,
    /// The segment's file, open while writes to it may be in flight.
    file: Option<Rc<F>>,
}

impl<F> Segment<F> {
    fn end_position(&self) -> LogPosition {
        LogPosition { segment: self.header.id, offset: self.end }
    }

    fn free_bytes(&self) -> usize {
        (self.header.bytes - self.end) as usize
    }

    /// A segment that recovery has read. It is never written again, so its file is not opened.
    /// Writes are numbered anew at each start, and the number 0 counts as durable.
    fn from_scan(scan: &SegmentScan) -> Segment<F> {
        Segment {
            header: scan.header,
            origin: SegmentOrigin::EarlierProcess,
            end: scan.end(),
            highest_index: scan.highest_index,
            first_write: WriteNumber(0),
            file: None,
        }
    }
}

/// Segment files that are not part of the log yet, or not any more.
struct Files<F> {
    /// The next segment, once it is ready for writes. Only one is prepared in advance.
    ready: Option<ReadySegment<F>>,
    /// The next segment, while it waits for more zeros.
    filling: Option<FillingFile<F>>,
    /// The largest write that has not fitted since the current segment began, or 0.
    awaited_bytes: Cell<usize>,
    /// Ready segments that were too small for an awaited write, and have a successor.
    outgrown: Vec<ReadySegment<F>>,
    /// Files of trimmed segments, kept for reuse as new segments.
    spares: Vec<SegmentId>,
    to_recycle: Vec<Trimmed>,
    to_close: Vec<Rc<F>>,
    is_preparing: bool,
    /// Any failure of [`PrepareSegment`] counts as a full disk.
    has_preparation_failed: bool,
}

impl<F> Default for Files<F> {
    fn default() -> Files<F> {
        Files {
            ready: None,
            filling: None,
            awaited_bytes: Cell::new(0),
            outgrown: Vec::new(),
            spares: Vec::new(),
            to_recycle: Vec::new(),
            to_close: Vec::new(),
            is_preparing: false,
            has_preparation_failed: false,
        }
    }
}

/// An accepted append. Until `done` has completed, its bytes may or may not be on the disk.
#[must_use = "nothing is written until `done` is run"]
pub struct AcceptedWrite<F> {
    pub number: WriteNumber,
    /// The future that writes the appended bytes to disk. Dropping it early leaves a hole, which
    /// the log treats as a write error.
    pub done: F,
}

/// An open log: appends entries, reports which writes are durable, reads and trims. Invariants:
/// - `segments` is never empty; the last is the one appended to, and `last_frame_crc` is the
///   checksum of its last frame.
/// - No new write goes to any other segment; earlier writes to it may still be in flight.
/// - `locations` covers exactly the entries of the writes accepted so far.
/// - `files.ready` has a higher id than any segment in `segments`.
pub struct Log<D: Disk> {
    disk: D,
    options: LogOptions,
    locations: EntryLocations,
    retained: Retained,
    hard_state: Option<Vec<u8>>,
    segments: VecDeque<Segment<D::File>>,
    last_frame_crc: u32,
    /// Whether the last write is nothing but a sync marker: damage to it loses nothing.
    ends_with_marker: bool,
    /// The last index as of the newest write. It ignores a [`Log::restart`] until that is written.
    last_written_index: u64,
    /// Whether the next write has to record a [`Log::restart`].
    restart_pending: bool,
    /// The write that recorded the last [`Log::restart`]. Until it is durable, a crash brings the
    /// dropped entries back.
    restart_write: WriteNumber,
    writes: WriteWindow,
    /// Of all writes since the opening.
    written_bytes: u64,
    files: Files<D::File>,
    next_id: SegmentId,
    /// Whether a write has failed or was abandoned. Shared with the futures of the writes in
    /// flight.
    has_failed: Rc<Cell<bool>>,
    waiters: Rc<SpaceWaiters>,
}

impl<D: Disk> Log<D> {
    /// Opens the log in the disk's directory, or begins one there. On return everything in
    /// [`Recovered`] is durable, and so is a sync marker for it. No other process may use the
    /// directory.
    pub async fn open(disk: D, options: LogOptions) -> Result<(Log<D>, Recovered), OpenError> {
        Log::open_reaching(disk, options, LogPosition::default()).await
    }

    /// [`Log::open`] for a log that must reach `known_end`, an earlier [`Log::durable_end`]. If it
    /// ends before that, no file is changed, and the error is [`OpenError::LostEnd`].
    pub async fn open_reaching(
        disk: D,
        options: LogOptions,
        known_end: impl Into<KnownEnd>,
    ) -> Result<(Log<D>, Recovered), OpenError> {
        options.check(disk.block_bytes())?;
        let (mut scan, warnings) = recover::examine(&disk, known_end.into()).await?;
        let warnings = [disk.warnings(), warnings].concat();
        let unread = UnreadSegments::take_from(&mut scan, disk.free_bytes().await);
        let next_id = recover::repair(&disk, &scan).await?;
        let mut log = Log::from_repaired(disk, options, scan, next_id);
        log.retained.unread = unread;
        // Begin a new segment, since a killed process's writes may still reach the old ones. Its
        // first write records their end.
        log.write_opening().await?;
        log.retained.free_bytes = log.disk.free_bytes().await;
        let recovered = Recovered {
            first: log.first_index(),
            last: log.last_index(),
            hard_state: log.hard_state.clone(),
            warnings,
        };
        log.check_invariants();
        Ok((log, recovered))
    }

    /// The log has no segment for writes yet.
    fn from_repaired(
        disk: D,
        options: LogOptions,
        scan: DirectoryScan,
        next_id: SegmentId,
    ) -> Log<D> {
        let tail = scan.log_segments.last();
        Log {
            disk,
            options,
            segments: scan.log_segments.iter().map(Segment::from_scan).collect(),
            last_frame_crc: tail.map_or(0, SegmentScan::last_crc),
            // The opening write sets the real value.
            ends_with_marker: true,
            last_written_index: tail.map_or(0, SegmentScan::last_index),
            restart_pending: false,
            restart_write: WriteNumber(0),
            writes: WriteWindow::new(scan.end()),
            written_bytes: 0,
            locations: scan.locations,
            retained: Retained::default(),
            hard_state: scan.hard_state,
            files: Files::default(),
            next_id,
            has_failed: Rc::new(Cell::new(false)),
            waiters: Rc::default(),
        }
    }

    /// Makes the first write after the log is opened, in a new segment, and waits until it is
    /// durable. The write records where the recovered log ended, carries the hard state, and serves
    /// as the sync marker for all earlier writes.
    async fn write_opening(&mut self) -> Result<(), OpenError> {
        self.files.ready = Some(self.make_opening_segment().await?);
        self.roll();
        let file = self.disk.path(&segment::segment_name(self.tail().header.id));
        let completed = self.encode_write(None, &[]).done.await.map_err(|error| LogFileError {
            action: "write the opening",
            file,
            source: error.into_source(),
        })?;
        self.writes.complete(completed.number);
        // Reset the numbering of writes, so that the log's own initial write counts as number 0.
        self.writes = WriteWindow::new(self.writes.durable_end());
        self.tail_mut().first_write = WriteNumber(0);
        Ok(())
    }

    /// Makes the first segment after the log is opened. It is small, so that zeroing it is quick,
    /// and repeated crashes do not fill the disk with segments. On a full disk it is smaller still,
    /// so that a member can at least start and vote.
    async fn make_opening_segment(&mut self) -> Result<ReadySegment<D::File>, OpenError> {
        let bytes = self.options.opening_bytes(self.disk.block_bytes());
        let header = SegmentHeader { bytes, ..self.next_header() };
        match segment::make(&self.disk, header).await {
            Err(error) if error.is_full() => {}
            made => return Ok(made?),
        }
        let bytes = options::segment_bytes_min(self.disk.block_bytes());
        let header = SegmentHeader { bytes, ..self.next_header() };
        segment::make(&self.disk, header).await.map_err(|error| {
            if error.is_full() {
                OpenError::Full { file: error.file, bytes, source: error.source }
            } else {
                error.into()
            }
        })
    }

    /// The header of the next segment to make. Uses up an id even if making the segment fails.
    fn next_header(&mut self) -> SegmentHeader {
        let header = self.options.header(self.next_id, self.disk.block_bytes());
        self.next_id.0 += 1;
        header
    }

    /// The first entry that can be read; `last_index() + 1` when there are none.
    pub fn first_index(&self) -> u64 {
        self.locations.first()
    }

    /// The last entry appended, durable or not; `first_index() - 1` when there are none.
    pub fn last_index(&self) -> u64 {
        self.locations.last()
    }

    /// The last hard state appended, durable or not.
    pub fn hard_state(&self) -> Option<&[u8]> {
        self.hard_state.as_deref()
    }

    /// The segment and offset before which all writes are durable. It never decreases, even if
    /// entries are replaced or dropped. A reopened log extends at least this far.
    pub fn durable_end(&self) -> LogPosition {
        self.writes.durable_end()
    }

    /// Number of log writes that are not durable yet, or follow one that is not.
    pub fn in_flight(&self) -> usize {
        self.writes.in_flight()
    }

    /// Size limit of one append, in which each entry counts with its payload plus
    /// [`crate::ENTRY_BYTES`].
    pub fn append_bytes_max(&self) -> usize {
        options::write_bytes_max(self.options.segment_bytes, self.disk.block_bytes())
            - OVERHEAD_BYTES_MAX
    }

    /// From now on, a write that finds the disk full does not fail, but waits for
    /// [`Log::repeat_writes`].
    pub fn let_writes_wait_for_space(&mut self) {
        self.waiters.may_wait.set(true);
    }

    /// The free space on the disk, as measured when the log was opened or since.
    pub fn disk_free_bytes(&self) -> u64 {
        self.retained.free_bytes
    }

    /// The last I/O error, if writes are waiting because the disk is full. Meanwhile
    /// [`Log::has_space`] is false.
    pub fn waits_for_space(&self) -> Option<String> {
        self.waiters.last_error()
    }

    /// Retries the log writes that are waiting because the disk was full.
    pub fn repeat_writes(&mut self) {
        self.waiters.wake_writes();
    }

    /// Whether there is space now for an append whose entries take `bytes` (see
    /// [`append_bytes_max`](Log::append_bytes_max)), without the reserve that lets a member vote on
    /// a full disk. False while earlier writes wait because the disk is full. Call it before raft
    /// gets the entries: their append cannot be refused afterwards.
    pub fn has_space(&self, bytes: usize) -> bool {
        // Allow for a hard state in the same write. This also keeps accepted entries that far below
        // the limit of `append`.
        let bytes = bytes + OVERHEAD_BYTES_MAX;
        !self.has_failed.get()
            && !self.waiters.has_waiting_writes()
            && bytes <= self.append_bytes_max()
            && self.pick_segment(bytes, Reserve::Leave).is_ok()
    }

    /// Encodes one durable batch: a hard state, entries with consecutive indexes, or both.
    ///
    /// The first entry may replace an existing one; that and all after it are then gone. Writes
    /// nothing yet: run [`AcceptedWrite::done`]. The batch becomes durable as a whole or not at
    /// all.
    ///
    /// # Panics
    /// If the entries leave a gap, lie before the first entry, or are not consecutive.
    pub fn append(
        &mut self,
        hard_state: Option<&[u8]>,
        entries: &[NewEntry<'_>],
    ) -> Result<
        AcceptedWrite<impl Future<Output = Result<CompletedWrite, WriteError>> + use<D>>,
        AppendError,
    > {
        self.assert_appendable(entries);
        if self.has_failed.get() {
            return Err(AppendError::Failed);
        }
        if let Some(bytes) =
            hard_state.map(<[u8]>::len).filter(|bytes| *bytes > HARD_STATE_BYTES_MAX)
        {
            return Err(AppendError::TooLarge { bytes, bytes_max: HARD_STATE_BYTES_MAX });
        }
        let bytes = entries.iter().map(NewEntry::frame_bytes).sum();
        let bytes_max = self.append_bytes_max();
        if bytes > bytes_max {
            return Err(AppendError::TooLarge { bytes, bytes_max });
        }
        // Measure the write for the current segment, where it needs no start frame.
        let batch =
            WriteBatch { start: None, hard_state, restart: self.pending_restart(), entries };
        let is_tiny = bytes <= format::frame_bytes(TINY_ENTRY_BYTES);
        let reserve = if is_tiny { Reserve::MayUse } else { Reserve::Leave };
        if self.pick_segment(batch.bytes(), reserve)? == Target::Next {
            self.roll();
        }
        Ok(self.encode_write(hard_state, entries))
    }

    /// Appends an empty write to an idle log, as proof that earlier writes were durable. Without
    /// it, recovery would take damage to the last write for a torn write, and cut it off. `None` if
    /// writes are in flight, the last write was a sync marker, a `Log::restart` is not written yet,
    /// the log has failed, or only the space reserved for hard states is left.
    pub fn sync_marker(
        &mut self,
    ) -> Option<AcceptedWrite<impl Future<Output = Result<CompletedWrite, WriteError>> + use<D>>>
    {
        if self.ends_with_marker { None } else { self.probe() }
    }

    /// Writes a [sync marker](Log::sync_marker) even after another one, to see whether the disk works.
    pub fn probe(
        &mut self,
    ) -> Option<AcceptedWrite<impl Future<Output = Result<CompletedWrite, WriteError>> + use<D>>>
    {
        if self.restart_pending || self.in_flight() > 0 || self.has_failed.get() {
            return None;
        }
        if self.pick_segment(WriteBatch::default().bytes(), Reserve::Leave).ok()? == Target::Next {
            self.roll();
        }
        Some(self.encode_write(None, &[]))
    }

    /// Records that a write is durable. Returns the number up to which all writes are durable, and
    /// so may be acknowledged.
    pub fn finish_write(&mut self, completed: CompletedWrite) -> WriteNumber {
        let durable = self.writes.complete(completed.number);
        let durable_id = self.writes.durable_end().segment;
        // Queue the files of older segments for closing once all their writes are durable. Go from
        // newest to oldest, and stop at the first segment without an open file: still older ones
        // have none either.
        let in_use = |older: &&mut Segment<D::File>| older.header.id >= durable_id;
        let older = self.segments.iter_mut().rev().skip_while(in_use);
        self.files.to_close.extend(older.map_while(|older| older.file.take()));
        durable
    }

    /// Drops the entries before `index`. The next [`prepare`](Log::prepare) recycles segments that
    /// hold only dropped entries. Dropped entries in other segments reappear when the log is
    /// reopened. If `index` is above `last_index() + 1`, the log [restarts](Log::restart) empty,
    /// and its next entry is `index`.
    pub fn trim_prefix(&mut self, index: u64) {
        if index > self.locations.last() + 1 {
            self.restart(index - 1);
        } else {
            self.retained.take_entries(&self.locations, index);
            self.locations.trim(index);
        }
        assert!(self.locations.first() >= index, "invariant: no entry before {index} is left");
        // After `restart` has dropped all entries, recycle no segment until that is durable.
        // Otherwise a crash would leave the end of the old log, which recovery could mistake for
        // the new log.
        let is_restarting = self.restart_pending || self.writes.last_durable() < self.restart_write;
        while let Some((oldest, next)) = self.segments.front().zip(self.segments.get(1)) {
            let is_needed = is_restarting || oldest.highest_index >= index;
            // A segment stays while its file is open, and until the next one's first write, with
            // the hard state, is durable.
            let is_in_use = self.writes.last_durable() < next.first_write || oldest.file.is_some();
            if is_needed || is_in_use {
                break;
            }
            let Segment { header, origin, .. } =
                self.segments.pop_front().expect("invariant: there are two");
            let mut trimmed = Trimmed { header, origin, is_retained: false };
            trimmed.is_retained = self.retained.take_segment(trimmed);
            self.files.to_recycle.push(trimmed);
        }
        self.check_invariants();
    }

    /// Drops all entries and continues at `index + 1`, after a snapshot up to `index` was
    /// installed. Until the next append (of entries or a hard state) is durable, a crash brings the
    /// old entries back. So make the snapshot durable first. After reopening the log, check that
    /// any entries after `index` continue the snapshot, and are not old ones (`FORMAT.md`, scenario
    /// 12).
    pub fn restart(&mut self, index: u64) {
        self.locations.restart(index);
        self.retained.release_all();
        self.retained.release_unread();
        RarePath::LogRestart.mark_test_coverage();
        self.restart_pending = true;
    }

    /// A background job that recycles trimmed segments and creates the next one; `None` if one runs
    /// already or none is needed. Run it, and pass its result to [`Log::finish_preparation`].
    /// Cheap: call this after every append, trim and finished job.
    pub fn prepare(&mut self) -> Option<PrepareSegment<D>> {
        if self.is_space_scarce() {
            self.retained.released.append(&mut self.files.spares);
        }
        let next_needs_work = match &self.files.filling {
            Some(filling) => filling.filled_bytes < self.fill_target(filling.header.bytes),
            None => !self.is_next_ready_for(self.files.awaited_bytes.get()),
        };
        let has_work = next_needs_work
            || !self.files.outgrown.is_empty()
            || !self.files.to_recycle.is_empty()
            || !self.files.to_close.is_empty()
            || !self.retained.released.is_empty()
            || self.retained.needs_free_bytes;
        if self.files.is_preparing || self.has_failed.get() || !has_work {
            return None;
        }
        self.files.is_preparing = true;
        debug_assert!(
            self.files.to_recycle.is_sorted_by_key(|trimmed| trimmed.header.id),
            "invariant: the oldest segment is recycled first, so that a crash leaves no gap"
        );
        let (next, next_bytes) = match self.files.filling.take() {
            Some(filling @ FillingFile { header, .. }) => {
                (Some(NextSegment::Filling(filling)), header.bytes)
            }
            None if next_needs_work => {
                let header = SegmentHeader { bytes: self.next_bytes(), ..self.next_header() };
                (Some(NextSegment::Planned(header)), header.bytes)
            }
            None => (None, 0),
        };
        Some(PrepareSegment {
            disk: self.disk.clone(),
            to_close: std::mem::take(&mut self.files.to_close),
            outgrown: std::mem::take(&mut self.files.outgrown),
            to_recycle: std::mem::take(&mut self.files.to_recycle),
            released: std::mem::take(&mut self.retained.released),
            spares: std::mem::take(&mut self.files.spares),
            next,
            fill_target: self.fill_target(next_bytes),
            measures_space: std::mem::take(&mut self.retained.needs_free_bytes),
            segment_bytes: self.options.segment_bytes,
            left_free_bytes: 0,
        })
    }

    /// Tells the log that the owner needs all but `bytes` of the free space. `None` if it needs none.
    pub fn set_spare_bytes(&mut self, bytes: Option<u64>) {
        self.retained.spare_bytes = bytes;
    }

    fn spare_bytes(&self) -> u64 {
        self.retained.free_bytes.min(self.retained.spare_bytes.unwrap_or(u64::MAX))
    }

    fn is_space_scarce(&self) -> bool {
        self.spare_bytes() < AMPLE_FREE_SEGMENTS * u64::from(self.options.segment_bytes)
    }

    /// The size for a new segment. It is the full size, and so that of the spares, once an earlier
    /// segment has had it. While space is scarce, segments are small and not reused, so that the
    /// log holds little more than its entries, and leaves the rest to the owner's other files.
    fn next_bytes(&self) -> u32 {
        let SegmentHeader { bytes, block_bytes, .. } = self.tail().header;
        let is_scarce = self.is_space_scarce();
        let mut next_bytes = if is_scarce {
            self.options.opening_bytes(block_bytes)
        } else {
            let written =
                Written { bytes: self.written_bytes, writes: self.writes.last_submitted().0 + 1 };
            self.options.bytes_after(bytes, block_bytes, written)
        };
        let full_bytes = self.options.segment_bytes;
        while next_bytes < full_bytes {
            let fits =
                self.files.awaited_bytes.get() <= options::write_bytes_max(next_bytes, block_bytes);
            let may_double =
                is_scarce && 2 * u64::from(next_bytes) <= self.spare_bytes() / SCARCE_SPACE_DIVISOR;
            if fits && !may_double {
                return next_bytes;
            }
            next_bytes = if is_scarce { 2 * next_bytes } else { full_bytes };
        }
        full_bytes
    }

    /// Whether the next segment is ready, and takes a write of `bytes`.
    fn is_next_ready_for(&self, bytes: usize) -> bool {
        self.files.ready.as_ref().is_some_and(|ReadySegment { header, .. }| {
            header.bytes == self.options.segment_bytes
                || bytes <= options::write_bytes_max(header.bytes, header.block_bytes)
        })
    }

    /// The offset up to which a next segment of `next_bytes` should have zeros by now; see
    /// [`FILL_PACE`]. It is the whole segment if an append waits for it.
    fn fill_target(&self, next_bytes: u32) -> u32 {
        if self.files.awaited_bytes.get() > 0 {
            return next_bytes;
        }
        let Segment { end, header, .. } = self.tail();
        let target = u64::from(next_bytes) * FILL_PACE * u64::from(*end) / u64::from(header.bytes);
        u32::try_from(target).unwrap_or(u32::MAX).min(next_bytes)
    }

    /// Takes the result of a [`PrepareSegment`]. After an error, appends continue while the current
    /// segment has space. Retry with [`prepare`](Log::prepare) after a pause, or after entries were
    /// trimmed.
    pub fn finish_preparation(&mut self, prepared: PreparedSegment<D>) -> Result<(), LogFileError> {
        let PreparedSegment { next, spares, to_recycle, released, free_bytes, error } = prepared;
        debug_assert!(self.files.is_preparing, "invariant: this log has begun the work");
        self.files.is_preparing = false;
        match next {
            Some(NextSegment::Ready(ready)) => {
                self.files.outgrown.extend(self.files.ready.replace(ready));
            }
            Some(NextSegment::Filling(filling)) => self.files.filling = Some(filling),
            Some(NextSegment::Planned(_)) | None => {}
        }
        self.files.spares.extend(spares);
        self.retained.released.extend(released);
        self.retained.free_bytes = free_bytes.unwrap_or(self.retained.free_bytes);
        // Requeue the segments that could not be recycled at the front, since the oldest segment
        // must be recycled first.
        self.files.to_recycle.splice(0..0, to_recycle);
        self.files.has_preparation_failed = error.is_some();
        self.check_invariants();
        error.map_or(Ok(()), Err)
    }

    /// Closes the log with a sync marker, so that the next opening detects any damage. All writes
    /// must have completed, unless some wait for space: those are abandoned, as in a crash.
    pub async fn close(self) -> Result<(), CloseError> {
        self.close_with(None).await
    }

    /// Closes the log as [`Log::close`] does, and first writes `hard_state` if there is space for
    /// it.
    pub async fn close_with(mut self, hard_state: Option<&[u8]>) -> Result<(), CloseError> {
        if self.has_failed.get() {
            return Err(CloseError::Failed);
        }
        if self.waiters.has_waiting_writes() {
            return Ok(()); // Writes that wait for space are abandoned, as in a crash.
        }
        if self.in_flight() > 0 {
            return Err(CloseError::InFlight(self.in_flight()));
        }
        // A caller that lets writes wait tolerates a full disk, and the last writes are optional.
        // They must not wait, though, because nothing would retry them.
        let tolerates_full_disk = self.waiters.may_wait.replace(false);
        match self.write_closing(hard_state).await {
            Err(error) if tolerates_full_disk && error.is_full() => {}
            written => written?,
        }
        let ready = self.files.outgrown.drain(..).chain(self.files.ready.take());
        let ready = ready.map(|ready| ready.file);
        let files = self.segments.iter_mut().filter_map(|segment| segment.file.take());
        for file in ready.chain(files).chain(self.files.to_close.drain(..)) {
            segment::close(&self.disk, file).await?;
        }
        if let Some(filling) = self.files.filling.take() {
            filling.discard(&self.disk).await?;
        }
        Ok(())
    }

    /// Writes `hard_state` and then a sync marker if they fit, even in the reserve. Like any write,
    /// they also record a pending [`Log::restart`].
    async fn write_closing(&mut self, hard_state: Option<&[u8]>) -> Result<(), WriteError> {
        if hard_state.is_some()
            && let Ok(write) = self.append(hard_state, &[])
        {
            self.finish_write(write.done.await?);
        }
        let bytes = WriteBatch { restart: self.pending_restart(), ..WriteBatch::default() }.bytes();
        if self.pick_segment(bytes, Reserve::MayUse) == Ok(Target::Tail) {
            let completed = self.encode_write(None, &[]).done.await?;
            self.writes.complete(completed.number);
        }
        Ok(())
    }
}

/// Whether a write may use the end of the last segment, which is reserved so that a member with a
/// full disk can vote and lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reserve {
    Leave,
    MayUse,
}

/// The segment that a write goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Tail,
    Next,
}

impl<D: Disk> Log<D> {
    fn tail(&self) -> &Segment<D::File> {
        self.segments.back().expect("invariant: there is a segment once the log is open")
    }

    fn tail_mut(&mut self) -> &mut Segment<D::File> {
        self.segments.back_mut().expect("invariant: there is a segment once the log is open")
    }

    fn assert_appendable(&self, entries: &[NewEntry<'_>]) {
        let Some(first) = entries.first() else { return };
        assert!(
            (self.locations.first()..=self.locations.last() + 1).contains(&first.index),
            "invariant: an append at {} to a log of entries {}..={} must continue or replace them",
            first.index,
            self.locations.first(),
            self.locations.last(),
        );
        RarePath::ReplacedEntries.mark_test_coverage_if(first.index <= self.locations.last());
        let consecutive = entries.windows(2).all(|pair| pair[1].index == pair[0].index + 1);
        assert!(consecutive, "invariant: the entries of an append are consecutive");
    }

    /// The index of a [`Log::restart`] that no write has recorded yet.
    fn pending_restart(&self) -> Option<u64> {
        self.restart_pending.then(|| self.locations.last())
    }

    fn check_invariants(&self) {
        debug_assert!(!self.segments.is_empty(), "invariant: an open log has a segment");
        debug_assert!(self.tail().file.is_some(), "invariant: the last segment is open");
        debug_assert!(
            self.tail().end <= self.tail().header.bytes,
            "invariant: writes end within their segment"
        );
        debug_assert!(
            self.writes.durable_end() <= self.tail().end_position(),
            "invariant: only what was written is durable"
        );
        debug_assert!(
            self.files
                .to_recycle
                .iter()
                .all(|trimmed| trimmed.header.id < self.segments[0].header.id),
            "invariant: only segments before the log are recycled"
        );
        debug_assert!(
            self.locations
                .get(self.locations.first())
                .is_none_or(|first| first.segment >= self.segments[0].header.id),
            "invariant: the segment of an entry stays until the entry is trimmed"
        );
        debug_assert!(
            self.files.ready.iter().all(|ready| ready.header.id > self.tail().header.id),
            "invariant: prepared segments follow the log"
        );
    }
}
