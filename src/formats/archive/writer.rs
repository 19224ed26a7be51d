//! Decides what the archive gets: completes a log at every interval, writes a new base if entries are missing or the logs since
//! the last base are long, and removes old files.
//!
//! Entries arrive in order, but some may be missing: the queue was full, a snapshot was installed, or this member restarted
//! with a log that begins later. Then [`Writer::next`] is `None`, and a new base is made from the newest view. The log shard
//! never waits for this, and no error ends the archiver.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use urd_base::ids::{Index, Term};
use urd_base::limits::{ARCHIVE_BASE_LOG_BYTES, ARCHIVE_EXPIRY_INTERVAL};
use urd_engine::Export;
use urd_store::View;

use super::catalogue::{Kind, Moment, Piece, Span};
use super::directory::Directory;
use super::file::{Error, Record, UNKNOWN};
use super::input::LogReader;
use super::last;
use super::options::Options;
use super::output::{BaseWriter, LogWriter};
use super::queue::Needed;
use super::source::read_file;
use super::status::Status;
use super::time::Time;

/// Chunks of a base snapshot, 512 KiB each, that the archiver writes before it checks for new raft entries again.
const CHUNKS_PER_STEP: usize = 8;

pub(super) struct Writer {
    directory: Directory,
    options: Options,
    status: Arc<Status>,
    needed: Needed,
    timeline: u64,
    /// The next entry that the archive needs. `None` if it needs a new base snapshot first.
    next: Option<Index>,
    /// Index, revision, time and term of the last raft entry that was added to the archive.
    last: (Moment, Term),
    /// Whether a complete base snapshot and the logs after it have all entries before [`Writer::next`].
    has_base: bool,
    /// The archive's unfinished log file. `None` until there is an entry to append.
    log: Option<LogWriter>,
    /// When the current archiving interval began. At its end, the open log file is completed.
    completed: Instant,
    /// The base snapshot that is being written: its source and its file.
    base: Option<(Export, BaseWriter)>,
    /// Sizes of the newest base snapshot and of all log files after it, to decide when a new base snapshot is due.
    bytes: (u64, u64),
    /// After an error, the earliest time to begin another base snapshot.
    retry: Option<Instant>,
    /// When the archive was last checked for files to remove under `--archive-retention`.
    expired: Option<Instant>,
}

impl Writer {
    /// Creates a writer that continues after the last entry in the archive.
    pub(super) fn new(
        directory: Directory,
        options: Options,
        status: Arc<Status>,
        needed: Needed,
    ) -> Self {
        let now = Instant::now();
        let mut writer = Self {
            timeline: directory.catalogue.pieces().last().map_or(1, |piece| piece.timeline),
            directory,
            options,
            status,
            needed,
            next: None,
            last: (Moment::default(), Term(0)),
            has_base: false,
            log: None,
            completed: now,
            base: None,
            bytes: (0, 0),
            retry: None,
            expired: None,
        };
        if let Err(error) = writer.resume() {
            tracing::warn!("the archive continues with a new base: {error}");
        }
        writer.update_needed();
        writer
    }

    /// Finds the archive's last entry, and makes the writer continue after it.
    fn resume(&mut self) -> Result<(), Error> {
        let spans = self.directory.catalogue.spans();
        let mut spans = spans.iter().rev().take_while(|span| span.timeline() == self.timeline);
        let Some(newest) = spans.next() else { return Ok(()) };
        // If no log file follows the newest base snapshot, a crash may have kept the entries just before it from being archived.
        // Resume before that gap, to fill it from the member's raft log.
        let span =
            if newest.end() == newest.begin() { spans.next().unwrap_or(newest) } else { newest };
        let path = &self.directory.path;
        let last = span.newest();
        let term = match last.kind {
            Kind::Log => LogReader::open(read_file(path, &last)?, &last)?.0.end.1,
            // A base snapshot's file name has no term. `u64::MAX` means unknown, and turns off the check for diverging entries.
            Kind::Base => Term(u64::MAX),
        };
        let base = newest.newest_base();
        let length = |piece: &Piece| fs::metadata(path.join(piece.name())).map_or(0, |it| it.len());
        let logs = self.directory.catalogue.pieces().iter().filter(|piece| {
            piece.kind == Kind::Log
                && piece.end.index > base.end.index
                && piece.timeline == self.timeline
        });
        self.bytes = (length(&base), logs.map(length).sum());
        self.last = (last.end, term);
        self.next = Some(last.end.index.next());
        self.has_base = true;
        self.status.complete(newest.end());
        Ok(())
    }

