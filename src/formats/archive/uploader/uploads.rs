//! The files that a step adds: logs, a base that continues a series, or the first base of a new series.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use urd_base::ids::MemberId;
use urd_store::Checked;

use super::base::Base;
use super::inputs::UploaderInput;
use super::standing::{self, Beginning};
use super::steps::Uploader;
use crate::archive::catalogue::Catalogue;
use crate::archive::file::{self, ArchiveOwner, ArchivedEntry, Error};
use crate::archive::link::EntryLink;
use crate::archive::piece::{ArchiveFile, ArchiveFileKind, Descent, Moment, SeriesId};
use crate::archive::time::UtcTime;

impl Uploader {
    /// The member is 0, because any member may write the next file of a series.
    fn owner(&self) -> ArchiveOwner {
        ArchiveOwner { cluster: self.settings.cluster, member: MemberId(0) }
    }

    /// Uploads the entries after the file `newest` if they are due. Then begins a base (a snapshot) if one is due, if entries are
    /// missing, or if `newest` cannot be restored with the current keys.
    pub(super) fn continue_series(
        &mut self,
        seen: &UploaderInput,
        newest: ArchiveFile,
        are_logs_due: bool,
    ) -> Result<(), Error> {
        let needs_base = self.base.is_none() && self.needs_base(&newest, seen.time);
        if !are_logs_due && !needs_base {
            return Ok(());
        }
        let newest = self.upload_logs(seen, newest)?;
        let has_gap = newest.end.index < seen.view.applied();
        if self.base.is_some() || newest.end.index > seen.view.applied() {
            return Ok(());
        }
        // A stop has no time for a base that only saves space.
        let is_wanted = !seen.is_ending && self.is_base_due(&newest, seen.time);
        if !has_gap && !is_wanted && self.is_intact(&newest) {
            return Ok(());
        }
        let mut piece = self.base_of(seen, newest.series);
        // A restore takes the later one of two bases that end with the same entry.
        piece.end.time = piece.end.time.max(UtcTime(newest.end.time.0 + 1));
        piece.standing = standing::of_base(&newest, &seen.view, &self.writes)?;
        let series = self.inventory.catalogue.get(newest.series);
        piece.descent = match series.and_then(|series| series.descent()) {
            Some(descent) => descent,
            None => self.descent(seen, newest.series),
        };
        if has_gap {
            piece.first = newest.end.index.next();
            piece.before = newest.link;
        } else {
            piece.link = newest.link;
        }
        self.begin_base(seen, piece)?;
        if has_gap {
            tracing::warn!(after = %newest.end.index, "the archive has a gap; it continues with a new base");
            self.status.gaps.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    fn needs_base(&self, newest: &ArchiveFile, time: UtcTime) -> bool {
        !self.is_intact(newest) || self.is_base_due(newest, time)
    }

    /// Whether `newest` can be restored with any one of the keys that this member encrypts for.
    fn is_intact(&self, newest: &ArchiveFile) -> bool {
        let keys = self.storage.keys();
        let files = self.inventory.files_of(newest);
        files.is_some_and(|(base, logs)| base.keys == keys && logs.iter().all(|it| it.keys == keys))
    }

    /// Whether the last base is too old, or the logs since then are too large or too many. Age matters because files expire only
    /// once a later base is older than the retention.
    fn is_base_due(&self, newest: &ArchiveFile, time: UtcTime) -> bool {
        let Some((base, logs)) = self.inventory.files_of(newest) else { return false };
        let sizes = self.settings.sizes;
        let retention = self.settings.retention;
        let bytes: u64 = logs.iter().map(|log| self.inventory.bytes(log)).sum();
        let age = Duration::from_millis(time.0.saturating_sub(base.end.time.0));
        bytes >= self.inventory.bytes(&base).max(sizes.base_log_bytes)
            || logs.len() >= sizes.logs_max
            || (!logs.is_empty() && !retention.is_zero() && age >= retention)
    }

    /// Begins a new series of files with a base (a snapshot), because the member can continue none. Counts a gap if its timeline
    /// has a series already. The inventory must have all files of the archive.
    pub(super) fn begin_series(&mut self, seen: &UploaderInput) -> Result<(), Error> {
        self.base = None;
        let number = (self.random.draw() as u32).max(1);
        let series = SeriesId::of(seen.view.members().history(), number);
        let mut piece = self.base_of(seen, series);
        let beginning = self.beginning(seen, &self.inventory.catalogue);
        piece.descent = beginning.descent(seen.time);
        piece.standing = beginning.standing(&piece.descent)?;
        let former =
            beginning.evidence.related(beginning.catalogue).last().map(|series| series.id());
        self.begin_base(seen, piece)?;
        if let Some(former) = former {
            tracing::warn!(
                "the archive's timeline {former} ends with an entry that this member does not know: its files stay, and the \
                 archive continues as {series}, with a new base"
            );
            self.status.gaps.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// The descent of a series whose bases have all vanished, or were never completed.
    fn descent(&self, seen: &UploaderInput, series: SeriesId) -> Descent {
        let mut others = self.inventory.catalogue.clone();
        others.retain(series, |_| false);
        self.beginning(seen, &others).descent(seen.time)
    }

    /// The evidence for a new series in an archive with the files of `catalogue`.
    fn beginning<'a>(&'a self, seen: &'a UploaderInput, catalogue: &'a Catalogue) -> Beginning<'a> {
        Beginning {
            evidence: self.evidence(&seen.view),
            catalogue,
            writes: &self.writes,
            follows_numbered: self.follows_numbered(&seen.view),
        }
    }

    /// Describes a base (a snapshot) of the member's view as a file of `series`. The caller sets `standing` and `descent`.
    fn base_of(&mut self, seen: &UploaderInput, series: SeriesId) -> ArchiveFile {
        let index = seen.view.applied();
        // The name needs the link, a hash of the last entry. If the member does not know it, a random one takes its place.
        self.backlog.assume(index, EntryLink::made_up(self.random.draw()));
        ArchiveFile {
            series,
            kind: ArchiveFileKind::Base,
            first: index,
            end: Moment { index, revision: seen.view.revision(), time: seen.time },
            term: seen.view.term(),
            link: self.backlog.link(index).expect("invariant: it has just got one"),
            keys: self.storage.keys(),
            ..ArchiveFile::default()
        }
    }

    fn begin_base(&mut self, seen: &UploaderInput, piece: ArchiveFile) -> Result<(), Error> {
        let export = seen.view.export();
        let transfer = self.storage.begin(&piece, export.bytes())?;
        self.base = Some(Base::new(piece, self.owner(), export, transfer, seen.now));
        Ok(())
    }

    /// Uploads the entries after `newest`, and returns the last file. Entries after the member's view wait, because they may
    /// begin another timeline.
    pub(super) fn upload_logs(
        &mut self,
        seen: &UploaderInput,
        mut newest: ArchiveFile,
    ) -> Result<ArchiveFile, Error> {
        while let Some((piece, bytes)) = self.next_log(seen, &newest)? {
            let bytes = self.storage.put(&piece, &bytes)?;
            self.inventory.add(piece, bytes);
            self.record_own(piece);
            newest = piece;
        }
        Ok(newest)
    }

    /// The log file that continues the file `before`, and its bytes: about `log_bytes` of entries, up to the member's view.
    /// `None` if the backlog lacks the next entry, or the hash (link) of the last one.
    fn next_log(
        &self,
        seen: &UploaderInput,
        before: &ArchiveFile,
    ) -> Checked<Option<(ArchiveFile, Vec<u8>)>> {
        let first = before.end.index.next();
        let mut end = before.end;
        let mut records: Vec<ArchivedEntry> = Vec::new();
        let mut length = 0;
        for record in self.backlog.starting_at(first) {
            if length >= self.settings.sizes.log_bytes || record.moment.index > seen.view.applied()
            {
                break;
            }
            length += file::RECORD_HEAD_BYTES + record.batch.len();
            let mut record = record.clone();
            // Keep the archive's times from going backwards: the clock of the former leader may be ahead.
            record.moment.time = record.moment.time.max(end.time);
            end = Moment { revision: record.moment.revision.max(end.revision), ..record.moment };
            records.push(record);
        }
        let Some(last) = records.last() else { return Ok(None) };
        let Some(link) = self.backlog.link(end.index) else { return Ok(None) };
        let piece = ArchiveFile {
            series: before.series,
            kind: ArchiveFileKind::Log,
            first,
            end,
            term: last.term,
            link,
            before: before.link,
            keys: self.storage.keys(),
            standing: standing::of_log(before, &records, &seen.view)?,
            ..ArchiveFile::default()
        };
        let mut bytes = Vec::with_capacity(file::HEAD_BYTES + length + file::END_BYTES);
        bytes.extend(file::encode_head(self.owner(), &piece));
        for record in &records {
            file::append_record(&mut bytes, record);
        }
        bytes.extend(file::encode_end(records.len() as u64, end, piece.term));
        Ok(Some((piece, bytes)))
    }
}
