//! Reads a stretch of the history once, for any number of watchers.
//!
//! A scan first matches each change with the groups that want it, and then hands out the matches
//! stream by stream. Either can take long, because a revision may have a million changes and a group
//! a million watchers, so both pause for the shard's other work. A watcher that becomes a recipient
//! meanwhile begins after the scan's revisions, and ignores its matches.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::{ControlFlow, Range};
use std::rc::Rc;

use urd_base::ids::Revision;
use urd_memory::Account;
use urd_store::watch::{ChangeSpan, WatchPosition, WatchedChange, walk_changes};
use urd_store::{Checked, View};

use super::events::{EventBuffer, SharedEvents};
use super::groups::{WatcherGroups, WatcherId};
use super::sizes::STEP_BYTES;

/// The work of matching a change with one group, without encoding it.
const MATCH_COST_BYTES: usize = 32;

#[derive(Clone, Copy, Debug)]
pub(super) struct ScanLimits {
    /// The work after which the scan begins no further revision.
    pub(super) work_bytes: usize,
    /// Most bytes of encoded events in all matches together.
    pub(super) event_bytes: usize,
    /// Most bytes of encoded events in one match.
    pub(super) response_bytes: usize,
}

/// The changes of one revision that one group wants.
#[derive(Debug)]
pub(super) struct Match {
    group: u32,
    /// The position of the group's next match.
    next: Option<u32>,
    pub(super) span: ChangeSpan,
    events: MatchEvents,
}

#[derive(Debug)]
enum MatchEvents {
    Encoding(EventBuffer),
    Encoded(Rc<SharedEvents>),
    /// They exceeded the scan's limits.
    NotEncoded,
}

impl Match {
    pub(super) fn events(&self) -> Option<&Rc<SharedEvents>> {
        match &self.events {
            MatchEvents::Encoded(events) => Some(events),
            MatchEvents::Encoding(_) | MatchEvents::NotEncoded => None,
        }
    }
}

/// The recipients of one group on one stream.
#[derive(Debug)]
pub(super) struct Audience {
    first_match: u32,
    pub(super) watch_ids: Vec<i64>,
}

#[derive(Debug)]
pub(super) struct Scan {
    /// The revisions that the scan reads.
    pub(super) revisions: Range<Revision>,
    limits: ScanLimits,
    account: Account,
    /// Set while the scan is paused within its last revision. It keeps the view, because later
    /// views may have that revision compacted.
    paused_at: Option<(WatchPosition, View)>,
    /// In the order of their revisions.
    matches: Vec<Match>,
    /// For each matched group: the next stream that may have recipients, and the group's first
    /// match.
    undelivered: BinaryHeap<Reverse<(usize, u32)>>,
    /// Scratch buffer, reused between keys.
    groups_of_key: Vec<u32>,
}

impl Scan {
    /// Reads the first of `revisions`, and as many of the others as `limits` allow.
    pub(super) fn begin(
        groups: &mut WatcherGroups,
        view: &View,
        revisions: Range<Revision>,
        limits: ScanLimits,
        account: &Account,
    ) -> Checked<Self> {
        assert!(!revisions.is_empty(), "invariant: each scan makes progress");
        let first_change = WatchPosition::first_of(revisions.start);
        let mut scan = Self {
            revisions,
            limits,
            account: account.clone(),
            paused_at: None,
            matches: Vec::new(),
            undelivered: BinaryHeap::new(),
            groups_of_key: Vec::new(),
        };
        scan.read(groups, view, first_change)?;
        Ok(scan)
    }

    /// The next change to read, unless all are read.
    pub(super) fn paused_at(&self) -> Option<WatchPosition> {
        self.paused_at.as_ref().map(|(position, _)| *position)
    }

    /// Continues a paused scan. True once it has read everything, and its matches can be delivered.
    pub(super) fn finish_reading(&mut self, groups: &mut WatcherGroups) -> Checked<bool> {
        if let Some((position, view)) = self.paused_at.take() {
            self.read(groups, &view, position)?;
        }
        Ok(self.paused_at.is_none())
    }