    /// Archives `records`, the newly applied entries. `view`, published at `time`, serves as a base snapshot if one is needed.
    /// The caller must get `view` before it collects `records`, so that `view` has no entry that is still to arrive.
    pub(super) fn add_applied(
        &mut self,
        view: &View,
        time: Time,
        records: Vec<Record>,
        now: Instant,
    ) {
        let mut is_view_newest = true;
        for record in records {
            let index = record.moment.index;
            is_view_newest = index <= view.applied();
            if self.next.is_some_and(|next| index > next) {
                self.lose("entries are missing");
            }
            if self.next.is_none() && index == view.applied().next() {
                self.begin(view, time, now);
            }
            if self.next == Some(index) {
                self.append(record, now);
            } else if self.next.is_some() {
                self.compare(&record);
            }
        }
        if self.next.is_some_and(|next| view.applied() >= next) {
            self.lose("entries are missing");
        }
        if self.next.is_some_and(|next| view.applied() < next) && view.term() > self.last.1 {
            self.diverge();
        }
        if self.next.is_none() && is_view_newest {
            self.begin(view, time, now);
        }
        if now.saturating_duration_since(self.completed) >= self.options.interval {
            self.complete(now);
        }
        if self.is_base_due(time) && view.applied() > Index(0) {
            self.begin_base(view, time, now);
        }
        let since = self.expired.map(|expired| now.saturating_duration_since(expired));
        if since.is_none_or(|since| since >= ARCHIVE_EXPIRY_INTERVAL) {
            self.expire(time, now);
        }
        self.update_needed();
    }

    /// Publishes the first index that no finished archive file has, so that the member keeps its raft log from there on.
    fn update_needed(&self) {
        self.needed.set(self.log.as_ref().map(LogWriter::first).or(self.next));
    }

    /// Appends a raft entry to the archive's open log file. Begins a file if none is open.
    fn append(&mut self, mut record: Record, now: Instant) {
        let (last, term) = (self.last.0, record.term);
        // Keep the times in the archive from falling, even if the clock was set back.
        record.moment.time = record.moment.time.max(last.time);
        let mut moment = record.moment;
        if moment.revision == UNKNOWN {
            moment.revision = last.revision;
        }
        let (directory, timeline) = (&self.directory, self.timeline);
        let begin = || LogWriter::begin(&directory.path, directory.owner, timeline, moment.index);
        let written = self.log.take().map_or_else(begin, Ok).and_then(|mut log| {
            log.append(&record, moment)?;
            Ok(log)
        });
        match written {
            Ok(log) => {
                self.log = Some(log);
                (self.last, self.next) = ((moment, term), Some(moment.index.next()));
            }
            Err(error) => self.fail(&error, now),
        }
    }

    /// Checks an entry at an index that is already archived. If its term or revision contradicts the last archived entry, begins
    /// a new timeline (branch of history).
    fn compare(&mut self, record: &Record) {
        let (last, term) = self.last;
        let Moment { index, revision, .. } = record.moment;
        let is_same = index < last.index
            || (record.term == term && (revision == last.revision || revision == UNKNOWN))
            || term == Term(u64::MAX);
        if record.term > term || !is_same {
            self.diverge();
        }
    }

    /// Begins a new timeline (branch of history) in the archive, because the member's entries contradict the archived ones.
    fn diverge(&mut self) {
        tracing::warn!(
            archived = %self.last.0.index,
            "the archive has later entries of a history that this member does not have: it continues with a new timeline"
        );
        (self.next, self.log, self.base) = (None, None, None);
        self.timeline += 1;
    }

    /// Records a gap in the archive: entries are missing until there is a new base snapshot.
    fn lose(&mut self, why: &str) {
        tracing::warn!(after = %self.last.0.index, "the archive has a gap: {why}; it continues with a new base");
        self.status.gaps.fetch_add(1, Relaxed);
        self.complete(Instant::now());
        self.next = None;
    }

    /// Begins a base snapshot of `view`, and continues archiving from the first entry after `view`.
    fn begin(&mut self, view: &View, time: Time, now: Instant) {
        // Do not restart a base snapshot in progress: under a load that keeps causing gaps in the archive, none would finish.
        if view.applied() == Index(0) || self.base.is_some() {
            return;
        }
        self.begin_base(view, time, now);
        if self.base.is_some() {
            let (index, revision) = (view.applied(), view.revision());
            self.last = (Moment { index, revision, time }, view.term());
            self.next = Some(index.next());
            self.has_base = false;
        }
    }

    /// Whether to write a new base snapshot: the logs since the last one are large, or it is older than `--archive-retention`.
    /// Age matters because old files can be removed only once a later base snapshot is itself older than the retention.
    fn is_base_due(&self, time: Time) -> bool {
        let (base, logs) = self.bytes;
        let pieces = self.directory.catalogue.pieces().iter();
        let newest = pieces.rev().find(|piece| piece.kind == Kind::Base);
        let age =
            Duration::from_millis(time.0 - newest.map_or(time.0, |it| it.end.time.0).min(time.0));
        let retention = self.options.retention;
        let is_old = !retention.is_zero() && age >= retention;
        self.base.is_none()
            && self.next.is_some()
            && (logs >= base.max(ARCHIVE_BASE_LOG_BYTES) || (logs > 0 && is_old))
    }

