//! How synced watchers get new events.
//!
//! The hub reads some revisions, encodes their events once for each group, and queues them for the group's watchers. There
//! may be a million watchers, so a step serves only some, and the shard does other work before the next step. Watchers that
//! become synced meanwhile begin after these events.
//!
//! A revision with many changes is read in several steps, too. If the events are too large to be held, the watchers of the
//! groups concerned fall behind, and read the revision at their clients' pace.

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

/// Bytes of events that each watcher group may buffer even after the limit for all groups together is reached. Otherwise, at a
/// large revision, even single-key watchers would become unsynced, and each would scan the revision again.
const GROUP_BYTES_MIN: usize = 1024;
/// Most watchers for which events are queued before the shard does other work.
const STEP_WATCHERS: usize = 1024;

/// The state of delivering new events to synced watchers.
#[derive(Debug)]
pub(super) struct Delivery {
    /// The first revision of the events that are being delivered.
    pub(super) begin: Revision,
    /// Set while a large revision is read in several steps: the scan's state, the next change, and the view to read it from.
    unread: Option<(Reading, WatchPosition, View)>,
    /// The watcher groups that still wait for new events: each one's id and its events (`None` if too large to buffer).
    groups: VecDeque<(u32, Option<EncodedEvents>)>,
    /// The last watcher that has got its events, in the first of `groups`. Delivery resumes after it.
    last: Option<WatcherId>,
}

/// The state of a scan that encodes new events into the watcher groups that they match.
#[derive(Debug, Default)]
struct Reading {
    /// The ids of the watcher groups that match at least one of the key changes read so far.
    changed: Vec<u32>,
    /// Remaining buffer space in bytes for encoded events, shared by all watcher groups.
    space: usize,
    /// Buffer for the ids of the watcher groups that match one changed key, reused between keys.
    found: Vec<u32>,
    /// The revision of the last change that was read, or at first the one at which the scan begins.
    last: Revision,
}

