//! The uploader of one process, in place of the archiver's thread.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use urd_base::ids::{Index, Term};
use urd_formats::archive::catalogue::{ArchiveFile, Moment};
use urd_formats::archive::uploader::{
    AppliedRecord, BaseAges, Uploader, UploaderInput, UploaderSettings,
};
use urd_formats::archive::{ArchiveStatus, UtcTime};

use super::canary::Canary;
use super::memory::MemoryBucket;

/// Drop it to kill the process between two steps. Step it at least every few simulated seconds: the
/// checkers expect that it notices a lost object within a minute.
pub struct UploadAgent {
    uploader: Uploader,
    status: Arc<ArchiveStatus>,
    needed_at_start: Index,
    entries: Vec<AppliedRecord>,
    requests_left: Rc<Cell<Option<u32>>>,
    canary: Option<Canary>,
    /// The latest time that the wall clock has shown, for the planted bugs.
    latest_time: Option<UtcTime>,
    /// How far the latest time has advanced since the start.
    wall_elapsed: Duration,
}

impl UploadAgent {
    /// `keys` represents `--archive-recipient`: 0 for none, and any other number for a set of keys.
    pub fn start(
        bucket: &MemoryBucket,
        settings: UploaderSettings,
        keys: u32,
        canary: Option<Canary>,
    ) -> Self {
        let connection = bucket.connect(keys, canary);
        let requests_left = Rc::clone(&connection.requests_left);
        let status = Arc::new(ArchiveStatus::default());
        let needed_at_start = Uploader::needed_at_start(settings.progress.as_ref());
        let uploader = Uploader::new(settings, Box::new(connection), Arc::clone(&status));
        Self {
            uploader,
            status,
            needed_at_start,
            entries: Vec::new(),
            requests_left,
            canary,
            latest_time: None,
            wall_elapsed: Duration::ZERO,
        }
    }

    /// The first entry that the member's log should keep, and that a start should pass to
    /// [`UploadAgent::applied`].
    pub fn needed(&self) -> Index {
        self.progress().map_or(self.needed_at_start, |progress| progress.end.index)
    }

    /// Queues an applied entry for the next step. The arguments are those of
    /// [`AppliedRecord::new`] and [`AppliedRecord::late_if`].
    pub fn applied(
        &mut self,
        mut moment: Moment,
        term: Term,
        proposal: &[u8],
        batch: Bytes,
        is_late: bool,
    ) {
        if self.canary == Some(Canary::KeepsLatestTime) {
            moment.time = moment.time.max(self.latest_time.unwrap_or_default());
        }
        let is_ignored = self.canary == Some(Canary::IgnoresProposals) && !proposal.is_empty();
        let proposal = if is_ignored { &[0; 8][..] } else { proposal };
        self.entries.push(AppliedRecord::new(moment, term, proposal, batch).late_if(is_late));
    }

    /// Runs one step. True while a base is partly uploaded.
    pub fn step(&mut self, seen: &UploaderInput) -> bool {
        let former_time = self.latest_time.unwrap_or(seen.time);
        self.latest_time = Some(former_time.max(seen.time));
        self.wall_elapsed += Duration::from_millis(seen.time.0.saturating_sub(former_time.0));
        let is_planted = self.canary == Some(Canary::AgesByWallClock);
        let now = if is_planted { seen.now.max(self.wall_elapsed) } else { seen.now };
        let seen = UploaderInput { view: seen.view.clone(), now, ..*seen };
        self.uploader.step(&seen, std::mem::take(&mut self.entries))
    }

    /// The value of [`UploaderSettings::base_ages`] that the member's directory keeps after a step.
    pub fn base_ages(&self) -> BaseAges {
        if self.canary == Some(Canary::ForgetsAges) {
            return BaseAges::default();
        }
        self.uploader.base_ages().clone()
    }

    /// Kills the process within its next step, after `requests` more requests. Drop the agent after
    /// that step.
    pub fn kill_after(&mut self, requests: u32) {
        self.requests_left.set(Some(requests));
    }

    /// The value of [`UploaderSettings::progress`] that the member's directory keeps after a step.
    pub fn progress(&self) -> Option<ArchiveFile> {
        self.uploader.progress().copied()
    }

    /// The file that the metrics call restorable. `None` while they report a failure, or no
    /// revision.
    pub fn claim(&self) -> Option<ArchiveFile> {
        let claim = self.uploader.restorable().copied();
        let revision = claim.map_or(0, |piece| piece.end.revision.0);
        assert_eq!(
            self.status.revision.load(Relaxed),
            revision,
            "invariant: the metric is its revision"
        );
        if self.status.is_failing.load(Relaxed) { None } else { claim }
    }
}
