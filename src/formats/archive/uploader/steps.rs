//! A step of the uploader: list, find where to continue, upload, report, and remove old files.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use urd_base::ids::Index;
use urd_base::limits::{ARCHIVE_CHECK_INTERVAL, ARCHIVE_RETRY_MIN};
use urd_base::random::SplitMix64;
use urd_store::View;

use super::ages::BaseAges;
use super::backlog::UploadBacklog;
use super::base::BaseUpload;
use super::expiry::Removals;
use super::inputs::{AppliedRecord, UploaderInput, UploaderRole, UploaderSettings};
use super::inventory::Inventory;
use super::jumps::ClockJumps;
use super::listings::ListingState;
use super::ownership::{LogEvidence, ResumePoint};
use super::priority::ClientWrites;
use super::schedule::{DueWork, Schedule};
use super::storage::{ArchiveStorage, ListingScope};
use crate::archive::choice::is_default;
use crate::archive::file::ArchiveFileError;
use crate::archive::file_name::{ArchiveFile, UNNAMED};
use crate::archive::series::Series;
use crate::archive::status::ArchiveStatus;

/// The most expired files that one step removes.
const REMOVALS_MAX: usize = 32;
/// How many entries before the saved progress are requested at startup. They are optional: their
/// hashes only show which of the last files are duplicate uploads.
const EARLIER_ENTRIES: u64 = 1000;

pub struct Uploader {
    pub(super) settings: UploaderSettings,
    pub(super) storage: Box<dyn ArchiveStorage>,
    pub(super) status: Arc<ArchiveStatus>,
    pub(super) backlog: UploadBacklog,
    pub(super) inventory: Inventory,
    pub(super) newest_own_file: Option<ArchiveFile>,
    /// The file that the metrics name.
    newest_restorable: Option<ArchiveFile>,
    pub(super) base_upload: Option<BaseUpload>,
    pub(super) client_writes: ClientWrites,
    pub(super) random: SplitMix64,
    schedule: Schedule,
    removals: Removals,
    /// `None` before the first step with data.
    role: Option<UploaderRole>,
    has_seen_stop: bool,
    /// Since when the member has led while the archive was ahead of it.
    archive_ahead_since: Option<Duration>,
    pub(super) listings: ListingState,
    pub(super) jumps: ClockJumps,
    pub(super) base_ages: BaseAges,
    last_step_at: Option<Duration>,
    /// When a base was last begun because the files of a restore were in cold storage.
    pub(super) replaced_cold_files_at: Option<Duration>,
}

impl Uploader {
    pub fn new(
        settings: UploaderSettings,
        storage: Box<dyn ArchiveStorage>,
        status: Arc<ArchiveStatus>,
    ) -> Self {
        Self {
            backlog: UploadBacklog::new(settings.sizes),
            random: SplitMix64::new(settings.seed),
            base_ages: settings.base_ages.clone(),
            settings,
            storage,
            status,
            inventory: Inventory::default(),
            newest_own_file: None,
            newest_restorable: None,
            base_upload: None,
            client_writes: ClientWrites::default(),
            schedule: Schedule::default(),
            removals: Removals::default(),
            role: None,
            has_seen_stop: false,
            archive_ahead_since: None,
            listings: ListingState::default(),
            jumps: ClockJumps::default(),
            last_step_at: None,
            replaced_cold_files_at: None,
        }
    }

    /// The index from which a starting member should pass its raft log to the uploader.
    pub fn needed_at_start(progress: Option<&ArchiveFile>) -> Index {
        Index(progress.map_or(0, |it| it.end.index.0).saturating_sub(EARLIER_ENTRIES).max(1))
    }

    /// The member's newest own file, whoever uploaded it. The caller must save it for the [next
    /// start](UploaderSettings::progress), and keep the raft log from its last entry on.
    pub fn progress(&self) -> Option<&ArchiveFile> {
        self.newest_own_file.as_ref()
    }

    /// The caller should save them for the [next start](UploaderSettings::base_ages).
    pub fn base_ages(&self) -> &BaseAges {
        &self.base_ages
    }