impl Reading {
    /// Encodes the changes from `from` on and before revision `end`. Begins no further revision after `read_bytes` of work, and
    /// pauses within one after [`STEP_BYTES`]. Returns the first change that is not read, if any.
    fn step(
        &mut self,
        groups: &mut WatcherGroups,
        view: &View,
        from: WatchPosition,
        end: Revision,
        read_bytes: usize,
    ) -> Checked<Option<WatchPosition>> {
        let mut work = 0;
        walk_changes(view, from, end, |change| {
            let work_max = if change.revision() == self.last { STEP_BYTES } else { read_bytes };
            if work >= work_max {
                return Ok(ControlFlow::Break(()));
            }
            self.last = change.revision();
            work += self.add(groups, view, change)?;
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Encodes a change as an event for each watcher group that it matches. Returns an estimate of the work done, in bytes.
    fn add(
        &mut self,
        groups: &mut WatcherGroups,
        view: &View,
        change: WatchedChange<'_>,
    ) -> Checked<usize> {
        let mut work = CHANGE_COST_BYTES;
        groups.find_all(change.key, &mut self.found);
        for key in self.found.drain(..) {
            let Some(group) = groups.get_mut(key) else { continue };
            if group.synced.is_empty() || !group.options.wants(change) {
                continue;
            }
            let events = group.events.get_or_insert_with(|| {
                self.changed.push(key);
                Box::default()
            });
            if events.has_overflowed {
                work += 1;
                continue;
            }
            let bytes_max = GROUP_BYTES_MIN.max(events.bytes.len() + self.space);
            match events.push(view, change, group.options, bytes_max)? {
                Some(bytes) => {
                    work += bytes;
                    self.space = self.space.saturating_sub(bytes);
                }
                // The events are too large to buffer. The group's watchers will read them from the history.
                None => **events = Events { has_overflowed: true, ..Events::default() },
            }
        }
        Ok(work)
    }
}

impl WatchHub {
    /// Reads some of the new events in `view`, and queues them for synced watchers. True if no events are left.
    ///
    /// # Errors
    /// A file is damaged. Some events may be lost, so the hub delivers nothing any more, and all its streams have to end.
    pub fn step(&mut self, view: &View) -> Checked<bool> {
        if self.has_failed {
            return Ok(true);
        }
        self.advance(view).inspect_err(|_| {
            self.has_failed = true;
            self.is_current = false;
            self.wake_all();
        })
    }

    /// Ends the watchers that have lost their permission, and does one step of reading and queuing new events. True once all
    /// events of `view` are queued. Only then are the waiting progress requests answered.
    fn advance(&mut self, view: &View) -> Checked<bool> {
        self.end_forbidden(view);
        if self.delivery.is_none() {
            self.read(view)?;
        }
        self.is_current = self.deliver()? && self.next > view.revision();
        if self.is_current {
            for stream in std::mem::take(&mut self.progress_wanted) {
                self.progress(stream);
            }
        }
        Ok(self.is_current)
    }

    /// Reads the next revisions from `view`, and encodes their events for delivery to the synced watchers.
    fn read(&mut self, view: &View) -> Checked<()> {
        if self.watchers == 0 {
            self.next = view.revision().next();
        }
        // A compaction waits for the hub, so unread events are missing only after the member has installed a snapshot.
        if self.next < view.started_compaction() {
            self.skip(view.started_compaction());
            self.end_waits();
        }
        if self.next > view.revision() {
            return Ok(());
        }
        let begin = self.next;
        let sizes = self.sizes();
        let mut reading = Reading { space: sizes.shared, last: begin, ..Reading::default() };
        let end = view.revision().next();
        let first = WatchPosition::first_of(begin);
        let stop = reading.step(&mut self.groups, view, first, end, sizes.read)?;
        let mut delivery = Delivery { begin, unread: None, groups: VecDeque::new(), last: None };
        if let Some(position) = stop.filter(|stop| stop.revision() == reading.last) {
            self.next = reading.last.next();
            // A large revision is only partly read. Keep this view for the rest: later views may have it compacted.
            delivery.unread = Some((reading, position, view.clone()));
        } else {
            self.next = stop.map_or(end, WatchPosition::revision);
            delivery.groups = self.take_events(reading);
        }
        debug_assert!(self.next > begin, "invariant: the hub reads each revision once, in order");
        self.delivery = Some(delivery);
        self.end_waits();
        Ok(())
    }

    /// Encodes the next part of a large revision's events, if `delivery` has a revision that is only partly read.
    fn read_rest(&mut self, delivery: &mut Delivery) -> Checked<()> {
        let Some((mut reading, position, view)) = delivery.unread.take() else { return Ok(()) };
        match reading.step(&mut self.groups, &view, position, self.next, STEP_BYTES)? {
            Some(position) => delivery.unread = Some((reading, position, view)),
            None => delivery.groups = self.take_events(reading),
        }
        Ok(())
    }

    /// Takes the events that `reading` has encoded, with the id of each group of watchers. `None` means events that were too
    /// large to buffer: the group's watchers read them from the history.
    fn take_events(&mut self, reading: Reading) -> VecDeque<(u32, Option<EncodedEvents>)> {
        let events = |key: u32| {
            let events = self.groups.get_mut(key)?.events.take()?;
            if events.has_overflowed {
                return Some((key, None));
            }
            Some((key, Some(events.encoded(&self.memory))))
        };
        reading.changed.into_iter().filter_map(events).collect()
    }

    /// Starts the watchers that asked for a future revision, once the shard's reading of events has reached that revision.
    fn end_waits(&mut self) {
        while let Some(&(next, member)) = self.waiting.first()
            && next <= self.next
        {
            self.waiting.pop_first();
            self.place(member);
            self.streams[member.stream].outbox.waker.wake();
        }
    }

    /// Queues the pending events for up to `STEP_WATCHERS` more synced watchers. True once all of them have the events.
    fn deliver(&mut self) -> Checked<bool> {
        let Some(mut delivery) = self.delivery.take() else { return Ok(true) };
        self.read_rest(&mut delivery)?;
        if delivery.unread.is_some() {
            self.delivery = Some(delivery);
            return Ok(false);
        }
        let mut members = Vec::new();
        let mut work = 0;
        while let Some((group, events)) = delivery.groups.front() {
            if work >= STEP_WATCHERS {
                self.delivery = Some(delivery);
                return Ok(false);
            }
            let space = STEP_WATCHERS - work;
            if let Some(group) = self.groups.get(*group) {
                group.synced.next(delivery.last, space, &mut members);
            }
            for of_stream in members.chunk_by(|one, next| one.stream == next.stream) {
                self.queue(of_stream, events.as_ref(), delivery.begin);
            }
            work += members.len().max(1);
            delivery.last = members.last().copied();
            if members.len() < space {
                delivery.groups.pop_front();
                delivery.last = None;
            }
            members.clear();
        }
        Ok(true)
    }

    /// Queues events for synced watchers of one stream. If `events` is `None` (too large) or the stream's queue is full, the
    /// watchers catch up from the history instead, from revision `begin`.
    fn queue(&mut self, members: &[WatcherId], events: Option<&EncodedEvents>, begin: Revision) {
        let Some(first) = members.first() else { return };
        let events = if self.is_full(first.stream) { None } else { events };
        let revision = Revision(self.next.0 - 1);
        let stream = &mut self.streams[first.stream];
        let is_long = events.is_some_and(|events| events.len_bytes() >= self.fragment_bytes);
        let mut whole = Vec::with_capacity(members.len());
        let mut in_parts = Vec::new();
        for member in members {
            let Some(watcher) = stream.watchers.get_mut(&member.id) else { continue };
            debug_assert_eq!(
                watcher.state,
                WatcherState::Synced,
                "invariant: only synced watchers get new events"
            );
            if watcher.next > begin {
                // Skip a watcher that became synced after these events were read: it expects only later revisions.
                continue;
            }
            if watcher.progress == ProgressNotification::Quiet && events.is_some() {
                watcher.progress = ProgressNotification::Busy;
            }
            let ids = if is_long && watcher.fragment { &mut in_parts } else { &mut whole };
            ids.push(member.id);
        }
        let Some(events) = events else {
            for id in whole.into_iter().chain(in_parts) {
                self.go_on_at(WatcherId { id, ..*first }, begin);
            }
            return self.streams[first.stream].outbox.waker.wake();
        };
        if !whole.is_empty() {
            stream.outbox.push_events(events.whole(), revision, whole);
        }
        if !in_parts.is_empty() {
            for part in events.parts(0, self.fragment_bytes) {
                stream.outbox.push_events(part, revision, in_parts.clone());
            }
        }
    }

    /// Skips events that this member does not have, since it has installed a snapshot. All synced watchers fall behind,
    /// and get the error that their revision was compacted.
    fn skip(&mut self, to: Revision) {
        let next = std::mem::replace(&mut self.next, to);
        let synced: Vec<WatcherId> =
            self.groups.iter().flat_map(|group| group.synced.all()).collect();
        for member in synced {
            self.go_on_at(member, next);
            self.streams[member.stream].outbox.waker.wake();
        }
    }
}
