//! The watchers of one shard.
//!
//! Watchers with the same range and options form a group. As in etcd, a watcher is *synced* if it
//! gets its events from the scans of new revisions (`deliver`). Its responses wait in its stream's
//! `outbox`. Once that is full, each watcher that gets another event falls behind: it remembers its
//! next revision, and catches up when the client reads again (`catch_up`). So a slow client costs
//! no more memory than its outbox.
//!
//! The hub does no I/O and reads no clock. It encodes no more at once than [`WatchSizes`] allows:
//! `large` sends a larger revision in parts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use slab::Slab;
use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_memory::{Account, Grant, Kind};
use urd_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use urd_rpc::encoded::Frames;
use urd_rpc::status::Status;
use urd_store::View;

use super::deliver::STEP_DELIVERIES;
use super::ending::AuthStamp;
use super::events::Outgoing;
use super::groups::{WatcherGroups, WatcherId};
use super::interest::{Interest, InterestCounts};
use super::large::LargeRevision;
use super::lost::GapState;
use super::outbox::{NO_WATCH_ID, Next};
use super::range::{EventOptions, Selection, WatchedRange};
use super::scan::Scan;
use super::sizes::WatchSizes;
pub use super::stream::WatchOwner;
use super::stream::{HubStream, ProgressNotification, Watcher, WatcherState};
use super::sweep::Sweep;

/// Watchers that one step of `send_periodic_progress` checks for progress notifications. The shard
/// does other work between steps.
const INTERVAL_WATCHERS: usize = 4096;

/// About the memory of a watcher without its group, and of a reserved id.
const WATCHER_BYTES: usize = 160;
const RESERVED_ID_BYTES: usize = 24;
const OUT_OF_MEMORY: &str = "etcdserver: too many watchers for the memory limit of this member; cancel some, watch prefixes instead of single keys, or raise the limit";

/// The next responses to send on a stream.
#[derive(Debug)]
pub enum WatchOutput {
    Short(Frames),
    Long(Outgoing),
    /// The events of a large revision, which are read while they are sent.
    LargeRevision(Box<LargeRevision>),
}

/// The metrics of one shard's watch streams and watchers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    pub streams: usize,
    pub watchers: usize,
    /// Number of lagging watchers, which catch up from the history.
    pub behind: usize,
    /// Events that are queued and not yet sent to clients.
    pub events_pending: usize,
    pub events_sent: u64,
}

#[derive(Debug)]
pub struct WatchHub {
    /// The next revision whose events are to be read for the synced watchers.
    pub(super) next_revision: Revision,
    pub(super) streams: Slab<HubStream>,
    pub(super) groups: WatcherGroups,
    interest: InterestCounts,
    pub(super) watcher_count: usize,
    /// The ids that all streams together keep reserved.
    pub(super) reserved_id_count: usize,
    /// New revisions whose events are not queued for all synced watchers yet.
    pub(super) scan: Option<Scan>,
    pub(super) sweep: Sweep,
    pub(super) gap_state: GapState,
    /// Whether all events up to the newest revision that the hub has seen are queued for the synced
    /// watchers.
    pub(super) has_queued_all_events: bool,
    /// Whether the reading of new events has met damage.
    pub(super) has_met_damage: bool,
    /// Streams with a progress request, which is answered once all current events are queued.
    pub(super) progress_requests: BTreeSet<usize>,
    /// Size from which a watch response is split into fragments, if its watcher has set `fragment`.
    pub(super) fragment_bytes: usize,
    /// Lowers the limits of each outbox, in tests and the simulator.
    outbox_bytes_max: usize,
    /// Pays for what streams share.
    pub(super) account: Account,
    /// For the sweep and the reserved ids.
    shared_state: Grant,
    /// The header template for all watch responses. Each response sets the revision itself.
    pub(super) header: ResponseHeader,
    events_sent: u64,
    /// The state of authentication at the last check of the watchers' permissions. A change
    /// triggers another check.
    pub(super) auth_at_last_permission_check: AuthStamp,
}

