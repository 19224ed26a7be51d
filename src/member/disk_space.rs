//! Space on the disk: segments of the log that are prepared ahead, and what follows when the disk
//! is full.
//!
//! The log prepares its next segment before it needs it, and a checkpoint that finds no space is
//! repeated later. So the member notices a shortage while the log still has free space. It first
//! *reclaims* space: writes wait while a few checkpoints trim the log and delete replaced files.
//!
//! Only if the shortage outlasts those is the disk full, which the member reports (`/readyz`,
//! `/metrics`, its own log). Reads continue. The [reserve] lets deletions go on.
//! Once the last segment is full, all writes are refused.
//!
//! A file system that copies on write, such as btrfs or ZFS, may refuse a write into reserved
//! space. A write to the log then waits, and is repeated until there is space. Meanwhile the member
//! refuses all writes, and cannot vote.
//!
//! Other members may have space, so a full log lowers this member's [rank](crate::condition::Rank).
//!
//! After a snapshot has not fitted, the member asks the leader to send none until enough space is
//! free. A compaction may shrink the snapshot instead, so it also accepts an offer now and then.

use std::fmt::Display;
use std::io;
use std::time::{Duration, Instant};

use urd_base::ids::Index;
use urd_engine::EngineStatistics;
use urd_wal::disk::Disk;
use urd_wal::{Log, PreparedSegment};

use crate::reserve::{self, Headroom};
use crate::space_shortage::SpaceShortage;
use crate::waiters::MemberDriver;
use crate::world::{MemberEvent, World};

/// Pause before a write that has found the disk full is repeated, or a log segment is prepared
/// again.
const FULL_DISK_RETRY: Duration = Duration::from_secs(1);
/// How long a member declines snapshots while its free space does not grow.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(60);

/// The checkpoints after which a shortage counts as a full disk. Each deletes the files that merges
/// have replaced since the one before.
const RECLAIMING_CHECKPOINTS: u32 = 5;

/// A full disk is defragmented once, and again whenever the data has shrunk by this much.
const DEFRAGMENTED_BYTES_MIN: u64 = 1 << 20;

/// Why a file could not be written.
struct Lack {
    error: String,
    is_of_inodes: bool,
}

impl Lack {
    fn new(error: &dyn Display, source: &io::Error) -> Self {
        Self { error: error.to_string(), is_of_inodes: urd_wal::lacks_inodes(source) }
    }

    fn of_reserve(source: &io::Error) -> Self {
        Self::new(&format_args!("no space is left for the reserve for deletions: {source}"), source)
    }
}

/// Whether the log and the checkpoints find free space, and when to try again.
#[derive(Default)]
pub(super) struct DiskSpace {
    /// The least time between two checkpoints that reclaim space. Meanwhile merges run, and removed
    /// files release their blocks.
    reclaiming_pause: Duration,
    is_preparing_segment: bool,
    /// When to try again, if the log's next segment could not be prepared.
    retry_segment_at: Option<Instant>,
    segment_lack: Option<Lack>,
    checkpoint_lack: Option<Lack>,
    reserve_lack: Option<Lack>,
    /// The space for the store's files and the reserve together, when it was last measured.
    capacity_bytes: Option<u64>,
    /// The most data since the last defragmentation. `None` until the disk is full.
    peak_bytes_in_use: Option<u64>,
    /// The checkpoints that have ended since one of those three began.
    fruitless_checkpoints: u32,
    is_restoring_reserve: bool,
    is_reported_full: bool,
    log_write_waits_for_space: bool,
    /// When the log writes that found the disk full are repeated.
    repeat_writes_at: Option<Instant>,
    /// With the time until which snapshots are declined.
    snapshot_shortage: Option<(SpaceShortage, Instant)>,
    measures_space_at: Option<Instant>,
}

