//! The files that a step adds: logs, a base that continues a series, or the first base of a new
//! series.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use urd_archive_settings::UtcTime;
use urd_base::ids::MemberId;
use urd_base::progress::OperationKind;
use urd_store::Checked;
use urd_store::command::{Batch, Command};

use super::base::BaseUpload;
use super::inputs::{UploaderInput, UploaderSettings};
use super::priority::{self, NewSeriesEvidence};
use super::steps::Uploader;
use crate::archive::catalogue::{Catalogue, RestoreFiles};
use crate::archive::entry_hash::EntryHash;
use crate::archive::file::{self, ArchiveFileError, ArchiveOwner, ArchivedEntry};
use crate::archive::file_name::{ArchiveFile, ArchiveFileKind, Moment, SeriesDescent, SeriesId};
use crate::archive::legacy;
use crate::archive::times;

/// How often at most a base replaces files in cold storage. A bucket may put each new object there.
const COLD_REPLACEMENT_INTERVAL: Duration = Duration::from_secs(3600);

/// Whether `record` is late, and may have been committed at any time since the entry before it.
fn is_undatable(record: &ArchivedEntry, previous_time: UtcTime) -> bool {
    record.is_late && record.moment.time.0 > previous_time.0 + times::JITTER_MS
}

/// Whether `record` has only what members propose when they start or become the leader.
fn is_housekeeping(record: &ArchivedEntry) -> bool {
    Batch::decode(record.batch.clone()).is_ok_and(|batch| {
        batch.commands().iter().all(|command| {
            matches!(
                command,
                Command::Identify(_) | Command::MemberPublish(_) | Command::ClusterVersion(_)
            )
        })
    })
}

impl Uploader {
    /// The ids for the header of a new file. The member is 0, because any member may write the next
    /// file of a series.
    fn owner(&self) -> ArchiveOwner {
        ArchiveOwner { cluster: self.settings.cluster, member: MemberId(0) }
    }

    /// Uploads the entries after `newest` if they are due. Then begins a base if one is due, if
    /// entries are missing, or if `newest` cannot be restored with the current encryption keys.
    pub(super) fn continue_series(
        &mut self,
        input: &UploaderInput,
        newest: ArchiveFile,
        are_logs_due: bool,
    ) -> Result<(), ArchiveFileError> {
        let replaces_cold_files = self.should_replace_cold_files(&newest, input.now);
        // The logs go before a base, even if they are not due. Whether the base begins is decided
        // after them.
        let expects_base = self.base_upload.is_none()
            && (!self.is_restorable_with_current_keys(&newest)
                || replaces_cold_files
                || self.is_base_due(&newest, input.time));
        if !are_logs_due && !expects_base {
            return Ok(());
        }
        let newest = self.upload_logs(input, newest)?;
        let has_gap = newest.end.index < input.view.applied();
        if self.base_upload.is_some() || newest.end.index > input.view.applied() {
            return Ok(());
        }
        // A stop has no time for a base that only shortens restores and lets old files expire.
        let wants_base = !input.is_ending && self.is_base_due(&newest, input.time);
        if !has_gap
            && !wants_base
            && !replaces_cold_files
            && self.is_restorable_with_current_keys(&newest)
        {
            return Ok(());
        }
        self.begin_base_after(input, &newest, has_gap)?;
        if replaces_cold_files {
            tracing::warn!(
                "a restore needs objects in a cold storage class, so the archive continues with a \
                 new base: exclude its prefix from the bucket's transition rules"
            );
            self.replaced_cold_files_at = Some(input.now);
        }
        Ok(())
    }

    fn should_replace_cold_files(&self, newest: &ArchiveFile, now: Duration) -> bool {
        self.inventory.has_cold_files()
            && self.replaced_cold_files_at.is_none_or(|at| now >= at + COLD_REPLACEMENT_INTERVAL)
            && (self.inventory.files_to_restore(newest))
                .is_some_and(|files| files.iter().any(|file| self.inventory.is_cold(file)))
    }