impl WatchHub {
    pub fn new(fragment_bytes: usize) -> Self {
        let account = Account::default();
        Self {
            // A placeholder: creating the first watcher sets it from the store's revision.
            next_revision: Revision(0),
            streams: Slab::new(),
            groups: WatcherGroups::default(),
            interest: InterestCounts::default(),
            watcher_count: 0,
            reserved_id_count: 0,
            scan: None,
            sweep: Sweep::default(),
            gap_state: GapState::default(),
            has_queued_all_events: true,
            has_met_damage: false,
            progress_requests: BTreeSet::new(),
            fragment_bytes,
            outbox_bytes_max: usize::MAX,
            shared_state: account.grant(Kind::Lasting),
            account,
            header: ResponseHeader::default(),
            events_sent: 0,
            auth_at_last_permission_check: AuthStamp::default(),
        }
    }

    pub fn bound_outboxes(&mut self, bytes_max: usize) {
        self.outbox_bytes_max = bytes_max;
    }

    /// Sets the shard's account. Call it before the first stream opens.
    pub fn count_in(&mut self, account: Account) {
        assert!(self.streams.is_empty(), "invariant: everything is granted by one pool");
        self.shared_state = account.grant(Kind::Lasting);
        self.account = account;
    }

    /// Keeps `interest` up to date. Call it before the first stream opens.
    pub fn share_interest_in(&mut self, interest: Arc<Interest>) {
        assert!(self.streams.is_empty(), "invariant: the interest includes all watchers");
        self.interest.shared = interest;
    }

    /// The limits for encoding events that streams share.
    pub(super) fn shared_sizes(&self) -> WatchSizes {
        WatchSizes::within(self.account.spare()).with_outboxes_up_to(self.outbox_bytes_max)
    }

    /// The limits for what one stream queues.
    pub(super) fn sizes(&self, stream: usize) -> WatchSizes {
        let spare_bytes = self.streams[stream].account().spare();
        WatchSizes::within(spare_bytes).with_outboxes_up_to(self.outbox_bytes_max)
    }

    /// Most bytes of events in a response that is encoded at once. Only `large` makes fragments.
    pub(super) fn whole_response_bytes_max(&self) -> usize {
        self.fragment_bytes.saturating_sub(1)
    }

    pub(super) fn cover_shared_state(&mut self) {
        self.shared_state.cover(self.sweep.bytes() + self.reserved_id_count * RESERVED_ID_BYTES);
    }

    pub fn is_empty(&self) -> bool {
        self.watcher_count == 0
    }

    pub fn watched(&self) -> WatchCounts {
        let streams = self.streams.iter().map(|(_, stream)| stream);
        WatchCounts {
            streams: self.streams.len(),
            watchers: self.watcher_count,
            behind: self.sweep.watcher_count()
                + streams.clone().map(|stream| stream.lagging_ids.len()).sum::<usize>(),
            events_pending: streams.map(|stream| stream.outbox.unsent_events()).sum(),
            events_sent: self.events_sent,
        }
    }

    /// Adds a watch stream, and returns the number that the hub's other methods take as `stream`.
    pub fn open_for(&mut self, account: &Account) -> usize {
        self.streams.insert(HubStream::new(account))
    }

    /// Like [`Self::open_for`], on the shard's account.
    pub fn open(&mut self) -> usize {
        self.streams.insert(HubStream::new(&self.account))
    }

    /// Removes some watchers of a stream that has ended, and the stream with the last of them.
    /// Returns false if it has to be called again.
    #[must_use]
    pub fn close(&mut self, stream: usize) -> bool {
        for _ in 0..STEP_DELIVERIES {
            let Some(&id) = self.streams[stream].watchers.keys().next() else { break };
            self.forget(WatcherId { stream, id });
        }
        if !self.streams[stream].watchers.is_empty() {
            self.cover_shared_state();
            return false;
        }
        self.progress_requests.remove(&stream);
        let closed = self.streams.remove(stream);
        self.reserved_id_count -= closed.reserved_ids.len();
        self.cover_shared_state();
        assert!(closed.lagging_ids.is_empty(), "invariant: only a stream's own watchers lag in it");
        assert!(
            !self.streams.is_empty() || self.watcher_count == 0,
            "invariant: each counted watcher has a stream"
        );
        true
    }

    /// Sets the waker that is called when a watch stream has responses to send, or lagging watchers
    /// that need to catch up.
    pub fn register(&mut self, stream: usize, waker: &Waker) {
        self.streams[stream].outbox.waker.register(waker);
    }

