//! How synced watchers get new events.
//!
//! The hub [scans](super::scan) new revisions, and encodes the events of each once for each group.
//! As in etcd, a watcher gets one response for each revision, and the responses on a stream are in
//! the order of their revisions, whichever watchers they are for.

use std::rc::Rc;

use urd_base::ids::Revision;
use urd_store::{Checked, View};

use super::groups::WatcherId;
use super::horizon::Horizon;
use super::hub::WatchHub;
use super::outbox::Content;
use super::scan::{Audience, Match, Scan, ScanLimits};
use super::sizes::STEP_BYTES;

/// The work after which a scan of new revisions begins no further one. It is less than that of the
/// sweep, which must be able to overtake.
const SCAN_BYTES: usize = STEP_BYTES / 4;
/// The shard does other work after it has served this many watchers or queued this many entries.
pub(super) const STEP_DELIVERIES: usize = 2048;

/// The watchers of one group on one stream that get some of a scan's matches.
struct Recipients {
    watch_ids: Rc<[i64]>,
    /// From this revision on, all of them get the matches.
    latest_start: Revision,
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
        self.advance(view).inspect_err(|_| self.stop_after_damage())
    }

    pub(super) fn stop_after_damage(&mut self) {
        self.has_met_damage = true;
        self.has_queued_all_events = false;
        self.wake_all();
    }

    /// True once all events of `view` are queued. Only then are waiting progress requests answered.
    fn advance(&mut self, view: &View) -> Checked<bool> {
        self.end_forbidden_watchers(view);
        self.end_watchers_in_passed_gap(view);
        // Read more only after the events of the last scan are queued for all their watchers, which
        // keeps them in order.
        if self.scan.is_none() {
            self.scan_new_revisions(view)?;
        }
        self.has_queued_all_events = self.queue_matches()? && self.next_revision > view.revision();
        if self.has_queued_all_events {
            for stream in std::mem::take(&mut self.progress_requests) {
                self.request_progress(stream);
            }
        }
        Ok(self.has_queued_all_events)
    }

    fn scan_new_revisions(&mut self, view: &View) -> Checked<()> {
        if self.watcher_count == 0 {
            self.next_revision = view.revision().next();
        }
        // A compaction waits for the hub, so unread events are missing only after the member has
        // installed a snapshot, or a standby a new copy.
        let kept = Horizon::of(view).kept;
        if self.next_revision < kept {
            self.skip_to(kept);
        }
        if self.next_revision > view.revision() {
            return Ok(());
        }
        let limits = ScanLimits {
            work_bytes: SCAN_BYTES,
            event_bytes: self.shared_sizes().scan_event_bytes,
            response_bytes: self.whole_response_bytes_max(),
        };
        let revisions = self.next_revision..view.revision().next();
        let scan = Scan::begin(&mut self.groups, view, revisions, limits, &self.account)?;
        self.next_revision = scan.revisions.end;
        self.scan = Some(scan);
        Ok(())
    }

    /// Queues the scan's matches on some more streams. True once all streams have them.
    fn queue_matches(&mut self) -> Checked<bool> {
        let Some(mut scan) = self.scan.take() else { return Ok(true) };
        if scan.finish_reading(&mut self.groups)? {
            let mut audiences = Vec::new();
            let mut deliveries = 0;
            while deliveries < STEP_DELIVERIES {
                let Some(stream) = scan.next_stream(&self.groups, &mut audiences) else {
                    return Ok(true);
                };
                deliveries += self.queue_on_stream(stream, &scan, &mut audiences);
            }
        }
        self.scan = Some(scan);
        Ok(false)
    }

    /// Takes the `audiences` of one stream, and queues their matches. Returns the number of watchers
    /// and matches.
    fn queue_on_stream(
        &mut self,
        stream_id: usize,
        scan: &Scan,
        audiences: &mut Vec<Audience>,
    ) -> usize {
        let mut matches: Vec<(&Match, usize)> = Vec::new();
        let mut recipients = Vec::with_capacity(audiences.len());
        let mut watcher_count = 0;
        for mut audience in audiences.drain(..) {
            watcher_count += audience.watch_ids.len();
            matches.extend(scan.matches_of(&audience).map(|found| (found, recipients.len())));
            let last_revision = matches[matches.len() - 1].0.span.revision();
            let watchers = &mut self.streams[stream_id].watchers;
            let mut latest_start = Revision(0);
            audience.watch_ids.retain(|id| {
                let watcher = watchers.get_mut(id).expect("invariant: a recipient is a watcher");
                let has_events = watcher.next_revision <= last_revision;
                if has_events {
                    latest_start = latest_start.max(watcher.next_revision);
                    watcher.record_events();
                }
                has_events
            });
            recipients
                .push(Some(Recipients { watch_ids: audience.watch_ids.into(), latest_start }));
        }
        if recipients.len() > 1 {
            matches.sort_by_key(|(found, _)| found.span.revision());
        }
        let sizes = self.sizes(stream_id);
        for &(found, position) in &matches {
            let revision = found.span.revision();
            let stream = &mut self.streams[stream_id];
            if !stream.outbox.has_room_for_entries(sizes) {
                let behind = recipients[position].take();
                for &id in behind.iter().flat_map(|behind| &*behind.watch_ids) {
                    self.skip_watcher_to(WatcherId { stream: stream_id, id }, revision);
                }
                continue;
            }
            let Some(Recipients { watch_ids, latest_start }) = &recipients[position] else {
                continue;
            };
            let watch_ids = if *latest_start <= revision {
                Rc::clone(watch_ids)
            } else {
                let has_begun = |id: &i64| stream.watchers[id].next_revision <= revision;
                watch_ids.iter().copied().filter(has_begun).collect()
            };
            let content = match found.events() {
                Some(events) if stream.outbox.has_room_for_events(sizes) => {
                    Content::Encoded(Rc::clone(events))
                }
                _ => Content::Stored(found.span),
            };
            stream.outbox.push_events(watch_ids, content);
        }
        watcher_count + matches.len()
    }

    /// Skips events that this member does not have, since it has installed a snapshot. The synced
    /// watchers that need them fall behind, and get the error that their revision was compacted.
    fn skip_to(&mut self, resume_revision: Revision) {
        let missed_revision = std::mem::replace(&mut self.next_revision, resume_revision);
        let first = WatcherId::first_of(0);
        let synced: Vec<WatcherId> =
            self.groups.iter().flat_map(|group| group.recipients.iter_from(first)).collect();
        for watcher_id in synced {
            self.skip_watcher_to(watcher_id, missed_revision);
        }
    }
}
