//! A step of the uploader: list, find the place to continue, upload, report, and remove old files.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use urd_base::ids::Index;
use urd_base::limits::ARCHIVE_RETRY_MIN;
use urd_base::random::SplitMix64;
use urd_store::View;

use super::backlog::Backlog;
use super::base::Base;
use super::expiry::Removals;
use super::inputs::{AppliedRecord, UploaderInput, UploaderRole, UploaderSettings};
use super::inventory::Inventory;
use super::ownership::{Evidence, Place};
use super::schedule::{DueWork, Schedule};
use super::standing::Writes;
use super::storage::{ArchiveStorage, ListingScope};
use crate::archive::choice::is_default;
use crate::archive::file::Error;
use crate::archive::piece::{ArchiveFile, SeriesId, UNNAMED};
use crate::archive::status::ArchiveStatus;
use crate::archive::time::UtcTime;

/// The most expired files that one step removes.
const REMOVALS_MAX: usize = 32;
/// Entries before the recorded progress that a start asks for. Their links show which of the last files are repeated uploads.
const EARLIER_ENTRIES: u64 = 1000;

pub struct Uploader {
    pub(super) settings: UploaderSettings,
    pub(super) storage: Box<dyn ArchiveStorage>,
    pub(super) status: Arc<ArchiveStatus>,
    pub(super) backlog: Backlog,
    pub(super) inventory: Inventory,
    /// The newest file in the archive that has been proven to be this member's own.
    pub(super) proven: Option<ArchiveFile>,
    /// The file that the metrics name.
    restorable: Option<ArchiveFile>,
    pub(super) base: Option<Base>,
    pub(super) writes: Writes,
    pub(super) random: SplitMix64,
    schedule: Schedule,
    removals: Removals,
    memory: Memory,
}

/// The state that one step passes to the next.
#[derive(Default)]
struct Memory {
    /// `None` before the first step with data.
    role: Option<UploaderRole>,
    has_ended: bool,
    /// Since when the member has led while the archive was ahead of it.
    behind_since: Option<Duration>,
    /// Listings in a row that had no new file, although the archive lacked entries.
    idle_listings: u32,
}

impl Uploader {
    pub fn new(
        settings: UploaderSettings,
        storage: Box<dyn ArchiveStorage>,
        status: Arc<ArchiveStatus>,
    ) -> Self {
        Self {
            backlog: Backlog::new(settings.sizes),
            random: SplitMix64::new(settings.seed),
            settings,
            storage,
            status,
            inventory: Inventory::default(),
            proven: None,
            restorable: None,
            base: None,
            writes: Writes::default(),
            schedule: Schedule::default(),
            removals: Removals::default(),
            memory: Memory::default(),
        }
    }

    /// The first entry that a start should pass to the uploader, as far as the member's log has it.
    pub fn needed_at_start(progress: Option<&ArchiveFile>) -> Index {
        Index(progress.map_or(0, |it| it.end.index.0).saturating_sub(EARLIER_ENTRIES).max(1))
    }

    /// The newest file that is known to be this member's own. Keep it for the [next start](UploaderSettings::progress), and keep
    /// the member's log from its last entry on.
    pub fn progress(&self) -> Option<&ArchiveFile> {
        self.proven.as_ref()
    }

    /// The newest file of this member's own that can be restored. The metrics show its revision.
    pub fn restorable(&self) -> Option<&ArchiveFile> {
        self.restorable.as_ref()
    }

    /// Takes the newly applied `entries`, and lists, uploads and removes archive files as far as that is due. `seen` is the
    /// member's current state. Returns true while a base (a snapshot) is partly uploaded: call again soon.
    pub fn step(&mut self, seen: &UploaderInput, entries: Vec<AppliedRecord>) -> bool {
        self.writes.record_term(seen);
        for entry in entries {
            self.writes.record(&entry.record);
            self.backlog.push(entry);
        }
        if seen.view.applied() == Index(0) {
            self.status.compare(Index(0), seen.time);
            return false;
        }
        self.record_changes(seen);
        let work = self.schedule.due(seen.now, self.is_urgent(seen));
        if work.is_some() || (self.base.is_some() && !self.schedule.is_paused(seen.now)) {
            let done = work.map_or(Ok(()), |work| self.synchronize(seen, work));
            let done = done.and_then(|()| self.advance_base(seen));
            self.record_outcome(done, seen.now);
        }
        if !seen.is_ending {
            self.remove_expired();
        }
        self.status.compare(seen.view.applied(), seen.time);
        self.base.is_some() && !self.schedule.is_paused(seen.now)
    }