impl DiskSpace {
    /// Reclaiming then takes about one `election_timeout`, which is well within that of a request.
    pub(super) fn new(election_timeout: Duration) -> Self {
        let reclaiming_pause = election_timeout / (RECLAIMING_CHECKPOINTS - 1);
        Self { reclaiming_pause, ..Self::default() }
    }

    pub(super) fn is_preparing_segment(&self) -> bool {
        self.is_preparing_segment
    }

    fn lacks(&self) -> impl Iterator<Item = &Lack> {
        [&self.checkpoint_lack, &self.segment_lack, &self.reserve_lack].into_iter().flatten()
    }

    pub(super) fn is_short(&self) -> bool {
        self.lacks().next().is_some()
    }

    fn is_shortage_lasting(&self) -> bool {
        self.fruitless_checkpoints >= RECLAIMING_CHECKPOINTS
    }

    pub(super) fn is_reclaiming(&self) -> bool {
        self.is_short() && !self.is_shortage_lasting()
    }

    /// While space is reclaimed, the least time from the start of one checkpoint to the next.
    pub(super) fn reclaiming_interval(&self) -> Option<Duration> {
        self.is_reclaiming().then(|| self.reclaiming_pause * self.fruitless_checkpoints.min(1))
    }

    /// Whether it is not known yet if the disk has space for further writes.
    pub(super) fn holds_back_writes(&self) -> bool {
        self.is_restoring_reserve || self.is_reclaiming()
    }

    pub(super) fn is_log_io_failing(&self) -> bool {
        self.retry_segment_at.is_some() && !self.is_reclaiming() || self.log_write_waits_for_space
    }

    /// Whether the log cannot grow beyond the segments that it has.
    pub(super) fn is_log_full(&self) -> bool {
        self.segment_lack.is_some() && self.is_shortage_lasting() || self.log_write_waits_for_space
    }

    pub(super) fn lacks_inodes(&self) -> bool {
        self.is_shortage_lasting() && self.lacks().any(|lack| lack.is_of_inodes)
    }

    pub(super) fn log_write_waits_for_space(&self) -> bool {
        self.log_write_waits_for_space
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_log_full() || self.lacks_reserve() || self.snapshot_shortage.is_some()
    }

    /// The further space that a snapshot needs, or 0.
    pub(super) fn missing_snapshot_bytes(&self) -> u64 {
        self.snapshot_shortage.map_or(0, |(shortage, _)| shortage.missing_bytes())
    }

    pub(super) fn declines_snapshots(&self, now: Instant) -> bool {
        self.snapshot_shortage.is_some_and(|(_, until)| now < until)
    }

    pub(super) fn record_snapshot_shortage(&mut self, now: Instant, shortage: SpaceShortage) {
        if self.snapshot_shortage.replace((shortage, now + SNAPSHOT_RETRY)).is_none() {
            self.is_reported_full = true;
            tracing::error!(
                "the disk is full: {shortage}; this member cannot catch up until you enlarge the \
                 volume of its data directory"
            );
        }
    }

    /// Ends the shortage if the member has `applied` the snapshot's entries. Otherwise measures the
    /// free space at intervals.
    pub(super) fn watch_snapshot_shortage<D: Disk>(
        &mut self,
        world: &impl World<Disk = D>,
        disk: &D,
        applied: Index,
    ) {
        self.snapshot_shortage.take_if(|(shortage, _)| applied >= shortage.index);
        let now = world.now();
        if self.snapshot_shortage.is_some() && self.measures_space_at.is_none_or(|at| at <= now) {
            self.measures_space_at = Some(now + FULL_DISK_RETRY);
            let disk = disk.clone();
            world.spawn(async move { MemberEvent::FreeSpace(disk.free_bytes().await) });
        }
    }

    pub(super) fn record_free_space(&mut self, free_bytes: u64) {
        let Some((shortage, _)) = &mut self.snapshot_shortage else { return };
        shortage.free_bytes = free_bytes;
        if shortage.missing_bytes() == 0 {
            self.snapshot_shortage = None;
            self.is_reported_full = self.is_full();
            tracing::info!("the disk has space for a snapshot");
        }
    }

