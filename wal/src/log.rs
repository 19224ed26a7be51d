//! The log's API: append, learn what is durable, read, trim.
//!
//! Plain functions change the log; futures, which borrow nothing, wait for the disk. So the caller
//! keeps one `&mut Log`, spawns the futures wherever it likes, and hands their results back.
//!
//! ```text
//! let write = log.append(hard_state, &entries)?;   // encoded, numbered; nothing has been written
//! spawn(write.done);                               // writes; completes in any order with others
//! ...
//! let durable = log.completed(result?);            // up to this number all may be acknowledged
//! ```

pub(crate) mod check;
pub(crate) mod offline;
pub(crate) mod read;
mod space;

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::Future;
use std::rc::Rc;

use urd_base::coverage::RarePath;

use self::space::SpaceWaiters;
use crate::disk::{Disk, File};
use crate::error::{AppendError, CloseError, FileError, OpenError, WriteError};
use crate::format::{
    self, HARD_STATE_BYTES_MAX, LogPosition, SegmentHeader, SegmentId, StartFrame,
};
use crate::index::EntryLocations;
use crate::known_end::KnownEnd;
use crate::options::{self, LogOptions};
use crate::recover::{self, DirectoryScan};
use crate::scan::SegmentScan;
use crate::segment::{
    self, Filling, NextSegment, PrepareSegment, PreparedSegment, Ready, Retired, SegmentOrigin,
};
use crate::writer::{CompletedWrite, NewEntry, Seat, WriteBatch, WriteNumber, WriteWindow};

/// An append of one entry with at most this many bytes of payload may use the log space that is reserved for hard states. So a
/// new leader can append its first entry on a full disk. For larger appends, the caller must check [`Log::has_space`] first.
const KEPT_ENTRY_BYTES: usize = 64;

/// Bytes of zeros that go to the next segment for each byte that is appended. Zeros at the disk's full speed would delay the
/// appends, on all members at once. At this pace, the next segment is ready when half of the current one is used.
const FILL_PACE: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The index of the first entry; `last + 1` if there are none. Only the caller, which has the snapshot, can tell whether
    /// earlier entries were trimmed or lost.
    pub first: u64,
    /// The index of the last entry that recovery has found; `first - 1` if the log is empty.
    pub last: u64,
    pub hard_state: Option<Vec<u8>>,
    /// Warnings for the operator, such as a torn tail that was cut, a disk that is not durable, or an unknown file.
    pub warnings: Vec<String>,
}

struct Segment<F> {
    header: SegmentHeader,
    origin: SegmentOrigin,
    /// The byte offset in the segment's file at which the next write begins.
    end: u32,
    /// The highest index of any entry in the segment, even of one that was replaced later: until the replacement is durable, a
    /// crash brings the replaced entry back.
    highest: u64,
    /// The segment's first write, which has a copy of the hard state. Earlier segments may be recycled once it is durable.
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

    fn from_scan(scan: &SegmentScan) -> Segment<F> {
        Segment {
            header: scan.header,
            origin: SegmentOrigin::Earlier,
            end: scan.end(),
            highest: scan.highest,
            first_write: WriteNumber(0),
            file: None,
        }
    }
}

/// Segment files that are not part of the log yet, or not any more.
struct Files<F> {
    /// The next segment, once it is ready for writes. Only one is prepared in advance.
    ready: Option<Ready<F>>,
    /// The next segment, while it waits for more zeros.
    filling: Option<Filling<F>>,
    /// Whether an append has not fitted since the current segment began.
    is_awaited: Cell<bool>,
    /// Files of trimmed segments, kept for reuse as new segments.
    spares: Vec<SegmentId>,
    /// Trimmed segments that are yet to be recycled or removed.
    retired: Vec<Retired>,
    close: Vec<Rc<F>>,
    /// Whether a [`PrepareSegment`], the job that creates and recycles log segments, is running.
    preparing: bool,
    /// Whether the last job that creates and recycles segments has failed. Any error of it counts as a full disk.
    full: bool,
}

impl<F> Default for Files<F> {
    fn default() -> Files<F> {
        Files {
            ready: None,
            filling: None,
            is_awaited: Cell::new(false),
            spares: Vec::new(),
            retired: Vec::new(),
            close: Vec::new(),
            preparing: false,
            full: false,
        }
    }
}