    /// Ends the uploads of a member that stops. `seen` is that of the last step.
    pub fn close(mut self, seen: &UploaderInput) {
        let is_complete =
            self.restorable.map_or(Index(0), |it| it.end.index) >= seen.view.applied();
        // A follower that lags cannot tell what the newest files have.
        if !is_complete && (self.uploads(seen.role) || self.status.is_failing.load(Relaxed)) {
            let revision = self.restorable.map_or(0, |it| it.end.revision.0);
            tracing::warn!(revision, "the last entries are not archived");
        }
        if let Some(newest) = &self.restorable {
            self.storage.close(newest);
        }
    }

    fn uploads(&self, role: UploaderRole) -> bool {
        role == UploaderRole::Leader || !self.storage.is_shared()
    }

    fn is_restorable(&self, piece: &ArchiveFile) -> bool {
        self.restorable.is_some_and(|it| it.series == piece.series && it.link == piece.link)
    }

    pub(super) fn evidence<'a>(&'a self, view: &'a View) -> Evidence<'a> {
        Evidence { view, backlog: &self.backlog, proven: self.proven.as_ref() }
    }

    /// Whether this member has written the archive's numbered files, with a release up to 0.2.0. It has not if its data had an id
    /// of their log from the first entry on, or have branched off another timeline.
    pub(super) fn follows_numbered(&self, view: &View) -> bool {
        let members = view.members();
        let is_late = members.log().is_none_or(|log| log.is_late)
            && members.history().is_none_or(|history| history.parent().is_none());
        is_late && self.settings.progress.is_some_and(|progress| progress.is_numbered())
    }

    /// Adjusts the schedule when the member first has data, changes its raft role, or stops. A member that begins or ceases to be
    /// the one that uploads drops its unfinished base (a snapshot) and its planned removals.
    fn record_changes(&mut self, seen: &UploaderInput) {
        let former = self.memory.role.replace(seen.role);
        if former.is_none() {
            self.resume(&seen.view);
        }
        if former != Some(seen.role) {
            self.memory.behind_since = None;
            self.schedule.upload_by(seen.now);
        }
        if former.is_some_and(|former| self.uploads(former) != self.uploads(seen.role)) {
            self.base = None;
            self.removals.clear();
            // A stop has no time to list all files.
            if seen.role == UploaderRole::Leader && !seen.is_ending {
                self.schedule.survey_now();
            }
        }
        if seen.is_ending && !self.memory.has_ended {
            self.memory.has_ended = true;
            self.schedule.upload_now();
        }
    }

    /// Continues after `progress`, the newest archive file that the member knew to be its own when it last ran. Ignores it if the
    /// member's data have been replaced since: they have another timeline, lack its last entry, or have another one there.
    fn resume(&mut self, view: &View) {
        let Some(progress) = self.settings.progress else { return };
        let own = SeriesId::of(view.members().history(), 0);
        // `is_late`: the data got their timeline after an upgrade or a take-over, so their earlier files have none.
        let has_timeline = progress.series.has_timeline_of(own)
            || (progress.series.timeline == UNNAMED
                && view.members().log().is_some_and(|it| it.is_late));
        let is_applied = progress.end.index <= view.applied() && progress.term <= view.term();
        let link = self.backlog.link(progress.end.index);
        if has_timeline && is_applied && link.is_none_or(|link| !link.contradicts(progress.link)) {
            self.backlog.assume(progress.end.index, progress.link);
            self.proven = Some(progress);
        }
    }

