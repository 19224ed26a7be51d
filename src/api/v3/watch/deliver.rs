//! How synced watchers get new events.
//!
//! The hub reads some revisions, encodes their events once for each group, and queues them for the
//! group's watchers. There may be a million watchers, so a step serves only some, and the shard
//! does other work before the next step. Watchers that become synced meanwhile begin after these
//! events.
//!
//! A revision with many changes is read in several steps, too. If the events are too large to be
//! held, the watchers of the groups concerned fall behind, and read the revision at their clients'
//! pace.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use urd_base::ids::Revision;
use urd_store::watch::{CHANGE_COST_BYTES, WatchPosition, WatchedChange, walk_changes};
use urd_store::{Checked, View};

use super::events::{EncodedEvents, Events};
use super::groups::{WatcherGroups, WatcherId};
use super::hub::WatchHub;
use super::sizes::STEP_BYTES;
use super::stream::{ProgressNotification, WatcherState};

/// Bytes of events that each watcher group may buffer even after the limit for all groups together
/// is reached. Otherwise, at a large revision, even single-key watchers would become unsynced, and
/// each would scan the revision again.
const GROUP_BYTES_MIN: usize = 1024;
/// Most watchers for which events are queued before the shard does other work.
const STEP_WATCHERS: usize = 1024;

/// The state of delivering new events to synced watchers.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) first_revision: Revision,
    /// Set while a large revision is read in several steps.
    unfinished_scan: Option<PausedScan>,
    pending_groups: VecDeque<GroupEvents>,
    /// The last watcher that has got its events, in the first of `pending_groups`. Delivery resumes
    /// after it.
    last_served: Option<WatcherId>,
}

/// A scan that has stopped within a large revision.
#[derive(Debug)]
struct PausedScan {
    scan: EventScan,
    /// The next change to read.
    position: WatchPosition,
    view: View,
}

#[derive(Debug)]
struct GroupEvents {
    group_id: u32,
    /// `None` if they were too large to buffer: the group's watchers read them from the history.
    events: Option<EncodedEvents>,
}

/// The state of a scan that encodes new events into the watcher groups that they match.
#[derive(Debug, Default)]
struct EventScan {
    matched_groups: Vec<u32>,
    /// Remaining buffer space in bytes for encoded events, shared by all watcher groups.
    free_bytes: usize,
    /// Scratch buffer, reused between keys.
    groups_of_key: Vec<u32>,
    /// The revision of the last change that was read, or at first the one at which the scan begins.
    last_revision: Revision,
}

