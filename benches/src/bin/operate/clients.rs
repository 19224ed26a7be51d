//! The clients beside the load generator: a checked writer, watchers and a compactor.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use prost::Message;
use urd_base::mutex::Mutex;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, PutRequest, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::connection::Keep;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::unary::{self, framed};
use urd_tools::members;
use urd_tools::runtime::{self, Executor, Timer};

use crate::plan::{MEMBERS, Result};

pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// The interval of the checked writer's puts, and of all retries.
pub const PACE: Duration = Duration::from_millis(10);
/// A watcher then resumes at the next member, so that restarted members get watchers again.
const WATCH_TIME: Duration = Duration::from_secs(10);
const PAGE_KEYS: usize = 5000;

#[derive(Default)]
pub struct Records {
    /// For each put of the checked writer, the time from when it was due to its acknowledgement.
    pub latencies: Mutex<Vec<Option<Duration>>>,
    /// The last revision that each watcher has received.
    pub watched: Mutex<Vec<i64>>,
    pub violations: Mutex<Vec<String>>,
    pub pause_compactions: AtomicBool,
    stop: AtomicBool,
}

/// Clients that run until this is dropped.
pub struct Clients {
    pub records: Arc<Records>,
    endpoints: Vec<Endpoint>,
}

impl Clients {
    /// Starts the checked writer.
    pub fn start(endpoints: Vec<Endpoint>) -> Clients {
        let clients = Clients { records: Arc::default(), endpoints };
        clients.spawn(write);
        clients
    }

    /// Adds watchers of all keys after `revision`, and a compaction in each `interval`.
    pub fn watch_and_compact(&self, revision: i64, interval: Duration) {
        *self.records.watched.lock() = vec![revision; MEMBERS];
        for nth in 0..MEMBERS {
            self.spawn(move |endpoints, records| watch(endpoints, records, nth));
        }
        self.spawn(move |endpoints, records| compact(endpoints, records, interval));
    }

    fn spawn<F: Future<Output = Result>>(
        &self,
        client: impl FnOnce(Vec<Endpoint>, Arc<Records>) -> F + Send + 'static,
    ) {
        let (endpoints, records) = (self.endpoints.clone(), Arc::clone(&self.records));
        thread::spawn(move || {
            let stopped = async {
                while !records.stop.load(Ordering::SeqCst) {
                    Timer::new(10 * PACE).await;
                }
                Ok(())
            };
            let run = || Executor::new()?.run(stopped.or(client(endpoints, Arc::clone(&records))));
            if let Err(error) = run() {
                records.violations.lock().push(error.to_string());
            }
        });
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.records.stop.store(true, Ordering::SeqCst);
    }
}

pub fn call<R: Message + Default>(
    endpoint: &Endpoint,
    path: &'static str,
    request: &impl Message,
    timeout: Duration,
) -> Result<R> {
    let response = Executor::new()?.run(unary::call(endpoint, path, request, timeout));
    Ok(response.map_err(|error| format!("{path}: {error}"))?)
}

/// The key of the checked writer's put `number`, which is also its value.
pub fn key(number: usize) -> String {
    format!("checked/{number:010}")
}

/// Fails unless the member has the first `count` puts of the checked writer.
pub fn check_writes(endpoint: &Endpoint, count: usize) -> Result {
    for first in (0..count).step_by(PAGE_KEYS) {
        let end = count.min(first + PAGE_KEYS);
        let range_end = key(end).into();
        let request = RangeRequest { key: key(first).into(), range_end, ..Default::default() };
        let page: RangeResponse = call(endpoint, RANGE, &request, CALL_TIMEOUT)?;
        let found: HashMap<_, _> = page.kvs.iter().map(|it| (&*it.key, &*it.value)).collect();
        let is_lost = |key: &String| found.get(key.as_bytes()) != Some(&key.as_bytes());
        if let Some(key) = (first..end).map(key).find(is_lost) {
            return Err(format!("the acknowledged put of {key} is lost").into());
        }
    }
    Ok(())
}

async fn within<T>(time: Duration, work: impl Future<Output = T>) -> Option<T> {
    let timeout = async {
        Timer::new(time).await;
        None
    };
    timeout.or(async { Some(work.await) }).await
}