    /// The newest own file that can be restored. The metrics show its revision.
    pub fn restorable(&self) -> Option<&ArchiveFile> {
        self.newest_restorable.as_ref()
    }

    /// Takes the newly applied `entries`, and does the work that is due. Returns true while a base
    /// is partly uploaded, in which case it should be called again soon.
    pub fn step(&mut self, input: &UploaderInput, entries: Vec<AppliedRecord>) -> bool {
        let last_step_at = self.last_step_at.replace(input.now).unwrap_or(input.now);
        self.base_ages.advance(input.now.saturating_sub(last_step_at));
        self.jumps.observe(input.time, input.now, entries.iter().map(|it| it.record.moment));
        self.client_writes.record_first_term(input);
        self.client_writes.record(&entries);
        for entry in entries {
            self.backlog.push(entry);
        }
        // A member without data has nothing to archive, so its archive counts as complete.
        if input.view.applied() == Index(0) {
            self.status.advance_if_archived(Index(0), input.time);
            return false;
        }
        self.handle_state_changes(input);
        let work = self.schedule.due_work(input.now, self.is_upload_urgent(input));
        if work.is_some() || self.can_advance_base(input.now) {
            let outcome = work.map_or(Ok(()), |work| self.synchronize(input, work));
            let outcome = outcome.and_then(|()| self.advance_base(input));
            self.record_outcome(outcome, input.now);
        }
        if !input.is_ending {
            self.remove_expired();
        }
        self.status.advance_if_archived(input.view.applied(), input.time);
        self.can_advance_base(input.now)
    }

    fn can_advance_base(&self, now: Duration) -> bool {
        self.base_upload.is_some() && !self.schedule.is_paused(now)
    }

    /// Ends the uploads of a member that stops. Warns if entries are not archived, and lets the
    /// storage record the newest file. `input` is that of the last step.
    pub fn close(mut self, input: &UploaderInput) {
        let is_complete =
            self.newest_restorable.map_or(Index(0), |it| it.end.index) >= input.view.applied();
        // A member that does not upload warns only after an error: the leader may have archived
        // more than it can tell.
        if !is_complete && (self.is_uploader(input.role) || self.status.is_failing.load(Relaxed)) {
            let revision = self.newest_restorable.map_or(0, |it| it.end.revision.0);
            tracing::warn!(revision, "the last entries are not archived");
        }
        if let Some(newest) = &self.newest_restorable {
            self.storage.close(newest);
        }
    }

    pub(super) fn is_uploader(&self, role: UploaderRole) -> bool {
        role == UploaderRole::Leader || !self.storage.is_shared_by_members()
    }

    /// Whether `file` is the newest restorable one, which the metrics name.
    fn is_restorable(&self, file: &ArchiveFile) -> bool {
        self.newest_restorable
            .is_some_and(|it| it.series == file.series && it.end_hash == file.end_hash)
    }

    pub(super) fn log_evidence<'a>(&'a self, view: &'a View) -> LogEvidence<'a> {
        LogEvidence { view, backlog: &self.backlog, newest_own_file: self.newest_own_file.as_ref() }
    }

    /// Reacts to a change of role, and to the shutdown.
    fn handle_state_changes(&mut self, input: &UploaderInput) {
        let former_role = self.role.replace(input.role);
        if former_role.is_none() {
            self.adopt_saved_progress(&input.view);
        }
        if former_role != Some(input.role) {
            self.archive_ahead_since = None;
            self.schedule.upload_by(input.now);
        }
        if former_role.is_some_and(|it| self.is_uploader(it) != self.is_uploader(input.role)) {
            self.base_upload = None;
            self.removals.cancel_planned();
            // A new leader lists all files, unless it stops and has no time for that.
            if input.role == UploaderRole::Leader && !input.is_ending {
                self.schedule.schedule_full_listing();
            }
        }
        if input.is_ending && !self.has_seen_stop {
            self.has_seen_stop = true;
            self.schedule.upload_without_pause();
        }
    }