/// An accepted append. Until `done` has completed, its bytes may or may not be on the disk.
#[must_use = "nothing is written until `done` is run"]
pub struct AcceptedWrite<F> {
    pub number: WriteNumber,
    /// The future that writes the appended bytes to disk. Dropping it early leaves a hole, which the log treats as a write error.
    pub done: F,
}

/// An open log: appends entries, reports which writes are durable, reads and trims.
///
/// Invariants:
/// - `segments` is never empty; the last is the one appended to, and `chain` is the checksum of its last frame.
/// - No new write goes to any other segment; earlier writes to it may still be in flight.
/// - `index` covers exactly the entries of the writes accepted so far.
/// - `files.ready` has a higher id than any segment in `segments`.
pub struct Log<D: Disk> {
    disk: D,
    options: LogOptions,
    index: EntryLocations,
    /// The last hard state that was appended.
    hard_state: Option<Vec<u8>>,
    segments: VecDeque<Segment<D::File>>,
    chain: u32,
    /// Whether the last write is nothing but a sync marker: damage to it loses nothing.
    ends_empty: bool,
    /// The last entry's index as of the newest write. It ignores a [`Log::restart`] (dropping all entries) until that is written.
    last_written: u64,
    /// Whether the next write has to record that [`Log::restart`] has dropped all entries.
    restart_pending: bool,
    /// The write that recorded the last [`Log::restart`]. Until it is durable, a crash brings the dropped entries back.
    restarted_by: WriteNumber,
    window: WriteWindow,
    files: Files<D::File>,
    id_next: SegmentId,
    /// Whether a write has failed or was abandoned. Shared with the futures of the writes in flight.
    failed: Rc<Cell<bool>>,
    space: Rc<SpaceWaiters>,
}