    fn begin_base(&mut self, view: &View, time: Time, now: Instant) {
        if self.retry.is_some_and(|retry| now < retry) {
            return;
        }
        let export = view.export();
        let (index, revision) = (view.applied(), view.revision());
        let (timeline, kind) = (self.timeline, Kind::Base);
        let piece = Piece { timeline, kind, first: index, end: Moment { index, revision, time } };
        let (path, owner) = (&self.directory.path, self.directory.owner);
        match BaseWriter::begin(path, owner, piece, export.bytes()) {
            Ok(base) => self.base = Some((export, base)),
            Err(error) => self.fail_base(&error, now),
        }
    }

    /// Writes the next chunks of the base snapshot in progress. Returns false once no base snapshot is in progress.
    pub(super) fn write_base(&mut self, now: Instant) -> bool {
        for _ in 0..CHUNKS_PER_STEP {
            let Some((mut export, mut base)) = self.base.take() else { return false };
            match export.next_chunk() {
                Ok(Some(chunk)) => match base.append(&chunk) {
                    Ok(()) => self.base = Some((export, base)),
                    Err(error) => self.fail_base(&error, now),
                },
                Ok(None) => match base.finish(&self.directory.path) {
                    Ok((piece, bytes)) => self.record_base(piece, bytes, now),
                    Err(error) => self.fail_base(&error, now),
                },
                Err(damage) => self.fail_base(&Error::damaged(&self.directory.path, damage), now),
            }
        }
        true
    }

    fn record_base(&mut self, piece: Piece, bytes: u64, now: Instant) {
        tracing::info!(index = %piece.end.index, revision = %piece.end.revision, bytes, "archived a base");
        self.directory.catalogue.add(piece);
        self.bytes = (bytes, 0);
        self.retry = None;
        self.status.is_failing.store(false, Relaxed);
        // `next` is `None` if entries were missed while this base snapshot was written. Later entries then need another base.
        self.has_base = self.next.is_some();
        let newest = self.directory.catalogue.spans().last().map(Span::end);
        self.status.complete(newest.unwrap_or(piece.end));
        self.expire(piece.end.time, now);
    }

    pub(super) fn complete(&mut self, now: Instant) {
        self.completed = now;
        let Some(log) = self.log.take() else { return };
        match log.finish(&self.directory.path) {
            Ok((piece, bytes)) => {
                self.directory.catalogue.add(piece);
                self.bytes.1 += bytes;
                if self.has_base {
                    self.status.complete(piece.end);
                }
            }
            Err(error) => self.fail(&error, now),
        }
    }

    /// Ends the archiving. Stores the newest restorable file's name in the file `last`, so that a restore notices missing files.
    pub(super) fn close(self) {
        let Some(newest) = self.directory.catalogue.spans().last().map(Span::newest) else {
            return;
        };
        if let Err(error) = last::write(&self.directory.path, &newest) {
            tracing::warn!("cannot record the newest file of the archive: {error}");
        }
    }

    /// Abandons the unfinished base snapshot after an error. Entries are still archived if an older base makes them restorable.
    fn fail_base(&mut self, error: &Error, now: Instant) {
        if !self.has_base {
            return self.fail(error, now);
        }
        self.warn(error, now);
        self.base = None;
    }

    /// Abandons the archive's unfinished files after an error. The entries after the last finished log file become a gap.
    fn fail(&mut self, error: &Error, now: Instant) {
        self.warn(error, now);
        self.status.gaps.fetch_add(u64::from(self.next.is_some()), Relaxed);
        (self.next, self.log, self.base) = (None, None, None);
    }

    fn warn(&mut self, error: &Error, now: Instant) {
        self.retry = Some(now + self.options.retry());
        if !self.status.is_failing.swap(true, Relaxed) {
            tracing::warn!(
                "cannot archive: {error}; this member still serves requests, and the archive begins a new base as soon as it can"
            );
        }
    }

    /// Removes files that are not needed to restore any moment of the last `--archive-retention`.
    fn expire(&mut self, time: Time, now: Instant) {
        self.expired = Some(now);
        let current = self.base.as_ref().map(|(_, base)| base.piece.end.index);
        let expired = self.directory.catalogue.expired(time, self.options.retention, current);
        for piece in &expired {
            if let Err(error) = fs::remove_file(self.directory.path.join(piece.name())) {
                tracing::warn!(
                    file = piece.name(),
                    "cannot remove an old file of the archive: {error}"
                );
            }
        }
        self.directory.catalogue.remove(&expired);
    }
}