    /// Continues after the saved progress, unless the member's data has been replaced since.
    fn adopt_saved_progress(&mut self, view: &View) {
        let Some(progress) = self.settings.progress else { return };
        // A log that began without ids has its first files in the timeline `UNNAMED`.
        let is_same_timeline = progress.series.belongs_to(view.members().history())
            || (progress.series.timeline == UNNAMED
                && view.members().log().is_some_and(|it| it.assigned_by_upgrade));
        let is_applied = progress.end.index <= view.applied() && progress.term <= view.term();
        let own_hash = self.backlog.entry_hash(progress.end.index);
        if is_same_timeline
            && is_applied
            && own_hash.is_none_or(|it| !it.contradicts(progress.end_hash))
        {
            self.backlog.set_hash_if_unknown(progress.end.index, progress.end_hash);
            self.newest_own_file = Some(progress);
        }
    }

    /// Whether so many entries wait in memory that `--archive-interval` is cut short. A member that
    /// cannot upload, such as a follower, only lists the archive, and frees the entries that others
    /// have uploaded. It waits for twice as many bytes, and for the minimum interval of a second.
    fn is_upload_urgent(&self, input: &UploaderInput) -> bool {
        let next_index = self.newest_own_file.map(|file| file.end.index.next());
        let has_next_entry =
            next_index.is_some_and(|it| self.backlog.starting_at(it).next().is_some());
        if self.is_uploader(input.role) && self.archive_ahead_since.is_none() && has_next_entry {
            return self.backlog.memory_bytes >= self.settings.sizes.log_file_bytes;
        }
        self.backlog.memory_bytes >= 2 * self.settings.sizes.log_file_bytes
            && self.schedule.is_min_interval_over(input.now)
    }

    /// Updates the status after a step's work, and logs when the archive begins or ceases to fail.
    /// An error schedules a retry.
    fn record_outcome(&mut self, outcome: Result<(), ArchiveFileError>, now: Duration) {
        let Err(error) = outcome else {
            // While a failed part is being sent again, a step without an error proves nothing.
            let has_recovered = self.base_upload.as_ref().is_none_or(|base| !base.is_failing());
            if has_recovered && self.status.is_failing.swap(false, Relaxed) {
                tracing::info!("the archive works again");
            }
            return;
        };
        if let ArchiveFileError::Store(damage) = &error {
            self.status.damage.get_or_init(|| damage.clone());
        }
        self.schedule.record_error(&self.settings, now);
        self.base_upload.take_if(|base| base.should_give_up(now));
        if !self.status.is_failing.swap(true, Relaxed) {
            tracing::warn!(
                "cannot archive: {error}; this member still serves requests, and will retry"
            );
        }
    }

    /// Does the due `work`: lists the archive, uploads what it lacks, updates the metrics, and
    /// plans the removal of expired files.
    fn synchronize(
        &mut self,
        input: &UploaderInput,
        work: DueWork,
    ) -> Result<(), ArchiveFileError> {
        self.schedule.record_start(work, &self.settings, input.now);
        // After a failed listing, remove no old files: the newer ones that replace them may have
        // vanished.
        let resume_point =
            self.list_and_locate(input, work).inspect_err(|_| self.removals.cancel_planned())?;
        self.schedule.record_listing(work);
        if work.lists_restore_files
            && let Some(newest_own) = self.newest_own_file
            && let Some(series) = self.inventory.catalogue.get(newest_own.series)
        {
            self.base_ages.update(series, self.settings.interval, self.settings.retention);
        }
        let uploaded = self.upload(input, resume_point, work);
        self.update_metrics(input);
        // Files expire only after a listing has confirmed those that a restore needs. They do so
        // even if the upload has failed: the disk may be full.
        if work.lists_restore_files && self.is_uploader(input.role) && !input.is_ending {
            return uploaded.and(self.plan_removals(input));
        }
        uploaded
    }

