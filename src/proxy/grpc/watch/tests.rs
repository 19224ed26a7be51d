//! The hub with a simulated cluster, which stores all events, and can compact, lag and lose its
//! connection.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, Bytes};
use prost::Message;
use urd_base::ids::Revision;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use urd_proto::mvccpb::{Event, KeyValue};

use super::hub::ProxyWatchHub;
use crate::grpc::users::WatchIdentity;

const UPSTREAM: usize = 0;

#[derive(Default)]
struct Cluster {
    revision: i64,
    compacted: i64,
    /// Revision of each event; its key is always the same.
    events: Vec<i64>,
    /// Next revision of each watch.
    watches: BTreeMap<i64, i64>,
    id_next: i64,
    responses: VecDeque<WatchResponse>,
    created: usize,
    gaps: Bytes,
}

impl Cluster {
    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.revision, ..ResponseHeader::default() })
    }

    fn put(&mut self) {
        self.revision += 1;
        self.events.push(self.revision);
    }

    fn serve(&mut self, hub: &mut ProxyWatchHub) {
        while let Some(request) = hub.next_request(UPSTREAM) {
            match request.request_union.unwrap() {
                RequestUnion::CreateRequest(create) => {
                    self.created += 1;
                    self.id_next += 1;
                    let next = match create.start_revision {
                        0 => self.revision + 1,
                        start => start,
                    };
                    let watch_id = self.id_next;
                    self.watches.insert(watch_id, next);
                    let header = self.header();
                    let created = WatchResponse {
                        header,
                        watch_id,
                        created: true,
                        urd_gaps: self.gaps.clone(),
                        ..Default::default()
                    };
                    self.responses.push_back(created);
                }
                RequestUnion::CancelRequest(cancel) => drop(self.watches.remove(&cancel.watch_id)),
                RequestUnion::ProgressRequest(_) => {
                    let header = self.header();
                    self.responses.push_back(WatchResponse {
                        header,
                        watch_id: -1,
                        ..Default::default()
                    });
                }
            }
        }
        let header = self.header();
        let newest = self.revision;
        let compacted = self.compacted;
        for (&watch_id, next) in &mut self.watches {
            let response = WatchResponse { header, watch_id, ..WatchResponse::default() };
            if *next < compacted {
                let compact_revision = compacted;
                self.responses.push_back(WatchResponse {
                    canceled: true,
                    compact_revision,
                    ..response
                });
                *next = i64::MAX;
                continue;
            }
            let events = self.events.iter().filter(|revision| **revision >= *next);
            let events: Vec<Event> = events.map(|revision| event(*revision)).collect();
            *next = (*next).max(newest + 1);
            if !events.is_empty() {
                self.responses.push_back(WatchResponse { events, ..response });
            }
        }
    }

    fn response(&mut self, hub: &mut ProxyWatchHub) -> bool {
        let Some(response) = self.responses.pop_front() else { return false };
        hub.handle_response(UPSTREAM, response);
        true
    }

    /// Delivers messages until there are none.
    fn settle(&mut self, hub: &mut ProxyWatchHub) {
        self.serve(hub);
        while self.response(hub) {
            self.serve(hub);
        }
    }

    fn lose_connection(&mut self, hub: &mut ProxyWatchHub) {
        self.responses.clear();
        self.watches.clear();
        hub.handle_upstream_loss(UPSTREAM);
    }
}

fn event(mod_revision: i64) -> Event {
    let value = Bytes::from(vec![0; 50_000]);
    let pair = KeyValue { key: "a".into(), value, mod_revision, ..KeyValue::default() };
    Event { kv: Some(pair), ..Event::default() }
}

fn request(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: "a".into(), start_revision, ..WatchCreateRequest::default() }
}

fn next(hub: &mut ProxyWatchHub, stream: usize) -> Option<WatchResponse> {
    let message = hub.pop_response(stream)?;
    let mut payload = message.head.into_payload().chain(message.events);
    let bytes = payload.copy_to_bytes(payload.remaining());
    Some(WatchResponse::decode(bytes).unwrap())
}

fn revisions(response: &WatchResponse) -> Vec<i64> {
    response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}