    /// Whether so many entries wait that the interval is cut short. A member that cannot upload them, such as a follower, can
    /// only list the archive to drop those that it has. It waits for twice as many bytes, and lists at most once a second.
    fn is_urgent(&self, seen: &UploaderInput) -> bool {
        let log_bytes = self.settings.sizes.log_bytes;
        let next = self.proven.map(|proven| proven.end.index.next());
        let can_go_on = next.is_some_and(|next| self.backlog.starting_at(next).next().is_some());
        if self.uploads(seen.role) && self.memory.behind_since.is_none() && can_go_on {
            return self.backlog.bytes >= log_bytes;
        }
        self.backlog.bytes >= 2 * log_bytes && self.schedule.has_rested(seen.now)
    }

    /// Updates the status after a step's work, and logs when the archive begins or ceases to fail. An error schedules a retry.
    fn record_outcome(&mut self, done: Result<(), Error>, now: Duration) {
        let Err(error) = done else {
            // While a failed part of a base is being sent again, a step without an error proves nothing.
            let is_proof = self.base.as_ref().is_none_or(|base| !base.is_failing());
            if is_proof && self.status.is_failing.swap(false, Relaxed) {
                tracing::info!("the archive works again");
            }
            return;
        };
        if let Error::Store(damage) = &error {
            self.status.damage.get_or_init(|| damage.clone());
        }
        self.schedule.record_error(&self.settings, now);
        self.base.take_if(|base| base.is_lost(now));
        if !self.status.is_failing.swap(true, Relaxed) {
            tracing::warn!(
                "cannot archive: {error}; this member still serves requests, and tries again"
            );
        }
    }

    /// Does the due `work`: lists the archive, uploads what it lacks, updates the metrics, and plans the removal of expired
    /// files.
    fn synchronize(&mut self, seen: &UploaderInput, work: DueWork) -> Result<(), Error> {
        self.schedule.record(work, &self.settings, seen.now);
        let place = self.list(seen, work).inspect_err(|_| self.removals.clear())?;
        let uploaded = self.upload(seen, place, work);
        self.report(seen);
        // Files expire even if the upload has failed: the disk may be full.
        if work.checks && self.uploads(seen.role) && !seen.is_ending {
            return uploaded.and(self.plan_removals(seen));
        }
        uploaded
    }

    /// Lists as much of the archive as `work` needs, and finds where the member's uploads continue. Lists all files before it
    /// returns `NewSeries`.
    fn list(&mut self, seen: &UploaderInput, work: DueWork) -> Result<Place, Error> {
        let scope = self.scope(work);
        if let Some(scope) = scope {
            self.inventory.list(&mut *self.storage, scope)?;
        }
        let former = self.proven;
        let mut place = self.locate(&seen.view);
        if place == Place::NewSeries && scope != Some(ListingScope::All) {
            self.inventory.list(&mut *self.storage, ListingScope::All)?;
            place = self.locate(&seen.view);
        }
        // A follower whose entries do not appear counts its listings, so that `scope` looks in other series now and then.
        let is_idle = self.proven == former
            && !self.uploads(seen.role)
            && former.is_some_and(|former| former.end.index < seen.view.applied());
        self.memory.idle_listings = if is_idle { self.memory.idle_listings + 1 } else { 0 };
        Ok(place)
    }

    /// The files to list for `work`: from `proven`, the member's newest own file, on; for a check, from the base that restores
    /// it; for a survey or in doubt, all. `None` if no other member can have added any.
    fn scope(&self, work: DueWork) -> Option<ListingScope> {
        // A follower that sees no new files looks for them in other series.
        let is_searching = self.memory.idle_listings % 4 == 3;
        let Some(proven) = self.proven else { return Some(ListingScope::All) };
        if work.surveys || is_searching {
            return Some(ListingScope::All);
        }
        if !work.checks {
            if !self.storage.is_shared() {
                return None;
            }
            return Some(ListingScope::From(proven.series, proven.end.index));
        }
        match self.inventory.files_of(&proven) {
            Some((base, _)) if self.is_restorable(&proven) => {
                Some(ListingScope::From(proven.series, base.end.index))
            }
            _ => Some(ListingScope::All),
        }
    }