    /// Wakes the task of each watch stream, so that it notices a shutdown, or damage that the hub
    /// has met.
    pub fn wake_all(&mut self) {
        for (_, stream) in &mut self.streams {
            stream.outbox.waker.wake();
        }
    }

    /// The next responses for a client that can take `capacity` bytes. `None` if there are none, or
    /// if [`WatchHub::read_history`] has to load them first.
    pub fn pop(&mut self, stream: usize, view: &View, capacity: usize) -> Option<WatchOutput> {
        self.end_forbidden_watchers(view);
        self.drop_unsendable_events(stream, view);
        let hub_stream = &mut self.streams[stream];
        let (next, event_count) = hub_stream.outbox.take(self.header, capacity)?;
        self.events_sent += event_count as u64;
        Some(match next {
            Next::Short(messages) => {
                hub_stream.sent_bytes += messages.total_bytes();
                WatchOutput::Short(messages)
            }
            Next::Long(message) => {
                hub_stream.sent_bytes += message.payload_len();
                WatchOutput::Long(message)
            }
            // Its parts are counted as they are sent.
            Next::Large { watch_id, span } => {
                let Watcher { group, accepts_fragments, .. } = hub_stream.watchers[&watch_id];
                let selection = self.groups.selection(group).clone();
                let head = WatchResponse { watch_id, ..self.empty_response(span.revision()) };
                let fragment_bytes =
                    if accepts_fragments { self.fragment_bytes } else { usize::MAX };
                let large = LargeRevision::new(view, span, selection, head, fragment_bytes);
                WatchOutput::LargeRevision(Box::new(large))
            }
        })
    }

    pub fn has_output(&self, stream: usize) -> bool {
        self.streams[stream].outbox.has_output()
    }

    pub(super) fn has_long_output(&self, stream: usize) -> bool {
        self.streams[stream].outbox.has_long_output()
    }

    /// Whether so many responses are queued that the stream must not take requests.
    pub fn is_full(&self, stream: usize) -> bool {
        !self.streams[stream].outbox.has_room_for_entries(self.sizes(stream))
    }

    /// The status with which the stream has to end once it has no output, if any.
    pub fn end_status(&self, stream: usize) -> Option<&Status> {
        self.streams[stream].end.as_ref()
    }

    /// Adds to the metric of sent events, for a revision so large that it is sent in parts.
    pub(super) fn count_sent(&mut self, events: usize) {
        self.events_sent += events as u64;
    }

    /// Creates a watcher, and queues the `created` response. That is a cancellation if `user` is an
    /// error or the request invalid.
    pub fn create(
        &mut self,
        stream: usize,
        request: &WatchCreateRequest,
        view: &View,
        user: Result<Option<WatchOwner>, Rejected>,
    ) {
        // A hub without watchers does not follow the store. It skips to the present, and drops the
        // events that it has read for former watchers.
        if self.watcher_count == 0 {
            self.next_revision = view.revision().next();
            self.scan = None;
        }
        let range = WatchedRange::new(&request.key, &request.range_end);
        let selection = Selection { range, options: EventOptions::new(request) };
        let HubStream { watchers, reserved_ids, next_free_id, grant, .. } =
            &mut self.streams[stream];
        let is_taken = |id| watchers.contains_key(&id) || reserved_ids.contains(&id);
        let forbidden = user.as_ref().err().copied();
        let group_bytes = WatcherGroups::group_bytes(&selection);
        let admit = |id| {
            if grant.try_resize(grant.bytes() + WATCHER_BYTES + group_bytes) {
                return Ok(id);
            }
            grant.account().pool().count_refusal();
            Err(OUT_OF_MEMORY)
        };
        let checked = check_create(request, &selection.range, forbidden, next_free_id, is_taken);
        let id = match checked.and_then(admit) {
            Ok(id) => id,
            Err(reason) => {
                let refused = WatchResponse {
                    watch_id: NO_WATCH_ID,
                    created: true,
                    canceled: true,
                    cancel_reason: reason.to_owned(),
                    ..self.empty_response(view.revision())
                };
                return self.streams[stream].outbox.push(&refused);
            }
        };
        if self.streams[stream].outbox.abandoned_ids().contains(&id) {
            self.drop_abandoned_events(stream);
        }
        let next_revision = match request.start_revision {
            0 => view.revision().next(),
            start => Revision(start),
        };
        let created = WatchResponse {
            watch_id: id,
            created: true,
            urd_gaps: view.gaps().encode_if_any().into(),
            ..self.empty_response(view.revision())
        };
        self.interest.add(&selection.range);
        let group_id = self.groups.add_watcher(selection);
        let hub_stream = &mut self.streams[stream];
        let watcher = Watcher {
            next_revision,
            owner: hub_stream.shared_owner(user.unwrap_or_default()),
            group: group_id,
            // `classify_watcher` below sets the real state.
            state: WatcherState::Lagging,
            // `Busy` means no notification at the end of the interval that is running.
            progress_notification: if request.progress_notify {
                ProgressNotification::Busy
            } else {
                ProgressNotification::Unwanted
            },
            accepts_fragments: request.fragment,
            starts_in_future: request.start_revision > view.revision().0,
        };
        let replaced = hub_stream.watchers.insert(id, watcher);
        assert!(replaced.is_none(), "invariant: a watch id is unique in its stream");
        hub_stream.outbox.push(&created);
        hub_stream.end = None;
        self.watcher_count += 1;
        self.classify_watcher(WatcherId { stream, id });
        if request.start_revision > 0 {
            self.end_if_lost(WatcherId { stream, id }, view);
        }
    }

