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
use super::stream::{ProgressNotification, Watcher};

/// Most lagging watchers of a stream that catch up in one step. The shard does other work between
/// two steps.
const STEP_WATCHERS_MAX: usize = 256;
/// Against `STEP_WATCHERS_MAX`, a watcher that still lags after its read counts as this many.
const LONG_READ_WEIGHT: usize = 32;

/// Reads the events of whole revisions for one watcher. Returns them and the next revision to read.
/// If the first revision is too large to encode at once, returns no events and `revisions.start`.
fn read_whole_revisions(
    view: &View,
    revisions: std::ops::Range<Revision>,
    range: &WatchedRange,
    options: EventOptions,
    sizes: WatchSizes,
) -> Checked<(Events, Revision)> {
    let mut events = Events::default();
    let mut work_bytes = 0;
    // `whole_events` counts the events of the revisions before `current_revision`, which is being
    // read.
    let mut current_revision = revisions.start;
    let mut whole_events = 0;
    let stopped_at =
        walk_changes(view, WatchPosition::first_of(current_revision), revisions.end, |change| {
            if change.revision() != current_revision {
                debug_assert!(
                    change.revision() > current_revision,
                    "invariant: a watcher gets revisions in order"
                );
                current_revision = change.revision();
                whole_events = events.end_offsets.len();
                // The usual end of a read: between two revisions, after `scan_bytes` of work.
                if work_bytes >= sizes.scan_bytes {
                    return Ok(ControlFlow::Break(()));
                }
            }
            let is_wanted = options.wants(change) && range.contains(change.key);
            let bytes = if is_wanted {
                events.push(view, change, options, sizes.lagging_bytes)?
            } else {
                Some(0)
            };
            // Give up within a revision if the events would exceed their buffer of `lagging_bytes`
            // (`None`), or the work has reached the hard limit `STEP_BYTES`.
            match bytes {
                Some(bytes) if work_bytes < STEP_BYTES => work_bytes += bytes + CHANGE_COST_BYTES,
                _ => return Ok(ControlFlow::Break(())),
            }
            Ok(ControlFlow::Continue(()))
        })?;
    // Drop the events of a revision that is only partly read.
    if stopped_at.is_some() {
        events.truncate(whole_events);
    }
    Ok((
        events,
        stopped_at.map_or(view.revision().next().min(revisions.end), WatchPosition::revision),
    ))
}

impl WatchHub {
    /// A job that prefetches events for the stream's next [`WatchHub::catch_up`]. `None` if no
    /// watcher lags, or the outbox is full.
    pub fn prefetch_job(&self, stream: usize, view: &View) -> Option<impl FnOnce() + Send + use<>> {
        let hub_stream = &self.streams[stream];
        if hub_stream.lagging_ids.is_empty() || self.is_full(stream) {
            return None;
        }
        let end_revision = self.next_revision;
        let sizes = self.sizes();
        let read_of = |id: i64| {
            let watcher = hub_stream.watchers.get(&id)?;
            let group = self.groups.get(watcher.group)?;
            Some((watcher.next_revision, group.options, group.range.clone()))
        };
        let reads: Vec<(Revision, EventOptions, WatchedRange)> =
            hub_stream.lagging_in_turn().take(STEP_WATCHERS_MAX).filter_map(read_of).collect();
        let view = view.clone();
        Some(move || {
            for (next_revision, options, range) in
                reads.iter().filter(|(next_revision, ..)| *next_revision >= view.compacted())
            {
                // Only the pages that this loads are of use. Damage is ignored: the real read meets
                // it.
                std::hint::black_box(
                    read_whole_revisions(
                        &view,
                        *next_revision..end_revision,
                        range,
                        *options,
                        sizes,
                    )
                    .ok(),
                );
            }
        })
    }

    /// Runs one catch-up step for a stream, or less if its outbox fills up. True if some watchers
    /// still lag.
    pub fn catch_up(&mut self, stream: usize, view: &View) -> Checked<bool> {
        self.end_forbidden_watchers(view);
        let mut work = 0;
        while work < STEP_WATCHERS_MAX && !self.is_full(stream) {
            let hub_stream = &mut self.streams[stream];
            let Some(id) = hub_stream.lagging_in_turn().next() else {
                return Ok(false);
            };
            hub_stream.next_lagging_id = id.wrapping_add(1);
            let has_caught_up = self.catch_up_watcher(WatcherId { stream, id }, view)?;
            work += if has_caught_up { 1 } else { LONG_READ_WEIGHT };
        }
        Ok(!self.streams[stream].lagging_ids.is_empty())
    }

    fn end_compacted_watcher(&mut self, watcher_id: WatcherId, compacted: Revision) {
        let response = WatchResponse {
            watch_id: watcher_id.id,
            canceled: true,
            compact_revision: compacted.0,
            ..self.empty_response(Revision(0))
        };
        self.remove(watcher_id);
        // As in etcd, the id stays reserved until the client cancels the watcher.
        self.streams[watcher_id.stream].reserve_ended_id(watcher_id.id);
        self.streams[watcher_id.stream].outbox.push(&response);
    }

    /// Reads some events from the history for one lagging watcher. True if it has caught up, or has
    /// ended.
    fn catch_up_watcher(&mut self, watcher_id: WatcherId, view: &View) -> Checked<bool> {
        let WatcherId { stream, id } = watcher_id;
        let sizes = self.sizes();
        let Some(&Watcher { next_revision, accepts_fragments, group, .. }) =
            self.streams[stream].watchers.get(&id)
        else {
            return Ok(true);
        };
        debug_assert!(
            next_revision < self.next_revision,
            "invariant: a lagging watcher is before the synced ones"
        );
        if next_revision < view.compacted() {
            self.end_compacted_watcher(watcher_id, view.compacted());
            return Ok(true);
        }
        let Some(group) = self.groups.get(group) else { return Ok(true) };
        let (events, mut resume_revision) = read_whole_revisions(
            view,
            next_revision..self.next_revision,
            &group.range,
            group.options,
            sizes,
        )?;
        let fragment_bytes = if accepts_fragments { self.fragment_bytes } else { usize::MAX };
        // The read has made no progress, so revision `next_revision` is too large to be encoded at
        // once. It is sent in parts.
        if resume_revision == next_revision
            && next_revision < self.next_revision.min(view.revision().next())
        {
            // Queue a large revision only in an empty outbox: it pins a view of the store while it
            // waits to be sent.
            if !self.streams[stream].outbox.is_empty() {
                return Ok(false);
            }
            let head = WatchResponse { watch_id: id, ..self.empty_response(next_revision) };
            let range = group.range.clone();
            let large =
                LargeRevision::new(view, next_revision, range, group.options, head, fragment_bytes);
            self.streams[stream].outbox.push_large(large);
            resume_revision = next_revision.next();
        }
        if !events.end_offsets.is_empty() {
            // A watcher that gets events needs no progress notification in this interval.
            if let Some(watcher) = self.streams[stream].watchers.get_mut(&id)
                && watcher.progress_notification == ProgressNotification::Quiet
            {
                watcher.progress_notification = ProgressNotification::Busy;
            }
            let events = events.freeze(&self.memory);
            for part in events.parts(/* skipped_events */ 0, fragment_bytes) {
                self.streams[stream].outbox.push_events(
                    part,
                    Revision(resume_revision.0 - 1),
                    vec![id],
                );
            }
        }
        debug_assert!(
            resume_revision <= self.next_revision,
            "invariant: a watcher does not overtake the hub"
        );
        self.set_next_revision(watcher_id, resume_revision);
        Ok(resume_revision >= self.next_revision)
    }
}