/// The revisions of all events that are ready for a stream.
fn seen(hub: &mut ProxyWatchHub, stream: usize) -> Vec<i64> {
    std::iter::from_fn(|| next(hub, stream)).flat_map(|response| revisions(&response)).collect()
}

#[test]
fn fragments_of_the_cluster_are_joined_and_divided_as_each_client_wants() {
    let mut hub = ProxyWatchHub::default();
    let mut cluster = Cluster { revision: 7, ..Cluster::default() };
    let mut watch = |fragment| {
        let stream = hub.open_stream(WatchIdentity::Guest, false).stream_key;
        hub.create_watcher(stream, &WatchCreateRequest { fragment, ..request(0) });
        stream
    };
    let whole = watch(false);
    let divided = watch(true);
    cluster.settle(&mut hub);
    let fragment = |cluster: &Cluster, fragment| {
        let watch_id = cluster.id_next;
        let events = vec![event(8); 30];
        WatchResponse { watch_id, fragment, events, ..WatchResponse::default() }
    };
    // The first attempt breaks off.
    hub.handle_response(UPSTREAM, fragment(&cluster, true));
    cluster.lose_connection(&mut hub);
    cluster.settle(&mut hub);
    hub.handle_response(UPSTREAM, fragment(&cluster, true));
    assert_eq!((seen(&mut hub, whole), seen(&mut hub, divided)), (vec![], vec![]));
    hub.handle_response(UPSTREAM, fragment(&cluster, false));
    let mut shape = |stream| {
        let responses = std::iter::from_fn(|| next(&mut hub, stream));
        responses.map(|it| (it.events.len(), it.fragment)).collect::<Vec<_>>()
    };
    assert_eq!((shape(whole), shape(divided)), (vec![(60, false)], vec![(41, true), (19, false)]));
}

#[test]
fn the_cluster_sees_each_start_revision_that_a_recovery_has_lost() {
    let mut hub = ProxyWatchHub::default();
    let gaps =
        Bytes::copy_from_slice([0_u64, 0, 0, 7, 7, 100].map(u64::to_le_bytes).as_flattened());
    let mut cluster = Cluster { revision: 7, gaps, ..Cluster::default() };
    // The first lost watcher joins a feed before the proxy has learned of the gap.
    for starts in [[3, 20], [4, 30]] {
        for start in starts {
            let stream = hub.open_stream(WatchIdentity::Guest, false).stream_key;
            hub.create_watcher(stream, &request(start));
        }
        cluster.settle(&mut hub);
    }
    assert_eq!(cluster.watches.into_values().collect::<Vec<_>>(), [8, 20, 30]);
}

#[test]
fn watchers_of_the_same_keys_share_a_watch() {
    let mut hub = ProxyWatchHub::default();
    let mut cluster = Cluster { revision: 7, ..Cluster::default() };
    let streams: Vec<usize> =
        (0..100).map(|_| hub.open_stream(WatchIdentity::Guest, false).stream_key).collect();
    for stream in &streams {
        hub.create_watcher(*stream, &request(0));
    }
    cluster.settle(&mut hub);
    for stream in &streams {
        let created = next(&mut hub, *stream).unwrap();
        assert!(created.created && created.header.unwrap().revision == 7);
    }
    cluster.put();
    cluster.settle(&mut hub);
    // One watcher begins in the past, and one after the newest revision that the proxy knows.
    let past = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    let now = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    hub.create_watcher(past, &request(8));
    hub.raise_revision(Revision(9));
    hub.create_watcher(now, &request(0));
    cluster.put();
    cluster.put();
    cluster.settle(&mut hub);
    for stream in streams {
        assert_eq!(seen(&mut hub, stream), [8, 9, 10]);
    }
    assert_eq!((seen(&mut hub, past), seen(&mut hub, now)), (vec![8, 9, 10], vec![10]));
    assert_eq!((cluster.created, hub.counts().watchers, hub.counts().feeds), (1, 102, 1));
}