    /// Answers a progress request, if the stream has watchers and none of them lags or starts at a
    /// future revision. If some events are not queued yet, the response is sent after them.
    pub fn request_progress(&mut self, stream: usize) {
        if !self.has_queued_all_events {
            self.progress_requests.insert(stream);
            return;
        }
        assert!(self.scan.is_none(), "invariant: progress is reported after its events are queued");
        let sent_revision = Revision(self.next_revision.0 - 1);
        let mut watchers = self.streams[stream].watchers.values().peekable();
        if watchers.peek().is_some()
            && watchers.all(|watcher| watcher.may_report_progress(sent_revision))
        {
            let response =
                WatchResponse { watch_id: NO_WATCH_ID, ..self.empty_response(sent_revision) };
            self.streams[stream].outbox.push_progress(&response);
        }
    }

    /// Sends periodic progress notifications to the watchers that asked for them and got no events
    /// in the interval. Begins at `first_stream`. Returns the number at which to resume after other
    /// work, or `None` after the last stream.
    pub fn send_periodic_progress(&mut self, first_stream: usize) -> Option<usize> {
        let (last_stream, _) = self.streams.iter().next_back()?;
        // While new events are still being queued for some watchers, report progress only up to the
        // revision before them.
        let next_revision =
            self.scan.as_ref().map_or(self.next_revision, |scan| scan.revisions.start);
        let sizes = self.shared_sizes();
        let mut checked_count = 0;
        for stream_id in first_stream..=last_stream {
            if checked_count >= INTERVAL_WATCHERS {
                return Some(stream_id);
            }
            let Some(stream) = self.streams.get_mut(stream_id) else { continue };
            checked_count += 1 + stream.watchers.len();
            // A stream with a full outbox gets its progress notifications in a later interval.
            if !stream.outbox.has_room_for_entries(sizes) {
                continue;
            }
            for (&watch_id, watcher) in &mut stream.watchers {
                let sent_revision = Revision(next_revision.max(watcher.next_revision).0 - 1);
                if watcher.progress_notification == ProgressNotification::Unwanted
                    || !watcher.may_report_progress(sent_revision)
                {
                    continue;
                }
                // Each interval resets a watcher to `Quiet`. If it still is, it has had no events
                // since.
                if watcher.progress_notification == ProgressNotification::Quiet {
                    let header = Some(ResponseHeader { revision: sent_revision.0, ..self.header });
                    stream.outbox.push_progress(&WatchResponse {
                        header,
                        watch_id,
                        ..Default::default()
                    });
                }
                watcher.progress_notification = ProgressNotification::Quiet;
            }
        }
        None
    }

    pub(super) fn empty_response(&self, revision: Revision) -> WatchResponse {
        let header = ResponseHeader { revision: revision.0, ..self.header };
        WatchResponse { header: Some(header), ..WatchResponse::default() }
    }