impl<D: Disk> Log<D> {
    /// Opens the log in the disk's directory, or begins one there. On return everything in [`Recovered`] is durable, and so is a
    /// sync marker for it. No other process may use the directory.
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
        let (scan, warnings) = recover::examine(&disk, known_end.into()).await?;
        let warnings = [disk.warnings(), warnings].concat();
        let id_next = recover::repair(&disk, &scan).await?;
        let mut log = Log::from_repaired(disk, options, scan, id_next);
        log.begin().await?;
        let recovered = Recovered {
            first: log.first_index(),
            last: log.last_index(),
            hard_state: log.hard_state.clone(),
            warnings,
        };
        log.check_invariants();
        Ok((log, recovered))
    }

    /// The log's state in memory after recovery has scanned and repaired its files. It has no segment for writes before `begin`.
    fn from_repaired(
        disk: D,
        options: LogOptions,
        scan: DirectoryScan,
        id_next: SegmentId,
    ) -> Log<D> {
        let tail = scan.chain.last();
        Log {
            disk,
            options,
            segments: scan.chain.iter().map(Segment::from_scan).collect(),
            chain: tail.map_or(0, SegmentScan::crc),
            ends_empty: true,
            last_written: tail.map_or(0, SegmentScan::last),
            restart_pending: false,
            restarted_by: WriteNumber(0),
            window: WriteWindow::new(scan.end()),
            index: scan.index,
            hard_state: scan.hard_state,
            files: Files::default(),
            id_next,
            failed: Rc::new(Cell::new(false)),
            space: Rc::default(),
        }
    }

    /// Makes the first write after the log is opened, in a new segment, and waits until it is durable. The write records where
    /// the recovered log ended, carries the hard state, and serves as the sync marker for all earlier writes.
    async fn begin(&mut self) -> Result<(), OpenError> {
        self.files.ready = Some(self.make_first().await?);
        self.roll();
        let file = self.disk.path(&segment::segment_name(self.tail().header.id));
        let write = self.encode(None, &[]);
        let completed = write.done.await.map_err(|error| {
            let source = error.into_source();
            FileError { action: "write the opening", file, source }
        })?;
        self.window.complete(completed.number);
        // Reset the numbering of writes, so that the log's own initial write counts as number 0.
        self.window = WriteWindow::new(self.window.durable_end());
        self.tail_mut().first_write = WriteNumber(0);
        Ok(())
    }

    /// Makes the first segment after the log is opened. It is small, so that zeroing it is quick, and repeated crashes do not
    /// fill the disk with segments. On a full disk it is smaller still, so that a member can at least start and vote.
    async fn make_first(&mut self) -> Result<Ready<D::File>, OpenError> {
        let bytes = options::OPENING_BYTES.min(self.options.segment_bytes);
        let header = SegmentHeader { bytes, ..self.next_header() };
        match segment::make(&self.disk, header).await {
            Err(error) if error.is_full() => {}
            made => return Ok(made?),
        }
        let bytes = options::segment_bytes_min(self.disk.block_bytes());
        let header = SegmentHeader { bytes, ..self.next_header() };
        segment::make(&self.disk, header).await.map_err(|error| match error.is_full() {
            true => OpenError::Full { file: error.file, bytes, source: error.source },
            false => error.into(),
        })
    }

    /// The header of the next segment to make. Uses up an id even if making the segment fails.
    fn next_header(&mut self) -> SegmentHeader {
        let header = self.options.header(self.id_next, self.disk.block_bytes());
        self.id_next.0 += 1;
        header
    }

    /// The first entry that can be read; `last_index() + 1` when there are none.
    pub fn first_index(&self) -> u64 {
        self.index.first()
    }

    /// The last entry appended, durable or not; `first_index() - 1` when there are none.
    pub fn last_index(&self) -> u64 {
        self.index.last()
    }

    /// The last hard state appended, durable or not.
    pub fn hard_state(&self) -> Option<&[u8]> {
        self.hard_state.as_deref()
    }

    /// The segment and offset before which all writes are durable. It never decreases, even if entries are replaced or dropped. A
    /// reopened log extends at least this far.
    pub fn durable_end(&self) -> LogPosition {
        self.window.durable_end()
    }

    /// Number of log writes that are not durable yet, or follow one that is not.
    pub fn in_flight(&self) -> usize {
        self.window.in_flight()
    }

    /// Size limit of one append, in which each entry counts with its payload plus [`ENTRY_BYTES`].
    ///
    /// [`ENTRY_BYTES`]: crate::ENTRY_BYTES
    pub fn append_bytes_max(&self) -> usize {
        let block = self.disk.block_bytes();
        let free = (self.options.segment_bytes - format::data_offset(block)) as usize;
        let kept = options::reserve_bytes(self.options.segment_bytes, block);
        // Leave space for the frames that the first write of a segment has besides its entries.
        let extra = WriteBatch {
            start: Some(StartFrame { after: LogPosition::default() }),
            restart: Some(0),
            ..WriteBatch::default()
        };
        free - kept - extra.bytes() - format::frame_bytes(HARD_STATE_BYTES_MAX)
    }

    /// From now on, a write that finds the disk full does not fail, but waits for [`Log::repeat_writes`].
    pub fn let_writes_wait_for_space(&mut self) {
        self.space.is_awaited.set(true);
    }

    /// The last I/O error, if writes are waiting because the disk is full. Meanwhile [`Log::has_space`] is false.
    pub fn waits_for_space(&self) -> Option<String> {
        self.space.error()
    }

    /// Retries the log writes that are waiting because the disk was full.
    pub fn repeat_writes(&mut self) {
        self.space.wake_writes();
    }

    /// Whether there is space now for an append whose entries take `bytes` (see [`append_bytes_max`](Log::append_bytes_max)).
    /// Call it before raft gets the entries: their append cannot be refused afterwards.
    pub fn has_space(&self, bytes: usize) -> bool {
        let extra = WriteBatch { restart: Some(0), ..WriteBatch::default() };
        let bytes = bytes + extra.bytes() + format::frame_bytes(HARD_STATE_BYTES_MAX);
        !self.failed.get()
            && !self.space.has_waiting_writes()
            && bytes <= self.append_bytes_max()
            && self.space_for(bytes, Use::Entries).is_ok()
    }

    /// Encodes one durable batch: a hard state, entries with consecutive indexes, or both.
    ///
    /// The first entry may replace an existing one; that and all after it are then gone. It must not
    /// leave a gap or lie before the first entry.
    ///
    /// Writes nothing yet: run [`AcceptedWrite::done`]. The batch becomes durable as a whole or not at all.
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
        self.check_entries(entries);
        if self.failed.get() {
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
        let restart = self.pending_restart();
        let batch = WriteBatch { start: None, hard_state, restart, entries };
        // A tiny append may use the reserve at the segment's end, so that a member with a full disk can still vote and lead.
        let is_kept_for = bytes <= format::frame_bytes(KEPT_ENTRY_BYTES);
        let purpose = if is_kept_for { Use::Kept } else { Use::Entries };
        if self.space_for(batch.bytes(), purpose)? == Target::Next {
            self.roll();
        }
        Ok(self.encode(hard_state, entries))
    }

    /// Appends an empty write to an idle log, as proof that earlier writes were durable. Without it, recovery would take damage
    /// to the last write for a torn write, and cut it off. `None` if writes are in flight, the last write was a sync marker, a
    /// `Log::restart` is not written yet, the log has failed, or only the space reserved for hard states is left.
    pub fn sync_marker(
        &mut self,
    ) -> Option<AcceptedWrite<impl Future<Output = Result<CompletedWrite, WriteError>> + use<D>>>
    {
        let is_wanted = !self.ends_empty && !self.restart_pending && self.in_flight() == 0;
        if !is_wanted || self.failed.get() {
            return None;
        }
        if self.space_for(WriteBatch::default().bytes(), Use::Entries).ok()? == Target::Next {
            self.roll();
        }
        Some(self.encode(None, &[]))
    }

    /// Records that a write is durable. Returns the number up to which all writes are durable, and so may be acknowledged.
    pub fn completed(&mut self, completed: CompletedWrite) -> WriteNumber {
        let durable = self.window.complete(completed.number);
        let segment = self.window.durable_end().segment;
        // Queue the files of older segments for closing once all their writes are durable. Go from newest to oldest, and stop at
        // the first segment without an open file: still older ones have none either.
        let in_use = |older: &&mut Segment<D::File>| older.header.id >= segment;
        let older = self.segments.iter_mut().rev().skip_while(in_use);
        self.files.close.extend(older.map_while(|older| older.file.take()));
        durable
    }

    /// Drops the entries before `index`. The next [`prepare`](Log::prepare) recycles segments that hold only dropped entries.
    /// Dropped entries in other segments reappear when the log is reopened.
    ///
    /// If `index` is above `last_index() + 1`, the log [restarts](Log::restart) empty, and its next entry is `index`.
    pub fn trim_prefix(&mut self, index: u64) {
        if index > self.index.last() + 1 {
            self.restart(index - 1);
        } else {
            self.index.trim(index);
        }
        assert!(self.index.first() >= index, "invariant: no entry before {index} is left");
        // After `restart` has dropped all entries, recycle no segment until that is durable. Otherwise a crash would leave the
        // end of the old log, which recovery could mistake for the new log.
        let restarting = self.restart_pending || self.window.durable() < self.restarted_by;
        while let Some(next) = self.segments.get(1) {
            let first = &self.segments[0];
            let needed = restarting || first.highest >= index;
            let relied_on = self.window.durable() < next.first_write || first.file.is_some();
            if needed || relied_on {
                break;
            }
            let first = self.segments.pop_front().expect("invariant: there are two");
            let Segment { header, origin, .. } = first;
            self.files.retired.push(Retired { id: header.id, bytes: header.bytes, origin });
        }
        self.check_invariants();
    }

    /// Drops all entries and continues at `index + 1`, after a snapshot up to `index` was installed.
    ///
    /// Until the next append (of entries or a hard state) is durable, a crash brings the old entries back. So make the snapshot
    /// durable first. After reopening the log, check that any entries after `index` continue the snapshot, and are not old ones
    /// (`FORMAT.md`, scenario 12).
    pub fn restart(&mut self, index: u64) {
        self.index.restart(index);
        RarePath::LogRestart.mark();
        self.restart_pending = true;
    }

    /// A background job that recycles trimmed segments and creates the next one; `None` if one runs already or none is needed.
    /// Run it, and pass its result to [`prepared`](Log::prepared). Cheap: call this after every append, trim and `prepared`.
    pub fn prepare(&mut self) -> Option<PrepareSegment<D>> {
        let fill_target = self.fill_target();
        let wanted = match &self.files.filling {
            Some(filling) => filling.filled < fill_target,
            None => self.files.ready.is_none(),
        };
        let work = wanted || !self.files.retired.is_empty() || !self.files.close.is_empty();
        if self.files.preparing || self.failed.get() || !work {
            return None;
        }
        self.files.preparing = true;
        debug_assert!(
            self.files.retired.is_sorted_by_key(|retired| retired.id),
            "invariant: the oldest segment is recycled first, so that a crash leaves no gap"
        );
        let next = match self.files.filling.take() {
            Some(filling) => Some(NextSegment::Filling(filling)),
            None if wanted => Some(NextSegment::Planned(self.next_header())),
            None => None,
        };
        Some(PrepareSegment {
            disk: self.disk.clone(),
            close: std::mem::take(&mut self.files.close),
            retire: std::mem::take(&mut self.files.retired),
            spares: std::mem::take(&mut self.files.spares),
            next,
            fill_target,
            segment_bytes: self.options.segment_bytes,
        })
    }

    /// The offset up to which the next segment should have zeros by now. Filling keeps pace with the appends, so that it does not
    /// delay them. The target is the whole segment if an append waits for it, or if the current one is smaller than usual.
    fn fill_target(&self) -> u32 {
        let tail = self.tail();
        let all = self.options.segment_bytes;
        if self.files.is_awaited.get() || tail.header.bytes < all {
            return all;
        }
        tail.end.saturating_mul(FILL_PACE).min(all)
    }

    /// Takes the result of a [`PrepareSegment`], the job that creates and recycles segments. After an error, appends continue
    /// while the current segment has space. Retry with [`prepare`](Log::prepare) after a pause, or after entries were trimmed.
    pub fn prepared(&mut self, prepared: PreparedSegment<D>) -> Result<(), FileError> {
        let PreparedSegment { next, spares, retire, error } = prepared;
        debug_assert!(self.files.preparing, "invariant: this log has begun the work");
        self.files.preparing = false;
        match next {
            Some(NextSegment::Ready(ready)) => self.files.ready = Some(ready),
            Some(NextSegment::Filling(filling)) => self.files.filling = Some(filling),
            Some(NextSegment::Planned(_)) | None => {}
        }
        self.files.spares.extend(spares);
        // Requeue the segments that could not be recycled at the front, since the oldest segment must be recycled first.
        self.files.retired.splice(0..0, retire);
        self.files.full = error.is_some();
        self.check_invariants();
        error.map_or(Ok(()), Err)
    }

    /// Closes the log with a sync marker, so that the next opening detects any damage. All writes must
    /// have completed, unless some wait for space: those are abandoned, as in a crash.
    pub async fn close(self) -> Result<(), CloseError> {
        self.close_with(None).await
    }

    /// Closes the log as [`Log::close`] does, and first writes `hard_state` if there is space for it.
    pub async fn close_with(mut self, hard_state: Option<&[u8]>) -> Result<(), CloseError> {
        if self.failed.get() {
            return Err(CloseError::Failed);
        }
        if self.space.has_waiting_writes() {
            return Ok(());
        }
        if self.in_flight() > 0 {
            return Err(CloseError::InFlight(self.in_flight()));
        }
        // No write is repeated from here on, so none may wait for space. If writes could wait so far, a full disk is no error.
        let is_awaited = self.space.is_awaited.replace(false);
        match self.write_last(hard_state).await {
            Err(error) if is_awaited && error.is_full() => {}
            written => written?,
        }
        let ready = self.files.ready.take().map(|ready| ready.file);
        let files = self.segments.iter_mut().filter_map(|segment| segment.file.take());
        for file in ready.into_iter().chain(files).chain(self.files.close.drain(..)) {
            segment::close(&self.disk, file).await?;
        }
        if let Some(filling) = self.files.filling.take() {
            filling.discard(&self.disk).await?;
        }
        Ok(())
    }

    /// Writes `hard_state` and a final sync marker, as far as they fit. Without the marker, recovery takes damage to the last
    /// write for a torn tail.
    async fn write_last(&mut self, hard_state: Option<&[u8]>) -> Result<(), WriteError> {
        if hard_state.is_some()
            && let Ok(write) = self.append(hard_state, &[])
        {
            self.completed(write.done.await?);
        }
        let marker = WriteBatch { restart: self.pending_restart(), ..WriteBatch::default() };
        if self.space_for(marker.bytes(), Use::Kept) == Ok(Target::Tail) {
            let completed = self.encode(None, &[]).done.await?;
            self.window.complete(completed.number);
        }
        Ok(())
    }
}