    /// Decides where this member's uploads continue (a [`Place`]): after a file of the archive, in a new series, or not yet,
    /// because the archive is ahead. A series is a snapshot (the base) and the files of the entries that follow it.
    ///
    /// Every leader uploads. A file counts as this member's own if it belongs to this member's log, that is, if the member has
    /// applied its last entry. A series can be continued only if its last file is such a one.
    fn locate(&mut self, view: &View) -> Place {
        let catalogue = &self.inventory.catalogue;
        // The member's applied index and the hashes of its recent entries, with which the files' last entries are compared.
        let evidence = self.evidence(view);
        let unfinished_base = self.base.as_ref().map(|base| base.piece);
        let after_base = unfinished_base.map(|base| evidence.place_after_base(catalogue, &base));
        let place = match after_base {
            // No base is being uploaded, or its series cannot be continued: a restore has begun another timeline, or the series
            // now ends with a file that is not of this log. Only if no other series can be continued either, a new one begins.
            None | Some(Place::NewSeries) => evidence.place(catalogue),
            Some(place) => place,
        };
        let newest_own = match place {
            // `After` may also name the unfinished base, which is not in the archive yet.
            Place::After(file) if Some(file) != unfinished_base => Some(file),
            // No listed file can be continued. But a member that lags, for example, has applied the first files of a series.
            _ => evidence.newest_own(catalogue),
        };
        if after_base == Some(Place::NewSeries) {
            // Abandon the upload of that base.
            self.base = None;
        }
        if let Some(newest_own) = newest_own {
            // This frees the entries up to the file's end, which need no upload any more.
            self.record_own(newest_own);
        }
        place
    }

    /// Records that the archive has the member's entries up to the end of `piece`.
    pub(super) fn record_own(&mut self, piece: ArchiveFile) {
        self.backlog.assume(piece.end.index, piece.link);
        self.backlog.drop_until(piece.end.index);
        self.proven = Some(piece);
    }