    /// Begins a base in the series of `newest`. Unless there is a gap, both must end with the same
    /// entry.
    fn begin_base_after(
        &mut self,
        input: &UploaderInput,
        newest: &ArchiveFile,
        has_gap: bool,
    ) -> Result<(), ArchiveFileError> {
        let mut base = self.describe_base(input, newest.series);
        // A restore takes the later one of two bases that end with the same entry.
        if !has_gap && newest.kind == ArchiveFileKind::Base {
            base.end.time = base.end.time.max(UtcTime(newest.end.time.0 + 1));
        }
        base.restore_priority = priority::of_base(newest, &input.view, &self.client_writes)?;
        let series = self.inventory.catalogue.get(newest.series);
        base.descent = match series.and_then(|series| series.descent()) {
            Some(descent) => descent,
            None => self.recompute_descent(input, newest.series),
        };
        if has_gap {
            base.first_index = newest.end.index.next();
            base.previous_hash = newest.end_hash;
        } else {
            base.end_hash = newest.end_hash;
        }
        self.begin_base(input, base)?;
        if has_gap {
            tracing::warn!(after = %newest.end.index, "the archive has a gap; it continues with a new base");
            self.status.gaps.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    fn is_restorable_with_current_keys(&self, newest: &ArchiveFile) -> bool {
        let keys_checksum = self.storage.public_keys_checksum();
        let files = self.inventory.files_to_restore(newest);
        files.is_some_and(|files| files.iter().all(|it| it.public_keys_checksum == keys_checksum))
    }

    /// Whether the last base is too old, or the logs since then are too large or too many. Age
    /// matters because files expire only once a later base is older than the retention. False if no
    /// base leads to `newest`, which the caller checks separately.
    fn is_base_due(&self, newest: &ArchiveFile, time: UtcTime) -> bool {
        let Some(RestoreFiles { base, logs, .. }) = self.inventory.files_to_restore(newest) else {
            return false;
        };
        let UploaderSettings { sizes, retention, .. } = self.settings;
        let log_bytes: u64 = logs.iter().map(|log| self.inventory.bytes_of(log)).sum();
        // The wall clock also counts downtime. If it is wrong, that costs only one base too many.
        let by_wall_clock = Duration::from_millis(time.0.saturating_sub(base.end.time.0));
        let base_age = self.base_ages.of(&base).max(by_wall_clock);
        log_bytes >= self.inventory.bytes_of(&base).max(sizes.base_log_bytes)
            || logs.len() >= sizes.logs_max
            || (!logs.is_empty() && !retention.is_zero() && base_age >= retention)
    }

    /// Begins a new series with a base, and counts a gap if the timeline already has a series. The
    /// inventory must have all files of the archive.
    pub(super) fn begin_series(&mut self, input: &UploaderInput) -> Result<(), ArchiveFileError> {
        self.base_upload = None;
        // 0 is reserved for legacy files.
        let number = (self.random.draw() as u32).max(1);
        let series = SeriesId::of(input.view.members().history(), number);
        let mut base = self.describe_base(input, series);
        let evidence = self.new_series_evidence(input, &self.inventory.catalogue);
        base.descent = evidence.descent(input.time);
        base.restore_priority = evidence.restore_priority(&base.descent)?;
        let former_id = evidence
            .log
            .series_of_own_timeline(evidence.catalogue)
            .last()
            .map(|series| series.id());
        self.begin_base(input, base)?;
        if let Some(former_id) = former_id {
            tracing::warn!(
                "the archive's timeline {former_id} ends with an entry that this member does not know: its files stay, and the \
                 archive continues as {series}, with a new base"
            );
            self.status.gaps.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    /// Only bases record the descent, and `series` has none, so derive it as if the series began
    /// now.
    fn recompute_descent(&self, input: &UploaderInput, series: SeriesId) -> SeriesDescent {
        let mut other_series = self.inventory.catalogue.clone();
        other_series.remove_files_of(series, |_| true);
        self.new_series_evidence(input, &other_series).descent(input.time)
    }

    fn new_series_evidence<'a>(
        &'a self,
        input: &'a UploaderInput,
        catalogue: &'a Catalogue,
    ) -> NewSeriesEvidence<'a> {
        NewSeriesEvidence {
            log: self.log_evidence(&input.view),
            catalogue,
            client_writes: &self.client_writes,
            wrote_legacy_files: legacy::has_archived(self.settings.progress, &input.view),
        }
    }

    /// The caller adds the fields that depend on the archive's other files.
    fn describe_base(&mut self, input: &UploaderInput, series: SeriesId) -> ArchiveFile {
        let index = input.view.applied();
        self.backlog.set_hash_if_unknown(index, EntryHash::placeholder(self.random.draw()));
        ArchiveFile {
            series,
            kind: ArchiveFileKind::Base,
            first_index: index,
            end: Moment { index, revision: input.view.revision(), time: input.time },
            term: input.view.term(),
            end_hash: self.backlog.entry_hash(index).expect("invariant: it has just got one"),
            public_keys_checksum: self.storage.public_keys_checksum(),
            ..ArchiveFile::default()
        }
    }

    /// Later steps send the parts.
    fn begin_base(
        &mut self,
        input: &UploaderInput,
        base: ArchiveFile,
    ) -> Result<(), ArchiveFileError> {
        let export = input.view.export();
        let transfer = self.storage.begin(&base, export.bytes())?;
        let tracker = self.status.operations.begin(OperationKind::ArchiveBase);
        self.base_upload =
            Some(BaseUpload::new(base, self.owner(), export, transfer, tracker, input.now));
        Ok(())
    }

    /// Uploads the entries after the file `newest`, and returns the last file. Entries that were
    /// applied after `input.view` was taken wait for the next step: they may change the cluster's
    /// history ids, which are in the files' names.
    pub(super) fn upload_logs(
        &mut self,
        input: &UploaderInput,
        mut newest: ArchiveFile,
    ) -> Result<ArchiveFile, ArchiveFileError> {
        while let Some((log, bytes)) = self.encode_next_log(input, &newest)? {
            let stored_bytes = self.storage.put(&log, &bytes)?;
            self.inventory.add(log, stored_bytes);
            self.record_archived(log);
            newest = log;
        }
        Ok(newest)
    }

    /// A late entry may be as old as the entry before it. That counts as a jump, so that a restore
    /// to a time in between does not omit it.
    fn time_before_jump(&self, record: &ArchivedEntry, previous_time: UtcTime) -> Option<UtcTime> {
        if is_undatable(record, previous_time) {
            return Some(previous_time);
        }
        self.jumps.time_before_jump(record.moment.index)
    }

    /// A late entry takes the time of the one before it, unless it is a jump, so that a catch-up
    /// consists of jumps alone. Housekeeping is no jump: a leader that restarts misses its
    /// successor's first entry, and the idle time since then must stay restorable.
    fn backdated_if_late(&self, record: &ArchivedEntry, previous_time: UtcTime) -> ArchivedEntry {
        let mut record = record.clone();
        if record.is_late
            && record.moment.time > previous_time
            && (!is_undatable(&record, previous_time) || is_housekeeping(&record))
            && self.jumps.time_before_jump(record.moment.index).is_none()
        {
            record.moment.time = previous_time;
        }
        record
    }

    /// The latest time of the files that end with the same entry as `file`. A base and the log before
    /// it may be dated by different clocks.
    fn latest_time_at(&self, file: &ArchiveFile) -> UtcTime {
        let files = self.inventory.catalogue.get(file.series).map(|series| series.files());
        let newest = files.unwrap_or_default().iter().rev();
        newest
            .take_while(|other| other.end.index >= file.end.index)
            .filter(|other| other.end_hash == file.end_hash)
            .fold(file.end.time, |latest, other| latest.max(other.end.time))
    }

    /// Encodes about `log_file_bytes` of the entries after `previous`. `None` if the backlog lacks
    /// the next entry, or the hash of the last one.
    fn encode_next_log(
        &self,
        input: &UploaderInput,
        previous: &ArchiveFile,
    ) -> Checked<Option<(ArchiveFile, Vec<u8>)>> {
        let first_index = previous.end.index.next();
        let mut end = Moment { time: self.latest_time_at(previous), ..previous.end };
        let mut records: Vec<ArchivedEntry> = Vec::new();
        let mut records_bytes = 0;
        for record in self.backlog.starting_at(first_index) {
            if records_bytes >= self.settings.sizes.log_file_bytes
                || record.moment.index > input.view.applied()
            {
                break;
            }
            let mut record = self.backdated_if_late(record, end.time);
            // A restore finds a time by the names, so they must show each step of the clock.
            let time_before_jump = self.time_before_jump(&record, end.time);
            let is_step =
                time_before_jump.is_some() || times::is_step(end.time, record.moment.time);
            if is_step && !records.is_empty() {
                break;
            }
            records_bytes += file::RECORD_HEAD_BYTES + record.batch.len();
            // Even good clocks differ a little, and that of the former leader may be ahead.
            let time = if is_step { record.moment.time } else { record.moment.time.max(end.time) };
            // A record's revision is 0 if it is not known, so keep the highest.
            end = Moment {
                revision: record.moment.revision.max(end.revision),
                time,
                ..record.moment
            };
            record.moment.time = time_before_jump.unwrap_or(time);
            records.push(record);
            if is_step {
                break;
            }
        }
        let Some(last_record) = records.last() else { return Ok(None) };
        let Some(end_hash) = self.backlog.entry_hash(end.index) else { return Ok(None) };
        let log = ArchiveFile {
            series: previous.series,
            kind: ArchiveFileKind::Log,
            first_index,
            end,
            term: last_record.term,
            end_hash,
            previous_hash: previous.end_hash,
            public_keys_checksum: self.storage.public_keys_checksum(),
            restore_priority: priority::of_log(previous, &records, &input.view)?,
            ..ArchiveFile::default()
        };
        let mut bytes = Vec::with_capacity(file::HEAD_BYTES + records_bytes + file::TRAILER_BYTES);
        bytes.extend(file::encode_head(self.owner(), &log));
        for record in &records {
            file::append_record(&mut bytes, record);
        }
        bytes.extend(file::encode_trailer(records.len() as u64, end, log.term));
        Ok(Some((log, bytes)))
    }
}