/// Whether a write may use the reserve at the end of the last segment. The reserve is for hard states, so that a member with a
/// full disk can still vote and lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Entries,
    Kept,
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

    fn check_entries(&self, entries: &[NewEntry<'_>]) {
        let Some(first) = entries.first() else {
            return;
        };
        assert!(
            (self.index.first()..=self.index.last() + 1).contains(&first.index),
            "invariant: an append at {} to a log of entries {}..={} must continue or replace them",
            first.index,
            self.index.first(),
            self.index.last(),
        );
        RarePath::ReplacedEntries.mark_if(first.index <= self.index.last());
        let consecutive = entries.windows(2).all(|pair| pair[1].index == pair[0].index + 1);
        assert!(consecutive, "invariant: the entries of an append are consecutive");
    }

    /// The snapshot index at which [`Log::restart`] has dropped all entries, if no write has recorded that yet.
    fn pending_restart(&self) -> Option<u64> {
        if self.restart_pending { Some(self.index.last()) } else { None }
    }

    /// Chooses the segment for a write of `bytes`: the current one if it fits, or else the next. Until the next one is ready,
    /// only `Use::Kept` may use the current one's reserve for hard states, and a refused write speeds up the preparation.
    fn space_for(&self, bytes: usize, purpose: Use) -> Result<Target, AppendError> {
        let tail = self.tail();
        let padded = format::padded(bytes, tail.header.block);
        let free = tail.free_bytes();
        if self.files.ready.is_some() {
            return Ok(if padded <= free { Target::Tail } else { Target::Next });
        }
        let kept = match purpose {
            Use::Entries => options::reserve_bytes(tail.header.bytes, tail.header.block),
            Use::Kept => 0,
        };
        if padded + kept <= free {
            return Ok(Target::Tail);
        }
        self.files.is_awaited.set(true);
        if self.files.full {
            RarePath::LogFull.mark();
            return Err(AppendError::Full);
        }
        RarePath::SegmentNotReady.mark();
        Err(AppendError::NotReady)
    }

    /// Switches to the next segment, which must be ready.
    fn roll(&mut self) {
        let Ready { header, file } =
            self.files.ready.take().expect("invariant: called only if there is one");
        self.files.is_awaited.set(false);
        let first_write = WriteNumber(self.window.last().0 + 1);
        assert!(
            self.segments.back().is_none_or(|tail| tail.header.id < header.id),
            "invariant: ids grow"
        );
        self.segments.push_back(Segment {
            header,
            origin: SegmentOrigin::This,
            end: format::data_offset(header.block),
            highest: 0,
            first_write,
            file: Some(file),
        });
    }

    /// The frame that links the current segment to the end of the previous one. `None` after the segment's first write.
    fn start(&self) -> Option<StartFrame> {
        let tail = self.tail();
        if tail.end > format::data_offset(tail.header.block) {
            return None;
        }
        let before = self.segments.len().checked_sub(2).and_then(|nth| self.segments.get(nth));
        Some(StartFrame { after: before.map_or(LogPosition::default(), Segment::end_position) })
    }

    /// Encodes a write for the current segment, and records where its entries are. The caller has checked that it fits.
    fn encode(
        &mut self,
        hard_state: Option<&[u8]>,
        entries: &[NewEntry<'_>],
    ) -> AcceptedWrite<impl Future<Output = Result<CompletedWrite, WriteError>> + use<D>> {
        assert!(!self.failed.get(), "invariant: nothing is written after a failed write");
        let start = self.start();
        let restart = self.pending_restart();
        self.ends_empty = hard_state.is_none() && restart.is_none() && entries.is_empty();
        if let Some(state) = hard_state {
            self.hard_state = Some(state.to_vec());
        }
        // The first write of a segment carries the hard state, so that earlier segments can be recycled.
        let hard_state = if start.is_some() { self.hard_state.as_deref() } else { hard_state };
        let batch = WriteBatch { start, hard_state, restart, entries };
        let tail = self.tail();
        let seat = Seat {
            at: tail.end_position(),
            salt: tail.header.salt,
            previous: self.chain,
            last: self.last_written,
            durable: self.window.durable_end(),
        };
        assert!(
            tail.origin == SegmentOrigin::This,
            "invariant: a process writes only to its own files"
        );
        assert!(seat.durable <= seat.at, "invariant: a sync marker covers only earlier writes");
        debug_assert!(
            tail.end.is_multiple_of(tail.header.block),
            "invariant: no two writes share a block"
        );
        let bytes = format::padded(batch.bytes(), tail.header.block);
        assert!(bytes <= tail.free_bytes(), "invariant: a write is laid out only where it fits");
        let mut buffer = self.disk.buffer(bytes);
        let index = &mut self.index;
        self.chain = batch.encode(buffer.as_mut(), seat, |nth, location| {
            assert!(index.put(nth, location), "invariant: the entries have been checked");
        });
        let last = entries.last().map(|entry| entry.index);
        self.last_written = last.or(restart).unwrap_or(self.last_written);
        if let Some(last) = last.or(restart) {
            assert_eq!(last, self.index.last(), "invariant: the index ends where the write does");
        }
        self.advance(bytes, last);
        let number = self.window.submit(self.tail().end_position());
        if restart.is_some() {
            self.restart_pending = false;
            self.restarted_by = number;
        }
        AcceptedWrite { number, done: self.write(number, seat.at.offset, buffer) }
    }

    fn advance(&mut self, bytes: usize, last: Option<u64>) {
        let tail = self.tail_mut();
        tail.end += format::narrow(bytes);
        tail.highest = tail.highest.max(last.unwrap_or(0));
        self.check_invariants();
    }

    /// The future that writes `buffer` to the current segment. If it fails or is dropped early, the log accepts no more writes.
    fn write(
        &self,
        number: WriteNumber,
        offset: u32,
        buffer: D::Buffer,
    ) -> impl Future<Output = Result<CompletedWrite, WriteError>> + use<D> {
        let tail = self.tail();
        let file = tail.file.clone().expect("invariant: the last segment is open");
        let disk = self.disk.clone();
        let id = tail.header.id;
        let latch = Latch(Some(self.failed.clone()));
        let space = if self.space.is_awaited.get() { Some(self.space.clone()) } else { None };
        async move {
            let at = u64::from(offset);
            let bytes = buffer.as_ref().len();
            let name = || disk.path(&segment::segment_name(id));
            let check = |written| match written {
                Ok(written) if written == bytes => Ok(()),
                Ok(written) => Err(WriteError::Short { file: name(), offset, bytes, written }),
                Err(source) => Err(WriteError::Io { file: name(), offset, bytes, source }),
            };
            let kept = space.map(|space| (space, buffer.clone()));
            let written = check(file.write(at, buffer).await);
            match (written, kept) {
                (Err(error), Some((space, buffer))) => {
                    let again = async || check(file.write(at, buffer.clone()).await);
                    Box::pin(space.repeat(error, again)).await?;
                }
                (written, _) => written?,
            }
            latch.release();
            Ok(CompletedWrite { number })
        }
    }

    fn check_invariants(&self) {
        debug_assert!(!self.segments.is_empty(), "invariant: an open log has a segment");
        debug_assert!(self.tail().file.is_some(), "invariant: the last segment is open");
        debug_assert!(
            self.tail().end <= self.tail().header.bytes,
            "invariant: writes end within their segment"
        );
        debug_assert!(
            self.window.durable_end() <= self.tail().end_position(),
            "invariant: only what was written is durable"
        );
        debug_assert!(
            self.files.retired.iter().all(|retired| retired.id < self.segments[0].header.id),
            "invariant: only segments before the log are recycled"
        );
        debug_assert!(
            self.index
                .get(self.index.first())
                .is_none_or(|first| first.segment >= self.segments[0].header.id),
            "invariant: the segment of an entry stays until the entry is trimmed"
        );
        debug_assert!(
            self.files.ready.iter().all(|ready| ready.header.id > self.tail().header.id),
            "invariant: prepared segments follow the log"
        );
    }
}

/// A guard that a log write holds until it succeeds. If dropped earlier, it marks the log as failed, which stops all writes.
struct Latch(Option<Rc<Cell<bool>>>);

impl Latch {
    fn release(mut self) {
        self.0 = None;
    }
}

impl Drop for Latch {
    fn drop(&mut self) {
        if let Some(failed) = &self.0 {
            failed.set(true);
        }
    }
}