    pub(super) fn checkpoint_lacked_space(&self) -> bool {
        self.checkpoint_lack.is_some()
    }

    /// Whether the reserve is gone, if only until space is reclaimed.
    pub(super) fn is_reserve_missing(&self) -> bool {
        self.checkpoint_lack.is_some() || self.reserve_lack.is_some()
    }

    /// Whether more data could leave the next checkpoint without space.
    pub(super) fn lacks_reserve(&self) -> bool {
        self.is_reserve_missing() && self.is_shortage_lasting()
    }

    pub(super) fn is_restoring_reserve(&self) -> bool {
        self.is_restoring_reserve
    }

    /// Creates the reserve for a store that was just opened, which has removed it.
    pub(super) fn restore_reserve<D: Disk>(
        &mut self,
        world: &impl World<Disk = D>,
        disk: &D,
        driver: &mut MemberDriver<D>,
    ) {
        let sizes = driver.statistics();
        let reserve_bytes = reserve::wanted_bytes(&sizes);
        if !reserve::is_needed(reserve_bytes) {
            // The log has yet to take its share. Too low a guess costs only an early checkpoint.
            let free_bytes = driver.log().disk_free_bytes() / 2;
            self.capacity_bytes.get_or_insert(free_bytes + sizes.file_bytes());
        } else if !self.is_restoring_reserve {
            self.is_restoring_reserve = true;
            let disk = disk.clone();
            world.spawn(async move {
                MemberEvent::ReserveRestored(reserve::resize(&disk, reserve_bytes).await)
            });
        }
    }

    pub(super) fn record_reserve(&mut self, headroom: &Headroom, sizes: &EngineStatistics) {
        self.is_restoring_reserve = false;
        self.capacity_bytes = headroom.as_ref().ok().map(|bytes| bytes + sizes.file_bytes());
        self.reserve_lack = headroom.as_ref().err().map(Lack::of_reserve);
        self.report_change(None);
    }

    /// What neither the store nor its reserve needs. `None` if that is unknown, or if there is no reserve.
    #[inline]
    fn spare_bytes(&self, sizes: &EngineStatistics) -> Option<u64> {
        let wanted_bytes = reserve::wanted_bytes(sizes);
        let capacity_bytes = self.capacity_bytes.or(self.is_reserve_missing().then_some(0))?;
        reserve::is_needed(wanted_bytes)
            .then(|| capacity_bytes.saturating_sub(sizes.bytes + wanted_bytes))
    }

    /// Keeps the log and the store out of the reserve between two measurements, since one segment or
    /// one checkpoint can use it up.
    #[inline]
    pub(super) fn watch_growth(&mut self, driver: &mut MemberDriver<impl Disk>) {
        let spare_bytes = self.spare_bytes(&driver.statistics());
        driver.log().set_spare_bytes(spare_bytes);
        if spare_bytes == Some(0) && self.capacity_bytes.take().is_some() {
            self.reserve_lack = Some(Lack::of_reserve(&io::ErrorKind::StorageFull.into()));
        }
    }

    /// Whether to begin a defragmentation. Files are otherwise copied only once they are mostly
    /// garbage, so a smaller deletion would not end a lack of space.
    pub(super) fn take_defragmentation_due(&mut self, bytes_in_use: u64) -> bool {
        if !self.lacks_reserve() || bytes_in_use < DEFRAGMENTED_BYTES_MIN {
            self.peak_bytes_in_use = None;
            return false;
        }
        let has_shrunk = |peak| bytes_in_use + DEFRAGMENTED_BYTES_MIN <= peak;
        let is_due = self.peak_bytes_in_use.is_none_or(has_shrunk);
        self.peak_bytes_in_use = self.peak_bytes_in_use.filter(|_| !is_due).max(Some(bytes_in_use));
        is_due
    }

