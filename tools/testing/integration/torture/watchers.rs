//! Watchers on separate connections. Each continues at another member when its connection breaks or
//! is silent.
//!
//! The first one watches all keys from the first revision on. The checkers compare everything else
//! with its events.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use futures_lite::FutureExt;
use prost::Message;
use urd_checkers::history::revision_of;
use urd_checkers::watching::WatchRecord;
use urd_proto::etcdserverpb::watch_create_request::FilterType;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use urd_runtime::{self as runtime, Timer};
use urd_tools::grpc::channel::CallStream;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::unary::framed;

use crate::connection::{ClientConnection, Task, WATCH};
use crate::record::Record;
use crate::{bulk, large_values};

/// Prefix of the keys that clients write and watch.
pub(crate) const PREFIX: &str = "k/";
pub(crate) const PREFIX_END: &str = "k0";

const PROGRESS_INTERVAL: Duration = Duration::from_millis(400);
/// A stream without any message for this time is replaced.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A stream is replaced after this time.
const STREAM_SECONDS: std::ops::Range<u64> = 4..25;

pub(crate) fn start(endpoints: &[Endpoint], record: &Arc<Record>, mut rng: Rng) -> Vec<Task> {
    let everything = WatchRecord {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: 1,
        prev_kv: true,
        ..WatchRecord::default()
    };
    let all_keys =
        WatchRecord { key: PREFIX.into(), range_end: PREFIX_END.into(), ..WatchRecord::default() };
    let plans = [
        everything,
        WatchRecord { prev_kv: true, progress_notify: true, ..all_keys.clone() },
        WatchRecord { fragment: true, ..all_keys.clone() },
        WatchRecord { filters: vec![FilterType::Noput], prev_kv: true, ..all_keys.clone() },
        WatchRecord { filters: vec![FilterType::Nodelete], ..all_keys },
        WatchRecord { key: "k/07".into(), prev_kv: true, ..WatchRecord::default() },
        WatchRecord { key: "lease/".into(), range_end: "lease0".into(), ..WatchRecord::default() },
        WatchRecord {
            key: bulk::PREFIX.into(),
            range_end: bulk::PREFIX_END.into(),
            prev_kv: true,
            fragment: true,
            ..WatchRecord::default()
        },
    ];
    let watcher = |(nth, plan)| Watcher {
        connection: ClientConnection::new(endpoints, nth),
        record: Arc::clone(record),
        rng: rng.fork(),
        watches_everything: nth == 0,
        plan,
        last: None,
    };
    let watchers = plans.into_iter().enumerate().map(watcher);
    watchers.map(|watcher| runtime::spawn_local(watcher.run())).collect()
}

struct Watcher {
    connection: ClientConnection,
    record: Arc<Record>,
    rng: Rng,
    watches_everything: bool,
    /// The request, without responses.
    plan: WatchRecord,
    /// The revision up to which it has received all events.
    last: Option<i64>,
}

impl Watcher {
    async fn run(mut self) {
        while !self.record.watches_are_over() {
            if !self.connection.connect().await {
                continue;
            }
            let mut stream = self.plan.clone();
            if let Some(last) = self.last {
                stream.start_revision = last + 1;
                stream.resumed_from = Some(last);
            }
            self.record_stream(&mut stream).await;
            self.record.watch(stream);
            self.connection.leave();
        }
    }

    /// Uses one stream until it ends.
    async fn record_stream(&mut self, watch: &mut WatchRecord) {
        let Some(stream) = self.connection.open(WATCH) else { return };
        send(&stream, RequestUnion::CreateRequest(create_request(watch)));
        let until = Instant::now() + Duration::from_secs(self.rng.u64(STREAM_SECONDS));
        let mut last_message = Instant::now();
        let mut last_request = Instant::now();
        while Instant::now() < until && !self.record.watches_are_over() {
            let message = async { Some(stream.next().await) };
            let expired = async {
                Timer::new(PROGRESS_INTERVAL).await;
                None
            };
            match message.or(expired).await {
                Some(Ok(Some(message))) => {
                    last_message = Instant::now();
                    let at = self.record.at(message.at);
                    let is_large = message.bytes.len() > large_values::SHARED_BYTES_MIN;
                    let Ok(mut response) = WatchResponse::decode(Bytes::from(message.bytes)) else {
                        return;
                    };
                    if is_large {
                        for event in &mut response.events {
                            for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
                                large_values::share(kv);
                            }
                        }
                    }
                    if !self.handle(watch, at, response) {
                        return;
                    }
                }
                Some(_) => return,
                None if last_message.elapsed() > SILENCE_MAX => return,
                None => {}
            }
            if last_request.elapsed() >= PROGRESS_INTERVAL {
                last_request = Instant::now();
                send(&stream, RequestUnion::ProgressRequest(WatchProgressRequest {}));
            }
        }
    }

    /// Handles a response. Returns false after the last one.
    fn handle(&mut self, watch: &mut WatchRecord, at: u64, response: WatchResponse) -> bool {
        let goes_on = !response.canceled;
        if self.watches_everything {
            self.record.add_events(&response.events);
        }
        if response.canceled && response.compact_revision > 0 {
            // The missing events are compacted. It starts again with new events.
            self.last = None;
        } else if let Some(last) = response.events.last() {
            // The rest of a fragmented revision may be missing. Then the whole revision is sent
            // again.
            let whole = revision_of(last) - i64::from(response.fragment);
            self.last = Some(whole);
        }
        watch.responses.push((at, response));
        goes_on
    }
}

fn create_request(watch: &WatchRecord) -> WatchCreateRequest {
    WatchCreateRequest {
        key: watch.key.clone(),
        range_end: watch.range_end.clone(),
        start_revision: watch.start_revision,
        progress_notify: watch.progress_notify,
        filters: watch.filters.iter().map(|filter| i32::from(*filter)).collect(),
        prev_kv: watch.prev_kv,
        watch_id: 0,
        fragment: watch.fragment,
    }
}

fn send(stream: &CallStream, request: RequestUnion) {
    stream.send(&framed(&WatchRequest { request_union: Some(request) }));
}