    /// Decides where uploads continue, and updates `newest_own_file`.
    pub(super) fn update_resume_point(&mut self, view: &View) -> ResumePoint {
        let catalogue = &self.inventory.catalogue;
        let evidence = self.log_evidence(view);
        let unfinished_base = self.base_upload.as_ref().map(|base| base.file);
        let after_base =
            unfinished_base.map(|base| evidence.resume_point_after_base(catalogue, &base));
        let resume_point = match after_base {
            // No base is being uploaded, or its series cannot be continued. A new series begins
            // only if no other can be continued either.
            None | Some(ResumePoint::NewSeries) => evidence.resume_point(catalogue),
            Some(resume_point) => resume_point,
        };
        let newest_own = match resume_point {
            // `After` may also name the unfinished base, which is not in the archive yet.
            ResumePoint::After(file) if Some(file) != unfinished_base => Some(file),
            // No listed file can be continued. But a member that lags, for example, has applied the
            // first files of a series.
            _ => evidence.find_newest_own(catalogue),
        };
        if after_base == Some(ResumePoint::NewSeries) {
            self.base_upload = None;
        }
        if let Some(newest_own) = newest_own {
            self.record_archived(newest_own);
        }
        resume_point
    }

    /// Makes `file` the newest own one, and drops its entries from memory.
    pub(super) fn record_archived(&mut self, file: ArchiveFile) {
        self.backlog.set_hash_if_unknown(file.end.index, file.end_hash);
        self.backlog.drop_until(file.end.index);
        self.jumps.forget_until(file.end.index);
        self.newest_own_file = Some(file);
    }