    /// Records the end of a checkpoint, with its error if it found no space. Call
    /// [`Self::record_reserve`] next.
    pub(super) fn record_checkpoint(&mut self, full_error: Option<(&dyn Display, &io::Error)>) {
        if self.is_reclaiming() {
            self.fruitless_checkpoints += 1;
        }
        self.checkpoint_lack = full_error.map(|(error, source)| Lack::new(error, source));
        if full_error.is_none() {
            self.retry_segment_at = None;
        }
    }

    /// Ends a shortage whose causes are gone, and logs a change of [`Self::is_full`].
    fn report_change(&mut self, log_write_error: Option<&str>) {
        if !self.is_short() {
            self.fruitless_checkpoints = 0;
        }
        let is_full = self.is_full();
        if std::mem::replace(&mut self.is_reported_full, is_full) == is_full {
            return;
        }
        if !is_full {
            tracing::info!("the disk has space again");
        } else if let Some(Lack { error, .. }) = self.lacks().find(|lack| lack.is_of_inodes) {
            tracing::error!(
                "the disk is full: {error}; delete other programs' files on that volume, or give it \
                 more inodes"
            );
        } else if let Some(error) = log_write_error.or(self.lacks().next().map(|it| &*it.error)) {
            tracing::error!(
                "the disk is full: {error}; free some space, or delete keys and compact (not on a \
                 standby, which would delete them at its source)"
            );
        }
    }

    /// Starts to prepare the next segment of the log, if it needs one. It leaves space for the
    /// next checkpoint, without which no file could be deleted. That checkpoint still grows by the
    /// entries in the new segment, so a shortage begins `margin_bytes` earlier.
    pub(super) fn prepare_segment<W: World>(
        &mut self,
        world: &W,
        driver: &mut MemberDriver<W::Disk>,
        margin_bytes: u64,
    ) {
        if self.is_preparing_segment || self.retry_segment_at.is_some_and(|at| world.now() < at) {
            return;
        }
        self.retry_segment_at = None;
        let Some(preparation) = driver.log().prepare() else { return };
        let sizes = driver.statistics();
        let margin_bytes = if self.fruitless_checkpoints == 0 { margin_bytes } else { 0 };
        let preparation =
            preparation.leaving_free(sizes.unwritten_bytes + sizes.flushing_bytes + margin_bytes);
        self.is_preparing_segment = true;
        world.spawn(async move { MemberEvent::SegmentPrepared(preparation.run().await) });
    }

    pub(super) fn finish_segment_preparation<D: Disk>(
        &mut self,
        world: &impl World,
        log: &mut Log<D>,
        prepared: PreparedSegment<D>,
    ) {
        assert!(self.is_preparing_segment, "invariant: one segment is prepared at a time");
        self.is_preparing_segment = false;
        let Err(error) = log.finish_preparation(prepared) else {
            self.segment_lack = None;
            return self.report_change(None);
        };
        self.retry_segment_at = Some(world.now() + FULL_DISK_RETRY);
        if error.is_full() {
            self.segment_lack = Some(Lack::new(&error, &error.source));
            if self.is_reclaiming() {
                self.retry_segment_at = Some(world.now() + self.reclaiming_pause / 4);
            }
            self.report_change(None);
        } else {
            tracing::warn!("cannot prepare the next log segment, retrying: {error}");
        }
    }

    /// Records whether log writes wait for free space, and repeats them at intervals.
    pub(super) fn retry_waiting_writes(&mut self, now: Instant, log: &mut Log<impl Disk>) {
        let error = log.waits_for_space();
        self.log_write_waits_for_space = error.is_some();
        self.report_change(error.as_deref());
        if error.is_none() {
            self.repeat_writes_at = None;
        } else if self.repeat_writes_at.is_none_or(|at| at <= now) {
            self.repeat_writes_at = Some(now + FULL_DISK_RETRY);
            log.repeat_writes();
        }
    }
}
