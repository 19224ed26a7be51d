//! How watchers that are behind get their events: each reads them from the history.

use std::ops::ControlFlow;

use urd_base::ids::Revision;
use urd_proto::etcdserverpb::WatchResponse;
use urd_store::watch::{CHANGE_COST_BYTES, WatchPosition, walk_changes};
use urd_store::{Checked, View};

use super::events::Events;
use super::groups::WatcherId;
use super::hub::WatchHub;
use super::large::LargeRevision;
use super::range::{EventOptions, WatchedRange};
use super::sizes::{STEP_BYTES, WatchSizes};
use super::stream::ProgressNotification;

/// Most lagging watchers of a stream that catch up in one step. The shard does other work between two steps.
const STEP_WORK: usize = 256;
/// A catch-up step serves at most `STEP_WORK` watchers. One that still lags after its read of the history counts as this many.
const LONG_READ_WORK: usize = 32;

/// Reads the events of whole revisions for one watcher. Returns them and the next revision to read. If the first revision is too
/// large to encode at once, returns no events and `revisions.start`.
fn read(
    view: &View,
    revisions: std::ops::Range<Revision>,
    range: &WatchedRange,
    options: EventOptions,
    sizes: WatchSizes,
) -> Checked<(Events, Revision)> {
    let mut events = Events::default();
    let mut work = 0;
    // `last` is the revision that is being read. `before` counts the events collected from earlier revisions.
    let mut last = revisions.start;
    let mut before = 0;
    let stop = walk_changes(view, WatchPosition::first_of(last), revisions.end, |change| {
        if change.revision() != last {
            debug_assert!(change.revision() > last, "invariant: a watcher gets revisions in order");
            last = change.revision();
            before = events.ends.len();
            if work >= sizes.read {
                return Ok(ControlFlow::Break(()));
            }
        }
        let is_wanted = options.wants(change) && range.contains(change.key);
        let bytes =
            if is_wanted { events.push(view, change, options, sizes.own)? } else { Some(0) };
        match bytes {
            Some(bytes) if work < STEP_BYTES => work += bytes + CHANGE_COST_BYTES,
            _ => return Ok(ControlFlow::Break(())),
        }
        Ok(ControlFlow::Continue(()))
    })?;
    if stop.is_some() {
        events.truncate(before);
    }
    Ok((events, stop.map_or(view.revision().next().min(revisions.end), WatchPosition::revision)))
}

impl WatchHub {
    /// A job that prefetches events for the stream's next [`WatchHub::catch_up`]. `None` if no watcher lags, or the outbox is
    /// full.
    pub fn reader(&self, stream: usize, view: &View) -> Option<impl FnOnce() + Send + use<>> {
        let watching = &self.streams[stream];
        if watching.behind.is_empty() || self.is_full(stream) {
            return None;
        }
        let begin = watching.read_next;
        let end = self.next;
        let sizes = self.sizes();
        let ids = watching.behind.range(begin..).chain(watching.behind.range(..begin));
        let wanted = |id: &i64| {
            let watcher = watching.watchers.get(id)?;
            let group = self.groups.get(watcher.group)?;
            Some((watcher.next, group.options, group.range.clone()))
        };
        let wanted: Vec<(Revision, EventOptions, WatchedRange)> =
            ids.take(STEP_WORK).filter_map(wanted).collect();
        let view = view.clone();
        Some(move || {
            for (next, options, range) in
                wanted.iter().filter(|(next, ..)| *next >= view.compacted())
            {
                // Damage is ignored: the real read meets it.
                std::hint::black_box(read(&view, *next..end, range, *options, sizes).ok());
            }
        })
    }

    /// Reads events for a stream's lagging watchers, until its outbox is full or [`STEP_WORK`] is done. True if some still lag.
    pub fn catch_up(&mut self, stream: usize, view: &View) -> Checked<bool> {
        self.end_forbidden(view);
        let mut work = 0;
        while work < STEP_WORK && !self.is_full(stream) {
            // Pick the stream's next lagging watcher, round-robin by id.
            let watching = &mut self.streams[stream];
            let next = watching.behind.range(watching.read_next..).next();
            let Some(&id) = next.or_else(|| watching.behind.first()) else { return Ok(false) };
            watching.read_next = id.wrapping_add(1);
            let is_done = self.read_on(WatcherId { stream, id }, view)?;
            work += if is_done { 1 } else { LONG_READ_WORK };
        }
        Ok(!self.streams[stream].behind.is_empty())
    }

    /// Reads some events from the history for one lagging watcher. True if it has caught up, or has ended.
    fn read_on(&mut self, member: WatcherId, view: &View) -> Checked<bool> {
        let WatcherId { stream, id } = member;
        let sizes = self.sizes();
        let Some(watcher) = self.streams[stream].watchers.get(&id) else { return Ok(true) };
        let next = watcher.next;
        let fragment = watcher.fragment;
        debug_assert!(next < self.next, "invariant: a lagging watcher is before the synced ones");
        if next < view.compacted() {
            let response = WatchResponse {
                watch_id: id,
                canceled: true,
                compact_revision: view.compacted().0,
                ..self.response(Revision(0))
            };
            self.remove(member);
            // As in etcd, the id stays reserved until the client cancels the watcher.
            self.streams[stream].retire(id);
            self.streams[stream].outbox.push(&response);
            return Ok(true);
        }
        let Some(group) = self.groups.get(watcher.group) else { return Ok(true) };
        let (events, mut read) = read(view, next..self.next, &group.range, group.options, sizes)?;
        // The read has made no progress, so revision `next` is too large to be encoded at once. It is sent in parts.
        if read == next && next < self.next.min(view.revision().next()) {
            // Queue a large revision only in an empty outbox: it pins a view of the store while it waits to be sent.
            if !self.streams[stream].outbox.is_empty() {
                return Ok(false);
            }
            let head = WatchResponse { watch_id: id, ..self.response(next) };
            let fragment_bytes = if fragment { Some(self.fragment_bytes) } else { None };
            let range = group.range.clone();
            let large = LargeRevision::new(view, next, range, group.options, head, fragment_bytes);
            self.streams[stream].outbox.push_large(large);
            read = next.next();
        }
        if !events.ends.is_empty() {
            if let Some(watcher) = self.streams[stream].watchers.get_mut(&id)
                && watcher.progress == ProgressNotification::Quiet
            {
                watcher.progress = ProgressNotification::Busy;
            }
            let events = events.encoded(&self.memory);
            let parts = match fragment {
                true => events.parts(0, self.fragment_bytes),
                false => vec![events.whole()],
            };
            for part in parts {
                self.streams[stream].outbox.push_events(part, Revision(read.0 - 1), vec![id]);
            }
        }
        debug_assert!(read <= self.next, "invariant: a watcher does not overtake the hub");
        self.go_on_at(member, read);
        Ok(read >= self.next)
    }
}