    fn read(
        &mut self,
        groups: &mut WatcherGroups,
        view: &View,
        from: WatchPosition,
    ) -> Checked<()> {
        let mut work_bytes = 0;
        let mut revision = from.revision();
        let stopped_at = walk_changes(view, from, self.revisions.end, |change| {
            let work_bytes_max =
                if change.revision() == revision { STEP_BYTES } else { self.limits.work_bytes };
            if work_bytes >= work_bytes_max {
                return Ok(ControlFlow::Break(()));
            }
            revision = change.revision();
            work_bytes += self.match_change(groups, view, change)?;
            Ok(ControlFlow::Continue(()))
        })?;
        match stopped_at {
            Some(position) if position.revision() == revision => {
                self.revisions.end = revision.next();
                self.paused_at = Some((position, view.clone()));
                return Ok(());
            }
            Some(position) => self.revisions.end = position.revision(),
            None => {}
        }
        for Match { span, events, .. } in &mut self.matches {
            if let MatchEvents::Encoding(buffer) = events {
                let shared = std::mem::take(buffer).share(span.revision(), &self.account);
                *events = MatchEvents::Encoded(shared);
            }
        }
        Ok(())
    }

    /// Adds a change to the match of each group that wants it, and returns the work done.
    fn match_change(
        &mut self,
        groups: &mut WatcherGroups,
        view: &View,
        change: WatchedChange<'_>,
    ) -> Checked<usize> {
        let mut work_bytes = change.cost_bytes();
        groups.find_all(change.key, &mut self.groups_of_key);
        for group_id in self.groups_of_key.drain(..) {
            work_bytes += MATCH_COST_BYTES;
            let Some(group) = groups.get_mut(group_id) else { continue };
            let options = group.selection.options;
            if group.recipients.is_empty() || !options.wants(change.is_delete()) {
                continue;
            }
            let position = u32::try_from(self.matches.len()).expect("invariant: a scan is bounded");
            let last = self.matches.get_mut(group.last_match as usize);
            match last.filter(|last| last.group == group_id) {
                Some(last) if last.span.revision() == change.revision() => {
                    last.span.extend_to(change.position());
                }
                last => {
                    match last {
                        Some(last) => last.next = Some(position),
                        None => self.undelivered.push(Reverse((0, position))),
                    }
                    group.last_match = position;
                    let events = if self.limits.event_bytes > 0 {
                        MatchEvents::Encoding(EventBuffer::default())
                    } else {
                        MatchEvents::NotEncoded
                    };
                    let span = ChangeSpan::at(change.position());
                    self.matches.push(Match { group: group_id, next: None, span, events });
                }
            }
            let events = &mut self.matches[group.last_match as usize].events;
            let MatchEvents::Encoding(buffer) = events else { continue };
            let bytes_max = self.limits.response_bytes.min(buffer.len() + self.limits.event_bytes);
            match buffer.push(view, change, options, bytes_max)? {
                Some(bytes) => {
                    work_bytes += bytes;
                    self.limits.event_bytes -= bytes;
                }
                None => *events = MatchEvents::NotEncoded,
            }
        }
        Ok(work_bytes)
    }

    /// Returns the next stream that has recipients of matches, and appends them to `audiences`.
    pub(super) fn next_stream(
        &mut self,
        groups: &WatcherGroups,
        audiences: &mut Vec<Audience>,
    ) -> Option<usize> {
        assert!(self.paused_at.is_none(), "invariant: a revision is delivered whole");
        let mut served_stream = None;
        while let Some(&Reverse((stream, first_match))) = self.undelivered.peek()
            && served_stream.is_none_or(|served| served == stream)
        {
            self.undelivered.pop();
            let Some(group) = groups.get(self.matches[first_match as usize].group) else {
                continue;
            };
            let mut watch_ids = Vec::new();
            for watcher in group.recipients.iter_from(WatcherId::first_of(stream)) {
                if watcher.stream != stream {
                    self.undelivered.push(Reverse((watcher.stream, first_match)));
                    break;
                }
                watch_ids.push(watcher.id);
            }
            if !watch_ids.is_empty() {
                audiences.push(Audience { first_match, watch_ids });
                served_stream = Some(stream);
            }
        }
        served_stream
    }

    /// The matches for `audience`, in the order of their revisions.
    pub(super) fn matches_of(&self, audience: &Audience) -> impl Iterator<Item = &Match> + use<'_> {
        let at = |position: u32| &self.matches[position as usize];
        std::iter::successors(Some(at(audience.first_match)), move |last| last.next.map(at))
    }
}