    /// Uploads what `place` allows: continues a series after the member's own file, or begins a new series if it can continue
    /// none. A leader that finds the archive ahead of its log waits for `patience` first, unless it is the only member: it may
    /// have lost its leadership without knowing.
    fn upload(&mut self, seen: &UploaderInput, place: Place, work: DueWork) -> Result<(), Error> {
        let behind_since = self.memory.behind_since.take();
        match place {
            Place::After(piece) if self.uploads(seen.role) => {
                self.continue_series(seen, piece, work.uploads)
            }
            // A follower that stops uploads too: it may be the former leader, and the new one may be stopping as well.
            Place::After(piece) if seen.is_ending => self.upload_logs(seen, piece).map(drop),
            Place::NewSeries if self.uploads(seen.role) && seen.role != UploaderRole::Unsettled => {
                self.begin_series(seen)
            }
            Place::Behind if seen.role == UploaderRole::Leader => {
                // A leader has all entries. Either it has lost its leadership and learns that soon, or its data are an older
                // copy.
                let since = behind_since.unwrap_or(seen.now);
                if seen.view.members().len() == 1 || seen.now >= since + self.settings.patience {
                    self.inventory.list(&mut *self.storage, ListingScope::All)?;
                    return self.begin_series(seen);
                }
                self.memory.behind_since = Some(since);
                self.schedule.upload_by(seen.now + ARCHIVE_RETRY_MIN);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Uploads the next part of the unfinished base (a snapshot), if there is one. Records the file once it is complete.
    fn advance_base(&mut self, seen: &UploaderInput) -> Result<(), Error> {
        let Some(base) = &mut self.base else { return Ok(()) };
        let Some(bytes) = base.advance(self.settings.sizes.part_bytes, seen.now)? else {
            return Ok(());
        };
        let piece = base.piece;
        self.base = None;
        let timeline = piece.series;
        tracing::info!(index = %piece.end.index, revision = %piece.end.revision, bytes, %timeline, "archived a base");
        self.inventory.add(piece, bytes);
        if self.proven.is_none_or(|it| it.series != piece.series || it.end.index <= piece.end.index)
        {
            self.record_own(piece);
        }
        self.schedule.check_now();
        self.report(seen);
        Ok(())
    }

    /// Sets the metrics to the newest restorable file whose entries this member has applied. Warns if a restore would take that
    /// file only when the user names its timeline.
    fn report(&mut self, seen: &UploaderInput) {
        let catalogue = &self.inventory.catalogue;
        let evidence = self.evidence(&seen.view);
        let current = self.proven.and_then(|proven| catalogue.get(proven.series));
        let mut newest = current.and_then(|series| evidence.restorable(series));
        if newest.is_none() {
            let others = catalogue.series().into_iter().filter_map(|it| evidence.restorable(it));
            newest = others.max_by_key(|piece| piece.end.index);
        }
        // During an upgrade, a leader of the earlier release writes numbered files.
        if self.follows_numbered(&seen.view) {
            let spans = catalogue.get(SeriesId::NUMBERED).map(|it| it.spans()).unwrap_or_default();
            let numbered = spans.last().map(|span| span.newest());
            let numbered = numbered.filter(|piece| piece.end.index <= seen.view.applied());
            newest = numbered.into_iter().chain(newest).max_by_key(|piece| piece.end.index);
        }
        self.restorable = newest;
        self.status.set_restorable(newest.map(|piece| piece.end));
        let Some(ArchiveFile { series, .. }) = newest else { return };
        let needs_name = !is_default(catalogue, series);
        if !self.status.needs_name.swap(needs_name, Relaxed) && needs_name {
            tracing::warn!(
                "cannot archive as part of the other data in the archive: this cluster has the timeline {series} there, which a \
                 restore takes only by that name. See `urdutl archive list`"
            );
        }
    }

    /// Chooses the expired files, which later steps remove. Lists their whole series again before it trusts that choice.
    fn plan_removals(&mut self, seen: &UploaderInput) -> Result<(), Error> {
        self.removals.clear();
        let Some(mut expired) = self.expired(seen) else { return Ok(()) };
        if let Some(first) = expired.first() {
            // Another copy of the cluster may have added a file that ends before those that the other listings cover.
            self.inventory.list(&mut *self.storage, ListingScope::From(first.series, Index(0)))?;
            let Some(confirmed) = self.expired(seen) else { return Ok(()) };
            expired = confirmed;
        }
        self.removals.replace(expired);
        Ok(())
    }

    /// The files that are beyond the retention, as far as the last listings show. `None` unless a retention is set, and the
    /// member's newest own file (`proven`) ends its series and can be restored.
    fn expired(&self, seen: &UploaderInput) -> Option<Vec<ArchiveFile>> {
        let retention = u64::try_from(self.settings.retention.as_millis()).unwrap_or(u64::MAX);
        let proven = self.proven?;
        let series = self.inventory.catalogue.get(proven.series)?;
        let evidence = self.evidence(&seen.view);
        let is_current = evidence.place(&self.inventory.catalogue) == Place::After(proven);
        if retention == 0 || !is_current || !self.is_restorable(&proven) {
            return None;
        }
        let old = UtcTime(seen.time.0.saturating_sub(retention));
        Some(self.removals.expired(series, &proven, &evidence, old))
    }

    /// Removes up to `REMOVALS_MAX` expired files. A refused removal is no failure of the archive: the file stays, and is tried
    /// again after a later check.
    fn remove_expired(&mut self) {
        let mut removed = Vec::new();
        while removed.len() < REMOVALS_MAX
            && let Some(piece) = self.removals.take_next()
        {
            if let Err(error) = self.storage.remove(&piece) {
                self.status.refused_removals.fetch_add(1, Relaxed);
                if self.removals.record_refusal(&piece) {
                    tracing::warn!("an old file stays in the archive: {error}");
                }
                break;
            }
            removed.push(piece);
        }
        if let Some(first) = removed.first() {
            self.inventory.remove(first.series, |piece| removed.contains(piece));
        }
    }
}
