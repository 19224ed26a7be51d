//! The scan of the history that lagging watchers of wide, quiet ranges share.
//!
//! The sweep moves like an elevator that only goes up. It picks up each waiting watcher at its
//! revision, and skips the revisions that nobody needs. A *rider* gets off when its outbox is full,
//! or else at the newest revision. Watchers that the sweep has already passed
//! wait for its next round.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::task::{Context, Poll};
use std::time::Duration;

use urd_base::ids::Revision;
use urd_base::waker::WakerSlot;
use urd_store::watch::{CHANGE_COST_BYTES, ChangeSpan, WatchPosition, walk_changes};
use urd_store::{Checked, View};

use super::deliver::STEP_DELIVERIES;
use super::groups::{WatcherGroups, WatcherId};
use super::horizon::Horizon;
use super::hub::WatchHub;
use super::scan::{Audience, Scan, ScanLimits};
use super::sizes::STEP_BYTES;
use super::stream::WatcherState;

/// The sweep only finds events. Each stream encodes its own when its client can take them.
const LIMITS: ScanLimits = ScanLimits { work_bytes: STEP_BYTES, event_bytes: 0, response_bytes: 0 };
/// No scan gets further than this.
const SCAN_REVISIONS: i64 = (STEP_BYTES / CHANGE_COST_BYTES) as i64;
/// After a round, the sweep rests for a few times its duration. Otherwise clients that reconnect
/// one after the other would each get a round of their own.
const REST_PER_STEP: Duration = Duration::from_millis(1);
/// etcd's interval between its scans for lagging watchers.
const REST_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The riders have everything before this revision, once `scan` is delivered.
    next_revision: Revision,
    /// Each rider with its group in `groups`.
    riders: BTreeMap<WatcherId, u32>,
    groups: WatcherGroups,
    waiting: BTreeSet<(Revision, WatcherId)>,
    scan: Option<Scan>,
    /// All riders get off after `scan`, and their streams can find the rest: it has reached the
    /// newest revision, or passed the compacted one, for which the index was of no use.
    is_last_stop: bool,
    steps_in_round: u32,
    waker: WakerSlot,
}

impl Sweep {
    pub(super) fn watcher_count(&self) -> usize {
        self.riders.len() + self.waiting.len()
    }

    /// About the memory that the sweep adds to its watchers.
    pub(super) fn bytes(&self) -> usize {
        self.groups.bytes() + self.watcher_count() * 4 * size_of::<WatcherId>()
    }

    /// `next_revision` is the one with which the watcher was handed to the sweep.
    pub(super) fn remove(&mut self, watcher_id: WatcherId, next_revision: Revision) {
        if let Some(group) = self.riders.remove(&watcher_id) {
            self.groups.recipients(group).remove(watcher_id);
            self.groups.remove_watcher(group);
        } else {
            self.waiting.remove(&(next_revision, watcher_id));
        }
    }

    /// The waiting watchers whose next revision is among `revisions`.
    fn waiting_in(
        &self,
        revisions: Range<Revision>,
    ) -> impl Iterator<Item = (Revision, WatcherId)> {
        let first = WatcherId::first_of(0);
        self.waiting.range((revisions.start, first)..(revisions.end, first)).copied()
    }

    /// Where the next scan of this round begins. `None` if the round is over.
    fn next_start(&self) -> Option<Revision> {
        if !self.riders.is_empty() {
            return Some(self.next_revision);
        }
        self.waiting_in(self.next_revision..Revision::MAX).next().map(|(revision, _)| revision)
    }
}

impl WatchHub {
    /// Lets a lagging watcher wait for the sweep.
    pub(super) fn hand_to_sweep(&mut self, watcher_id: WatcherId) {
        let stream = &mut self.streams[watcher_id.stream];
        assert!(stream.lagging_ids.remove(&watcher_id.id), "invariant: only laggards are swept");
        let watcher = stream.watcher_mut(watcher_id.id);
        watcher.state = WatcherState::Swept;
        self.sweep.waiting.insert((watcher.next_revision, watcher_id));
        self.sweep.waker.wake();
    }

    /// Ready while [`WatchHub::sweep`] has work to do.
    pub fn poll_sweep_wanted(&mut self, context: &Context<'_>) -> Poll<()> {
        let is_in_round = self.sweep.steps_in_round > 0;
        if (is_in_round || self.sweep.watcher_count() > 0) && !self.has_met_damage {
            return Poll::Ready(());
        }
        self.sweep.waker.register(context.waker());
        Poll::Pending
    }