#[test]
fn an_older_start_gets_its_own_watch_until_it_has_caught_up() {
    let mut hub = ProxyWatchHub::default();
    let mut cluster = Cluster::default();
    (0..5).for_each(|_| cluster.put());
    let now = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    let past = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    hub.create_watcher(now, &request(0));
    cluster.settle(&mut hub);
    hub.create_watcher(past, &request(3));
    assert_eq!(hub.counts().feeds, 2);
    cluster.settle(&mut hub);
    cluster.put();
    cluster.settle(&mut hub);
    assert_eq!((seen(&mut hub, now), seen(&mut hub, past)), (vec![6], vec![3, 4, 5, 6]));
    cluster.put();
    cluster.settle(&mut hub);
    assert_eq!((seen(&mut hub, now), seen(&mut hub, past)), (vec![7], vec![7]));
    assert_eq!((hub.counts().feeds, cluster.watches.len()), (1, 1));
}

#[test]
fn a_compacted_start_ends_only_the_watchers_that_need_it() {
    let mut hub = ProxyWatchHub::default();
    let mut cluster = Cluster::default();
    (0..9).for_each(|_| cluster.put());
    cluster.compacted = 5;
    let stream = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    hub.create_watcher(stream, &request(2));
    cluster.serve(&mut hub);
    cluster.response(&mut hub);
    hub.create_watcher(stream, &request(7));
    cluster.settle(&mut hub);
    let responses: Vec<WatchResponse> = std::iter::from_fn(|| next(&mut hub, stream)).collect();
    let ended = responses.iter().find(|response| response.canceled).unwrap();
    assert_eq!((ended.watch_id, ended.compact_revision), (0, 5));
    let events = responses.iter().find(|response| !response.events.is_empty()).unwrap();
    assert_eq!((events.watch_id, revisions(events)), (1, vec![7, 8, 9]));
}

#[test]
fn a_compacted_start_does_not_end_other_watchers() {
    let mut hub = ProxyWatchHub::default();
    let mut cluster = Cluster { revision: 10, ..Cluster::default() };
    let live = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    let old = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    hub.create_watcher(live, &request(0));
    cluster.settle(&mut hub);
    // Other keys were written since.
    cluster.revision = 100;
    cluster.serve(&mut hub);
    cluster.compacted = 90;
    hub.create_watcher(old, &request(5));
    cluster.settle(&mut hub);
    cluster.put();
    cluster.settle(&mut hub);
    assert_eq!(seen(&mut hub, live), [101]);
}

#[test]
fn a_stream_waits_until_its_watcher_is_confirmed_or_refused() {
    let mut hub = ProxyWatchHub::default();
    let mut cluster = Cluster { revision: 3, ..Cluster::default() };
    let stream = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    hub.create_watcher(stream, &request(0));
    cluster.lose_connection(&mut hub);
    assert!(hub.is_creating(stream));
    cluster.settle(&mut hub);
    assert!(!hub.is_creating(stream) && next(&mut hub, stream).unwrap().created);

    hub.create_watcher(stream, &request(1));
    assert!(hub.is_creating(stream));
    let refusal = WatchResponse { created: true, canceled: true, ..WatchResponse::default() };
    hub.handle_response(UPSTREAM, refusal);
    let refused = next(&mut hub, stream).unwrap();
    assert!(!hub.is_creating(stream) && refused.created && refused.canceled);
}

/// A stream whose watcher began at revision 3, and was told that it has all events up to 22.
fn stream_with_progress(hub: &mut ProxyWatchHub, cluster: &mut Cluster) -> usize {
    let stream = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    cluster.revision = 2;
    hub.create_watcher(stream, &request(0));
    cluster.settle(hub);
    assert!(next(hub, stream).unwrap().created);
    cluster.revision = 22;
    hub.request_progress(stream);
    cluster.settle(hub);
    assert_eq!(next(hub, stream).unwrap().header.unwrap().revision, 22);
    stream
}

#[test]
fn a_watcher_survives_the_compaction_of_its_reported_progress() {
    for (compacted, survives) in [(20, true), (23, true), (24, false)] {
        let (mut hub, mut cluster) = (ProxyWatchHub::default(), Cluster::default());
        let stream = stream_with_progress(&mut hub, &mut cluster);
        cluster.lose_connection(&mut hub);
        (0..2).for_each(|_| cluster.put());
        cluster.compacted = compacted;
        cluster.settle(&mut hub);
        let response = next(&mut hub, stream).unwrap();
        let expected = if survives { vec![23, 24] } else { vec![] };
        assert_eq!((response.canceled, revisions(&response)), (!survives, expected), "{compacted}");
    }
}