impl EventScan {
    /// Encodes the changes from `from` on and before revision `end`. Begins no further revision
    /// after `read_bytes` of work, and pauses within one after [`STEP_BYTES`]. Returns the first
    /// change that is not read, if any.
    fn step(
        &mut self,
        groups: &mut WatcherGroups,
        view: &View,
        from: WatchPosition,
        end: Revision,
        read_bytes: usize,
    ) -> Checked<Option<WatchPosition>> {
        let mut work_bytes = 0;
        walk_changes(view, from, end, |change| {
            let work_bytes_max =
                if change.revision() == self.last_revision { STEP_BYTES } else { read_bytes };
            if work_bytes >= work_bytes_max {
                return Ok(ControlFlow::Break(()));
            }
            self.last_revision = change.revision();
            work_bytes += self.encode_change(groups, view, change)?;
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Encodes a change as an event for each watcher group that it matches. Returns an estimate of
    /// the work done, in bytes.
    fn encode_change(
        &mut self,
        groups: &mut WatcherGroups,
        view: &View,
        change: WatchedChange<'_>,
    ) -> Checked<usize> {
        let mut work_bytes = CHANGE_COST_BYTES;
        groups.find_all(change.key, &mut self.groups_of_key);
        for group_id in self.groups_of_key.drain(..) {
            let Some(group) = groups.get_mut(group_id) else { continue };
            if group.synced.is_empty() || !group.options.wants(change) {
                continue;
            }
            let events = group.events.get_or_insert_with(|| {
                self.matched_groups.push(group_id);
                Box::default()
            });
            if events.has_overflowed {
                // Nothing is encoded for this group any more. A nominal cost still bounds a step
                // that visits many such groups.
                work_bytes += 1;
                continue;
            }
            let bytes_max = GROUP_BYTES_MIN.max(events.bytes.len() + self.free_bytes);
            match events.push(view, change, group.options, bytes_max)? {
                Some(bytes) => {
                    work_bytes += bytes;
                    self.free_bytes = self.free_bytes.saturating_sub(bytes);
                }
                None => **events = Events { has_overflowed: true, ..Events::default() },
            }
        }
        Ok(work_bytes)
    }
}

impl WatchHub {
    /// Reads some of the new events in `view`, and queues them for synced watchers. True if no
    /// events are left.
    ///
    /// # Errors
    /// A file is damaged. Some events may be lost, so the hub delivers nothing any more, and all
    /// its streams have to end.
    pub fn step(&mut self, view: &View) -> Checked<bool> {
        if self.has_met_damage {
            return Ok(true);
        }
        self.advance(view).inspect_err(|_| {
            self.has_met_damage = true;
            self.has_queued_all_events = false;
            self.wake_all();
        })
    }

    /// True once all events of `view` are queued. Only then are waiting progress requests answered.
    fn advance(&mut self, view: &View) -> Checked<bool> {
        self.end_forbidden_watchers(view);
        // Read more only after the events of the last read are queued for all their watchers, which
        // keeps them in order.
        if self.events_in_delivery.is_none() {
            self.read_new_events(view)?;
        }
        self.has_queued_all_events =
            self.queue_pending_events()? && self.next_revision > view.revision();
        if self.has_queued_all_events {
            for stream in std::mem::take(&mut self.progress_requests) {
                self.request_progress(stream);
            }
        }
        Ok(self.has_queued_all_events)
    }

    fn read_new_events(&mut self, view: &View) -> Checked<()> {
        if self.watcher_count == 0 {
            self.next_revision = view.revision().next();
        }
        // A compaction waits for the hub, so unread events are missing only after the member has
        // installed a snapshot.
        if self.next_revision < view.started_compaction() {
            self.skip_to(view.started_compaction());
            self.start_future_watchers();
        }
        if self.next_revision > view.revision() {
            return Ok(());
        }
        let first_revision = self.next_revision;
        let sizes = self.sizes();
        let mut scan = EventScan {
            free_bytes: sizes.synced_bytes,
            last_revision: first_revision,
            ..EventScan::default()
        };
        let end_revision = view.revision().next();
        let first_position = WatchPosition::first_of(first_revision);
        let stopped_at =
            scan.step(&mut self.groups, view, first_position, end_revision, sizes.scan_bytes)?;
        let mut delivery = Delivery {
            first_revision,
            unfinished_scan: None,
            pending_groups: VecDeque::new(),
            last_served: None,
        };
        // The scan stopped within a revision if the first unread change has the revision of the
        // last one read.
        if let Some(position) =
            stopped_at.filter(|stopped_at| stopped_at.revision() == scan.last_revision)
        {
            self.next_revision = scan.last_revision.next();
            // A large revision is only partly read. Keep this view for the rest: later views may
            // have it compacted.
            delivery.unfinished_scan = Some(PausedScan { scan, position, view: view.clone() });
        } else {
            self.next_revision = stopped_at.map_or(end_revision, WatchPosition::revision);
            delivery.pending_groups = self.take_events(scan);
        }
        debug_assert!(
            self.next_revision > first_revision,
            "invariant: the hub reads each revision once, in order"
        );
        self.events_in_delivery = Some(delivery);
        self.start_future_watchers();
        Ok(())
    }

    /// Encodes the next part of a revision that is only partly read, if there is one.
    fn continue_large_revision(&mut self, delivery: &mut Delivery) -> Checked<()> {
        let Some(PausedScan { mut scan, position, view }) = delivery.unfinished_scan.take() else {
            return Ok(());
        };
        match scan.step(&mut self.groups, &view, position, self.next_revision, STEP_BYTES)? {
            Some(position) => delivery.unfinished_scan = Some(PausedScan { scan, position, view }),
            None => delivery.pending_groups = self.take_events(scan),
        }
        Ok(())
    }

    fn take_events(&mut self, scan: EventScan) -> VecDeque<GroupEvents> {
        let take_from_group = |group_id: u32| {
            let events = self.groups.get_mut(group_id)?.events.take()?;
            if events.has_overflowed {
                return Some(GroupEvents { group_id, events: None });
            }
            Some(GroupEvents { group_id, events: Some(events.freeze(&self.memory)) })
        };
        scan.matched_groups.into_iter().filter_map(take_from_group).collect()
    }

    fn start_future_watchers(&mut self) {
        while let Some(&(start_revision, watcher_id)) = self.watchers_of_future_revisions.first()
            && start_revision <= self.next_revision
        {
            self.watchers_of_future_revisions.pop_first();
            // The watcher becomes synced, or lagging if the hub is past its start. Its stream's
            // task must then read the history.
            self.classify_watcher(watcher_id);
            self.streams[watcher_id.stream].outbox.waker.wake();
        }
    }

    /// Queues the pending events for up to `STEP_WATCHERS` more synced watchers. True once all of
    /// them have the events.
    fn queue_pending_events(&mut self) -> Checked<bool> {
        let Some(mut delivery) = self.events_in_delivery.take() else { return Ok(true) };
        // Nothing is queued until the scan of a large revision has finished.
        self.continue_large_revision(&mut delivery)?;
        if delivery.unfinished_scan.is_some() {
            self.events_in_delivery = Some(delivery);
            return Ok(false);
        }
        let mut watcher_ids = Vec::new();
        let mut watchers_served = 0;
        while let Some(GroupEvents { group_id, events }) = delivery.pending_groups.front() {
            if watchers_served >= STEP_WATCHERS {
                self.events_in_delivery = Some(delivery);
                return Ok(false);
            }
            let watchers_max = STEP_WATCHERS - watchers_served;
            if let Some(group) = self.groups.get(*group_id) {
                group.synced.append_after(delivery.last_served, watchers_max, &mut watcher_ids);
            }
            for ids_of_stream in watcher_ids.chunk_by(|one, next| one.stream == next.stream) {
                self.queue_for_stream(
                    ids_of_stream[0].stream,
                    ids_of_stream,
                    events.as_ref(),
                    delivery.first_revision,
                );
            }
            watchers_served += watcher_ids.len().max(1);
            delivery.last_served = watcher_ids.last().copied();
            if watcher_ids.len() < watchers_max {
                delivery.pending_groups.pop_front();
                delivery.last_served = None;
            }
            watcher_ids.clear();
        }
        Ok(true)
    }

    /// Queues events for synced watchers of one stream. If `events` is `None` (too large) or the
    /// stream's queue is full, the watchers catch up from the history instead, from revision
    /// `first_revision`.
    fn queue_for_stream(
        &mut self,
        stream_id: usize,
        watcher_ids: &[WatcherId],
        events: Option<&EncodedEvents>,
        first_revision: Revision,
    ) {
        let events = if self.is_full(stream_id) { None } else { events };
        let last_revision = Revision(self.next_revision.0 - 1);
        let stream = &mut self.streams[stream_id];
        let needs_fragments =
            events.is_some_and(|events| events.bytes.len() >= self.fragment_bytes);
        let mut unfragmented_ids = Vec::with_capacity(watcher_ids.len());
        let mut fragmented_ids = Vec::new();
        for watcher_id in watcher_ids {
            let Some(watcher) = stream.watchers.get_mut(&watcher_id.id) else { continue };
            debug_assert_eq!(
                watcher.state,
                WatcherState::Synced,
                "invariant: only synced watchers get new events"
            );
            if watcher.next_revision > first_revision {
                // This watcher became synced after the whole batch was read, so it expects only
                // revisions after `last_revision`.
                continue;
            }
            // A watcher that gets events needs no progress notification in this interval.
            if watcher.progress_notification == ProgressNotification::Quiet && events.is_some() {
                watcher.progress_notification = ProgressNotification::Busy;
            }
            if needs_fragments && watcher.accepts_fragments {
                fragmented_ids.push(watcher_id.id);
            } else {
                unfragmented_ids.push(watcher_id.id);
            }
        }
        let Some(events) = events else {
            for id in unfragmented_ids {
                self.set_next_revision(WatcherId { stream: stream_id, id }, first_revision);
            }
            return self.streams[stream_id].outbox.waker.wake();
        };
        if !unfragmented_ids.is_empty() {
            stream.outbox.push_events(events.as_one_response(), last_revision, unfragmented_ids);
        }
        if !fragmented_ids.is_empty() {
            for part in events.parts(/* skipped_events */ 0, self.fragment_bytes) {
                stream.outbox.push_events(part, last_revision, fragmented_ids.clone());
            }
        }
    }

    /// Skips events that this member does not have, since it has installed a snapshot. All synced
    /// watchers fall behind, and get the error that their revision was compacted.
    fn skip_to(&mut self, resume_revision: Revision) {
        let missed_revision = std::mem::replace(&mut self.next_revision, resume_revision);
        let synced: Vec<WatcherId> =
            self.groups.iter().flat_map(|group| group.synced.to_vec()).collect();
        for watcher_id in synced {
            self.set_next_revision(watcher_id, missed_revision);
            self.streams[watcher_id.stream].outbox.waker.wake();
        }
    }
}