    /// Continues a series or begins a new one. A leader that finds the archive ahead of its log
    /// first waits for `stale_leadership_max`, unless it is the only member.
    fn upload(
        &mut self,
        input: &UploaderInput,
        resume_point: ResumePoint,
        work: DueWork,
    ) -> Result<(), ArchiveFileError> {
        let archive_ahead_since = self.archive_ahead_since.take();
        match resume_point {
            ResumePoint::After(file) if self.is_uploader(input.role) => {
                self.continue_series(input, file, work.uploads_entries)
            }
            // A follower that stops uploads too: it may be the former leader, and the new one may
            // be stopping as well.
            ResumePoint::After(file) if input.is_ending => self.upload_logs(input, file).map(drop),
            ResumePoint::NewSeries
                if self.is_uploader(input.role) && input.role != UploaderRole::Unsettled =>
            {
                self.begin_series(input)
            }
            ResumePoint::ArchiveAhead if input.role == UploaderRole::Leader => {
                // A leader has all entries. Either it has lost its leadership and learns that soon,
                // or its data are an older copy.
                let waiting_since = archive_ahead_since.unwrap_or(input.now);
                if input.view.members().len() == 1
                    || input.now >= waiting_since + self.settings.stale_leadership_max
                {
                    // A new series needs all files, to record where it comes from.
                    self.list(&ListingScope::all())?;
                    return self.begin_series(input);
                }
                self.archive_ahead_since = Some(waiting_since);
                self.schedule.upload_by(input.now + ARCHIVE_RETRY_MIN);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Uploads the next part of the unfinished base, if there is one.
    fn advance_base(&mut self, input: &UploaderInput) -> Result<(), ArchiveFileError> {
        let Some(base) = &mut self.base_upload else { return Ok(()) };
        let Some(bytes) = base.send_next_part(self.settings.sizes.part_bytes, input.now)? else {
            return Ok(());
        };
        let file = base.file;
        self.base_upload = None;
        tracing::info!(index = %file.end.index, revision = %file.end.revision, bytes, timeline = %file.series, "archived a base");
        self.inventory.add(file, bytes);
        // Logs may have overtaken the base meanwhile.
        if self
            .newest_own_file
            .is_none_or(|it| it.series != file.series || it.end.index <= file.end.index)
        {
            self.record_archived(file);
        }
        // The files that this base replaces expire once a listing has confirmed that a restore
        // finds all newer ones.
        self.schedule.schedule_restore_files_listing();
        self.update_metrics(input);
        Ok(())
    }

    /// Also warns if a restore without `--timeline` would not choose this member's series.
    fn update_metrics(&mut self, input: &UploaderInput) {
        self.newest_restorable = self.find_newest_restorable(&input.view);
        self.status.set_restorable(self.newest_restorable.map(|file| file.end));
        let Some(ArchiveFile { series, .. }) = self.newest_restorable else { return };
        let needs_name = !is_default(&self.inventory.catalogue, series);
        if !self.status.needs_name.swap(needs_name, Relaxed) && needs_name {
            tracing::warn!(
                "cannot archive as part of the other data in the archive: this cluster has the \
                 timeline {series} there, which you must name explicitly to restore it. See \
                 `urdutl archive list`"
            );
        }
    }

    /// Prefers the series that the member continues.
    pub(super) fn find_newest_restorable(&self, view: &View) -> Option<ArchiveFile> {
        let catalogue = &self.inventory.catalogue;
        let evidence = self.log_evidence(view);
        let current_series = self.newest_own_file.and_then(|file| catalogue.get(file.series));
        let newest_in = |series: &Series| {
            self.inventory.readable(series).and_then(|series| evidence.newest_restorable(&series))
        };
        current_series.and_then(newest_in).or_else(|| {
            catalogue.series().into_iter().filter_map(newest_in).max_by_key(|file| file.end.index)
        })
    }

    /// Chooses the expired files, which later steps remove.
    fn plan_removals(&mut self, input: &UploaderInput) -> Result<(), ArchiveFileError> {
        self.removals.cancel_planned();
        let Some(mut expired) = self.expired_if_safe(input) else { return Ok(()) };
        if let Some(series) = expired.first().map(|file| file.series)
            && !self.removals.are_confirmed(&expired, input.now)
        {
            // Routine listings cover only a few files. List the whole series, since another copy of
            // the cluster may have added an earlier file.
            self.list(&ListingScope::from_index(series, Index(0)))?;
            self.update_metrics(input);
            // On average, this costs as many names as the routine listings do.
            let checks =
                self.inventory.catalogue.files().count() / self.settings.sizes.listed_names;
            self.removals.confirmed_until =
                input.now + ARCHIVE_CHECK_INTERVAL * u32::try_from(checks).unwrap_or(u32::MAX);
            let Some(confirmed) = self.expired_if_safe(input) else { return Ok(()) };
            expired = confirmed;
        }
        self.removals.set_planned(expired);
        Ok(())
    }

    /// The expired files according to the last listings. `None` unless a retention is set, and the
    /// newest own file ends its series and can be restored.
    fn expired_if_safe(&self, input: &UploaderInput) -> Option<Vec<ArchiveFile>> {
        let retention = self.settings.retention;
        let newest_own = self.newest_own_file?;
        let series = self.inventory.catalogue.get(newest_own.series)?;
        let evidence = self.log_evidence(&input.view);
        let ends_series =
            evidence.resume_point(&self.inventory.catalogue) == ResumePoint::After(newest_own);
        if retention.is_zero() || !ends_series || !self.is_restorable(&newest_own) {
            return None;
        }
        let is_beyond_retention = |base: &ArchiveFile| self.base_ages.of(base) >= retention;
        Some(self.removals.expired(series, &newest_own, &evidence, is_beyond_retention))
    }

    /// Removes up to `REMOVALS_MAX` expired files. A refused removal is no failure of the archive:
    /// the file stays, and is tried again when removals are next planned.
    fn remove_expired(&mut self) {
        let mut removed = Vec::new();
        while removed.len() < REMOVALS_MAX
            && let Some(file) = self.removals.take_next()
        {
            if let Err(error) = self.storage.remove(&file) {
                self.status.refused_removals.fetch_add(1, Relaxed);
                // Warn only of the first failure.
                if self.removals.record_failure(&file) {
                    tracing::warn!("an old file could not be removed from the archive: {error}");
                }
                break;
            }
            removed.push(file);
        }
        // All expired files belong to one series.
        if let Some(first_removed) = removed.first() {
            self.inventory.remove(first_removed.series, |file| removed.contains(file));
        }
    }
}