#[test]
fn progress_that_an_old_etcd_reports_too_early_loses_no_event() {
    let (mut hub, mut cluster) = (ProxyWatchHub::default(), Cluster::default());
    let stream = stream_with_progress(&mut hub, &mut cluster);
    cluster.events.push(15);
    cluster.lose_connection(&mut hub);
    cluster.settle(&mut hub);
    assert_eq!(seen(&mut hub, stream), [15]);
}

#[test]
fn progress_does_not_go_back_at_a_lagging_member() {
    let (mut hub, mut cluster) = (ProxyWatchHub::default(), Cluster::default());
    let stream = stream_with_progress(&mut hub, &mut cluster);
    cluster.lose_connection(&mut hub);
    cluster.revision = 10;
    hub.request_progress(stream);
    cluster.settle(&mut hub);
    assert_eq!(next(&mut hub, stream), None);
}

#[test]
fn a_start_in_the_future_does_not_delay_others() {
    let mut hub = ProxyWatchHub::default();
    let mut cluster = Cluster { revision: 3, ..Cluster::default() };
    let future = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    let now = hub.open_stream(WatchIdentity::Guest, false).stream_key;
    hub.create_watcher(future, &request(6));
    cluster.settle(&mut hub);
    hub.create_watcher(now, &request(0));
    for _ in 0..4 {
        cluster.settle(&mut hub);
        cluster.put();
    }
    cluster.settle(&mut hub);
    assert_eq!((seen(&mut hub, now), seen(&mut hub, future)), (vec![4, 5, 6, 7], vec![6, 7]));
}

/// Each watcher gets all events from its start on, once and in order, whatever happens between the
/// cluster and the proxy.
#[test]
fn no_event_is_lost_or_repeated() {
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut hub = ProxyWatchHub::default();
        let mut cluster = Cluster { revision: 3, ..Default::default() };
        // Start and next expected revision of each watcher. 0: known when the watcher is created.
        let mut watchers: BTreeMap<usize, i64> = BTreeMap::new();
        let keeper = hub.open_stream(WatchIdentity::Guest, false).stream_key;
        let check =
            |watchers: &mut BTreeMap<usize, i64>, stream: usize, response: &WatchResponse| {
                let expected = watchers.get_mut(&stream).unwrap();
                if response.created && *expected == 0 {
                    *expected = response.header.unwrap().revision + 1;
                }
                for revision in revisions(response) {
                    assert_eq!(revision, *expected, "seed {seed}");
                    *expected += 1;
                }
            };
        for _ in 0..400 {
            match random.u8(..100) {
                0..30 => cluster.put(),
                30..40 if watchers.len() < 8 => {
                    let stream = hub.open_stream(WatchIdentity::Guest, false).stream_key;
                    let start =
                        if random.bool() { 0 } else { random.i64(4..=cluster.revision.max(4)) };
                    hub.create_watcher(stream, &request(start));
                    watchers.insert(stream, start);
                }
                40..43 => {
                    if let Some(stream) = watchers.keys().copied().next() {
                        hub.close_stream(stream);
                        watchers.remove(&stream);
                    }
                }
                43..45 => cluster.lose_connection(&mut hub),
                45..60 => cluster.serve(&mut hub),
                60..75 => drop(cluster.response(&mut hub)),
                _ if !watchers.is_empty() => {
                    let stream = *watchers.keys().nth(random.usize(..watchers.len())).unwrap();
                    if let Some(response) = next(&mut hub, stream) {
                        check(&mut watchers, stream, &response);
                    }
                }
                _ => {}
            }
        }
        for _ in 0..500 {
            cluster.settle(&mut hub);
            for stream in watchers.keys().copied().collect::<Vec<_>>() {
                while let Some(response) = next(&mut hub, stream) {
                    check(&mut watchers, stream, &response);
                }
            }
        }
        for (stream, expected) in &watchers {
            assert_eq!(*expected, cluster.revision + 1, "seed {seed}, stream {stream}");
        }
        watchers.keys().for_each(|stream| hub.close_stream(*stream));
        hub.close_stream(keeper);
        assert_eq!((hub.counts().watchers, hub.counts().feeds, hub.buffered_bytes), (0, 0, 0));
    }
}