async fn leader(endpoints: &[Endpoint]) -> usize {
    loop {
        let statuses = members::statuses(endpoints, CONNECT_TIMEOUT).await;
        if let Some(leader) = members::leader(statuses.iter().map(|it| it.as_ref().ok())) {
            return leader;
        }
        Timer::new(PACE).await;
    }
}

/// Puts a new key at each [`PACE`], and repeats each failed put at the current leader.
async fn write(mut endpoints: Vec<Endpoint>, records: Arc<Records>) -> Result {
    let begin = Instant::now();
    let due = move |number: usize| begin + PACE * number as u32;
    let failed = Rc::new(RefCell::new(Vec::new()));
    loop {
        let leader = leader(&endpoints).await;
        endpoints.rotate_left(leader);
        let dials = endpoints.iter().map(|it| it.dial(&["/etcdserverpb.KV/Put"], CONNECT_TIMEOUT));
        let dials = dials.collect::<std::result::Result<_, _>>()?;
        let Ok(channel) = Channel::connect_to_any(dials, CALL_TIMEOUT).await else { continue };
        let channel = Rc::new(channel);
        let send = |number: usize| {
            let (channel, failed, records) = (channel.clone(), failed.clone(), records.clone());
            let value = key(number).into();
            let put = framed(&PutRequest { key: key(number).into(), value, ..Default::default() });
            runtime::spawn_local(async move {
                match within(CALL_TIMEOUT, channel.call(0, put, Keep::Nothing)).await {
                    Some(answer) if answer.outcome.is_ok() => {
                        records.latencies.lock()[number] = Some(answer.at - due(number));
                    }
                    _ => failed.borrow_mut().push(number),
                }
            })
            .detach();
        };
        failed.take().into_iter().for_each(send);
        while failed.borrow().is_empty() {
            let number = records.latencies.lock().len();
            records.latencies.lock().push(None);
            Timer::new(due(number).saturating_duration_since(Instant::now())).await;
            send(number);
        }
    }
}

async fn watch(endpoints: Vec<Endpoint>, records: Arc<Records>, nth: usize) -> Result {
    for (member, endpoint) in endpoints.iter().enumerate().cycle().skip(nth) {
        if let Some(Err(error)) = within(WATCH_TIME, watch_at(endpoint, &records, nth)).await {
            return Err(format!("a watch at {}: {error}", urd_tools::member::name(member)).into());
        }
        Timer::new(PACE).await;
    }
    Ok(())
}

/// Follows all keys until the connection is lost. Each revision is one put, so it has one event.
async fn watch_at(endpoint: &Endpoint, records: &Records, nth: usize) -> Result {
    let dial = endpoint.dial(&["/etcdserverpb.Watch/Watch"], CONNECT_TIMEOUT)?;
    let Ok(channel) = Channel::connect(dial).await else { return Ok(()) };
    let create = WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision: records.watched.lock()[nth] + 1,
        ..Default::default()
    };
    let stream = channel.open(0);
    stream
        .send(&framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }));
    while let Ok(Some(message)) = stream.next().await {
        let response = WatchResponse::decode(&*message.bytes)?;
        let last = &mut records.watched.lock()[nth];
        if response.canceled {
            return Err(format!("canceled after revision {last}: {response:?}").into());
        }
        for event in response.events {
            let revision = event.kv.unwrap_or_default().mod_revision;
            if revision != *last + 1 {
                return Err(format!("revision {revision} follows {last}").into());
            }
            *last = revision;
        }
    }
    Ok(())
}

/// Compacts what all watchers had an `interval` ago, so no compaction may cancel a watch.
async fn compact(endpoints: Vec<Endpoint>, records: Arc<Records>, interval: Duration) -> Result {
    loop {
        let revision = records.watched.lock().iter().copied().min().unwrap_or_default();
        Timer::new(interval).await;
        let leader = &endpoints[leader(&endpoints).await];
        if !records.pause_compactions.load(Ordering::SeqCst) {
            let request = CompactionRequest { revision, physical: false };
            // A fault may fail the request. The next compaction makes up for it.
            unary::call::<_, CompactionResponse>(leader, COMPACT, &request, CALL_TIMEOUT)
                .await
                .ok();
        }
    }
}