    /// A job that reads the same pages as the next [`WatchHub::sweep`]. It ignores damage, which
    /// the real read will meet.
    pub fn sweep_prefetch_job(&self, view: &View) -> impl FnOnce() + Send + use<> {
        let start = match &self.sweep.scan {
            Some(scan) => scan.paused_at(),
            None => self.sweep.next_start().map(WatchPosition::first_of),
        };
        let view = view.clone();
        move || {
            let Some(start) = start else { return };
            let mut work_bytes = 0;
            let walked = walk_changes(&view, start, view.revision().next(), |change| {
                work_bytes += change.cost_bytes();
                let is_done = work_bytes > STEP_BYTES;
                Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            });
            walked.ok();
        }
    }

    /// Runs one step of the sweep. At the end of a round, returns how long to rest.
    ///
    /// # Errors
    /// As for [`WatchHub::step`].
    pub fn sweep(&mut self, view: &View) -> Checked<Option<Duration>> {
        self.end_forbidden_watchers(view);
        let is_in_round = self.advance_sweep(view).inspect_err(|_| self.stop_after_damage())?;
        self.cover_shared_state();
        if is_in_round {
            self.sweep.steps_in_round = self.sweep.steps_in_round.saturating_add(1);
            return Ok(None);
        }
        self.sweep.next_revision = Revision(0);
        let steps = std::mem::take(&mut self.sweep.steps_in_round);
        Ok(Some(REST_MAX.min(REST_PER_STEP * steps.saturating_sub(1))))
    }

    /// Returns false if the round is over.
    fn advance_sweep(&mut self, view: &View) -> Checked<bool> {
        let mut scan = match self.sweep.scan.take() {
            Some(scan) => scan,
            None => {
                let Some(start) = self.sweep.next_start() else { return Ok(false) };
                let revisions = start..Revision(start.0 + SCAN_REVISIONS).min(self.next_revision);
                self.sweep.next_revision = start;
                self.pick_up(revisions.clone());
                if start < Horizon::of(view).compacted {
                    // The streams end those whose revision is compacted.
                    self.release_riders();
                    return Ok(true);
                }
                let groups = &mut self.sweep.groups;
                let scan = Scan::begin(groups, view, revisions, LIMITS, &self.account)?;
                self.sweep.is_last_stop =
                    scan.revisions.end == self.next_revision || start == view.compacted();
                scan
            }
        };
        if scan.finish_reading(&mut self.sweep.groups)? {
            let mut audiences = Vec::new();
            let mut deliveries = 0;
            while deliveries < STEP_DELIVERIES {
                let Some(stream) = scan.next_stream(&self.sweep.groups, &mut audiences) else {
                    self.sweep.next_revision = scan.revisions.end;
                    if self.sweep.is_last_stop {
                        self.release_riders();
                    }
                    return Ok(true);
                };
                for audience in audiences.drain(..) {
                    deliveries += self.queue_for_riders(stream, &scan, &audience);
                }
            }
        }
        self.sweep.scan = Some(scan);
        Ok(true)
    }

    fn pick_up(&mut self, revisions: Range<Revision>) {
        let sweep = &mut self.sweep;
        for (revision, watcher_id) in sweep.waiting_in(revisions).collect::<Vec<_>>() {
            sweep.waiting.remove(&(revision, watcher_id));
            let watcher = &self.streams[watcher_id.stream].watchers[&watcher_id.id];
            let group = sweep.groups.add_watcher(self.groups.selection(watcher.group).clone());
            sweep.groups.recipients(group).insert(watcher_id);
            sweep.riders.insert(watcher_id, group);
        }
    }

    fn release_riders(&mut self) {
        while let Some((&watcher_id, _)) = self.sweep.riders.first_key_value() {
            self.skip_watcher_to(watcher_id, self.sweep.next_revision);
        }
    }

    /// Queues a group's matches for its riders on one stream, as far as the outbox has room. Returns
    /// the number of riders, and one more for every few matches.
    fn queue_for_riders(&mut self, stream_id: usize, scan: &Scan, audience: &Audience) -> usize {
        let spans: Vec<ChangeSpan> = scan.matches_of(audience).map(|found| found.span).collect();
        let sizes = self.shared_sizes();
        let watchers = &self.streams[stream_id].watchers;
        let mut ids_by_first_span = BTreeMap::<usize, Vec<i64>>::new();
        for id in &audience.watch_ids {
            let start = watchers[id].next_revision;
            let first_span = spans.partition_point(|span| span.revision() < start);
            ids_by_first_span.entry(first_span).or_default().push(*id);
        }
        for (first_span, ids) in ids_by_first_span {
            let stream = &mut self.streams[stream_id];
            let wanted = &spans[first_span..];
            let (queued, rest) = wanted.split_at(wanted.len().min(stream.room_for_spans(sizes)));
            let end = rest.first().map_or(scan.revisions.end, |span| span.revision());
            stream.queue_found(&ids, queued.to_vec(), end);
            if !rest.is_empty() {
                for id in ids {
                    self.skip_watcher_to(WatcherId { stream: stream_id, id }, end);
                }
            }
        }
        audience.watch_ids.len() + spans.len() / 16
    }
}