    /// Registers a watcher as lagging or synced. It must not be registered in any state yet.
    fn classify_watcher(&mut self, watcher_id: WatcherId) {
        let stream = &mut self.streams[watcher_id.stream];
        let watcher = stream.watcher_mut(watcher_id.id);
        if watcher.next_revision < self.next_revision {
            watcher.state = WatcherState::Lagging;
            stream.lagging_ids.insert(watcher_id.id);
            stream.outbox.waker.wake();
        } else {
            watcher.state = WatcherState::Synced;
            self.groups.recipients(watcher.group).insert(watcher_id);
        }
    }

    fn unclassify_watcher(&mut self, watcher_id: WatcherId) {
        let stream = &mut self.streams[watcher_id.stream];
        let watcher = &stream.watchers[&watcher_id.id];
        match watcher.state {
            WatcherState::Synced => self.groups.recipients(watcher.group).remove(watcher_id),
            WatcherState::Lagging => drop(stream.lagging_ids.remove(&watcher_id.id)),
            WatcherState::Swept => self.sweep.remove(watcher_id, watcher.next_revision),
        }
    }

    /// Records that all of a watcher's events before `revision` are queued, and registers it anew as
    /// lagging or synced.
    pub(super) fn skip_watcher_to(&mut self, watcher_id: WatcherId, revision: Revision) {
        self.unclassify_watcher(watcher_id);
        let watcher = self.streams[watcher_id.stream].watcher_mut(watcher_id.id);
        if revision >= watcher.next_revision {
            watcher.next_revision = revision;
            // The hub has reached the watcher's start, so it may get progress notifications.
            watcher.starts_in_future = false;
        }
        self.classify_watcher(watcher_id);
    }

    /// Removes a watcher. Its stored events must be dropped or abandoned, unless the stream has ended.
    pub(super) fn forget(&mut self, watcher_id: WatcherId) {
        self.unclassify_watcher(watcher_id);
        if let Some(watcher) = self.streams[watcher_id.stream].watchers.remove(&watcher_id.id) {
            let selection = self.groups.selection(watcher.group);
            self.interest.remove(&selection.range);
            let group_bytes = WatcherGroups::group_bytes(selection);
            let grant = &mut self.streams[watcher_id.stream].grant;
            grant.shrink_to(grant.bytes() - WATCHER_BYTES - group_bytes);
            self.groups.remove_watcher(watcher.group);
            self.watcher_count -= 1;
        }
        assert!(
            self.watcher_count > 0 || (self.groups.is_empty() && self.sweep.watcher_count() == 0),
            "invariant: nothing is left of removed watchers"
        );
    }
}

/// Validates a create request in etcd's order, and returns the new watcher's id. The error is the
/// `cancel_reason`. `forbidden` is the reason why the user may not watch `range`. Unless the
/// request names an id, the first free one from `next_free_id` is used.
pub fn check_create(
    request: &WatchCreateRequest,
    range: &WatchedRange,
    forbidden: Option<Rejected>,
    next_free_id: &mut i64,
    is_taken: impl Fn(i64) -> bool,
) -> Result<i64, &'static str> {
    if request.start_revision < 0 {
        return Err("etcdserver: mvcc: required revision has been compacted");
    }
    if let Some(rejected) = forbidden {
        return Err(why_forbidden(rejected));
    }
    if range.is_empty() {
        return Err("mvcc: watcher range is empty");
    }
    if request.watch_id != 0 {
        if is_taken(request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        return Ok(request.watch_id);
    }
    while is_taken(*next_free_id) {
        *next_free_id += 1;
    }
    *next_free_id += 1;
    Ok(*next_free_id - 1)
}

/// The reason why a user may not watch. As in etcd, its text has the gRPC code.
pub(super) fn why_forbidden(rejected: Rejected) -> &'static str {
    match rejected {
        Rejected::InvalidAuthToken => {
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
        }
        Rejected::AuthOldRevision => {
            "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
        }
        Rejected::UserNameEmpty => {
            "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"
        }
        _ => "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
    }
}

/// The range of a watch, as the key and the range end of a `RangeRequest`.
pub fn watched_keys(request: &WatchCreateRequest) -> (Bytes, Bytes) {
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    (key, request.range_end.clone())
}
