//! The busiest prefixes, users and clients, for the console and `urdctl top`.
//!
//! Shards sample their requests only while somebody looks, and publish the rates at each tick. The
//! interval between samples grows with the load, so that sampling takes about a thousandth of a
//! shard's time.

mod keys;
mod tables;

use std::cell::RefCell;
use std::mem::take;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use urd_base::random::SplitMix64;
use urd_proto::urdpb::{Load, LoadRow};
use urd_rpc::call::{Call, ClientInfo};
use urd_rpc::layer::CallStep;
use urd_rpc::method::Method;
use urd_rpc::observed::{CallEnding, CallObserver};
use urd_rpc::reply::CallEvent;
use urd_rpc::status::Code;

use self::keys::{first_key, folder_of};
use self::tables::Tables;
pub use self::tables::{sum, weight};

/// The rates cover the current period and the one before.
const PERIOD: Duration = Duration::from_secs(5);
/// How long a shard samples after the last request for its load.
const SAMPLING_TIME: Duration = Duration::from_secs(30);
/// After this many samples in a [`PERIOD`], a shard doubles the interval between its samples.
const SAMPLES_PER_DOUBLING: u32 = 1024;
/// Larger requests are always counted, because a few of them can be most of the load.
const LARGE_REQUEST_BYTES: usize = 32 << 10;
const USER_BYTES_MAX: usize = 128;

#[derive(Default)]
struct ShardLoad {
    is_wanted: AtomicBool,
    newest: ArcSwap<Load>,
}

/// The load that each shard has published.
pub struct Busiest(Vec<Arc<ShardLoad>>);

impl Busiest {
    #[must_use]
    pub fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| Arc::default()).collect())
    }

    #[must_use]
    pub fn sampler(&self, shard: usize) -> Sampler {
        Sampler { shared: Arc::clone(&self.0[shard]), window: RefCell::default() }
    }

    /// Starts the sampling, or prolongs it.
    pub fn keep_sampling(&self) {
        self.0.iter().for_each(|shard| shard.is_wanted.store(true, Relaxed));
    }

    #[must_use]
    pub fn load(&self) -> Load {
        let loads: Vec<_> = self.0.iter().map(|shard| shard.newest.load_full()).collect();
        sum(loads.iter().map(|load| &**load))
    }
}

#[derive(Default)]
pub struct Sampler {
    shared: Arc<ShardLoad>,
    /// `None` while nobody looks.
    window: RefCell<Option<Window>>,
}

struct Window {
    ends_at: Instant,
    previous_began_at: Instant,
    current_began_at: Instant,
    previous: Tables,
    current: Tables,
    requests_per_sample: u64,
    samples_in_period: u32,
    /// A fixed interval could fall in step with a client's sequence of requests.
    random: SplitMix64,
}

impl Window {
    fn new(now: Instant) -> Self {
        Self {
            ends_at: now,
            previous_began_at: now,
            current_began_at: now,
            previous: Tables::default(),
            current: Tables::default(),
            requests_per_sample: 1,
            samples_in_period: 0,
            random: SplitMix64::default(),
        }
    }

    fn begin_period(&mut self, now: Instant) {
        self.previous = take(&mut self.current);
        self.previous_began_at = std::mem::replace(&mut self.current_began_at, now);
        self.requests_per_sample = 1;
        self.samples_in_period = 0;
    }

    /// The number of requests for which this one stands, if it is sampled.
    fn draw(&mut self, request_bytes: usize) -> Option<f64> {
        if request_bytes > LARGE_REQUEST_BYTES {
            return Some(1.0);
        }
        let requests = self.requests_per_sample;
        if !self.random.draw().is_multiple_of(requests) {
            return None;
        }
        self.samples_in_period += 1;
        if self.samples_in_period.is_multiple_of(SAMPLES_PER_DOUBLING) {
            self.requests_per_sample *= 2;
        }
        Some(requests as f64)
    }
}

impl Sampler {
    #[inline]
    pub(crate) fn sample_call(self: &Rc<Self>, call: &Call) -> Option<Sample> {
        let mut sample = self.sample(&call.credentials.client, call.message.len())?;
        if call.method.streams_requests() || call.method == Method::Load {
            return None;
        }
        if let Some(key) = first_key(call.method, &call.message) {
            sample.set_key(&key);
        }
        Some(sample)
    }

    #[inline]
    pub(crate) fn sample(
        self: &Rc<Self>,
        client: &ClientInfo,
        received_bytes: usize,
    ) -> Option<Sample> {
        let requests = self.window.borrow_mut().as_mut()?.draw(received_bytes)?;
        Some(Sample {
            sampler: Rc::clone(self),
            requests,
            prefix: None,
            user: None,
            client: client.address.map(|address| address.ip()),
            received_bytes,
            sent_bytes: 0,
        })
    }

    /// Starts or ends the sampling, and publishes the rates.
    pub(crate) fn tick(&self, now: Instant, count_watchers: impl FnOnce(&mut WatcherCensus<'_>)) {
        let mut window = self.window.borrow_mut();
        let is_new = window.is_none();
        if self.shared.is_wanted.swap(false, Relaxed) {
            window.get_or_insert_with(|| Window::new(now)).ends_at = now + SAMPLING_TIME;
        }
        if window.take_if(|it| now >= it.ends_at).is_some() {
            self.shared.newest.store(Arc::default());
        }
        let Some(window) = &mut *window else { return };
        let mut watchers = Tables::default();
        count_watchers(&mut WatcherCensus {
            watchers: &mut watchers,
            traffic: &mut window.current,
        });
        if is_new {
            // These events were sent before the sampling began.
            window.current = Tables::default();
        }
        let seconds = (now - window.previous_began_at).as_secs_f64();
        let load = tables::rates(&[&window.previous, &window.current, &watchers], seconds);
        self.shared.newest.store(Arc::new(load));
        if now >= window.current_began_at + PERIOD {
            window.begin_period(now);
        }
    }
}

/// A sampled request. It is counted when it ends.
pub(crate) struct Sample {
    sampler: Rc<Sampler>,
    requests: f64,
    prefix: Option<Vec<u8>>,
    pub(crate) user: Option<Arc<str>>,
    client: Option<IpAddr>,
    received_bytes: usize,
    sent_bytes: usize,
}

impl Sample {
    pub(crate) fn set_key(&mut self, key: &[u8]) {
        self.prefix = Some(folder_of(key).to_vec());
    }

    pub(crate) fn count(self, response_bytes: usize, has_failed: bool) {
        let mut window = self.sampler.window.borrow_mut();
        let Some(Window { current, .. }) = &mut *window else { return };
        let mut row = LoadRow {
            requests: self.requests,
            received_bytes: self.requests * self.received_bytes as f64,
            sent_bytes: self.requests * (self.sent_bytes + response_bytes) as f64,
            errors: if has_failed { self.requests } else { 0.0 },
            ..LoadRow::default()
        };
        let (user, client) = sender_names(self.user.as_deref(), self.client);
        current.users.add(user.as_bytes(), &row);
        current.clients.add(client.as_bytes(), &row);
        if let Some(prefix) = &self.prefix {
            row.largest_request_bytes = self.received_bytes as u64;
            row.largest_sender = if user.is_empty() { client } else { format!("{user}@{client}") };
            current.prefixes.add(prefix, &row);
        }
    }
}

impl CallObserver for Sample {
    fn observe(&mut self, step: CallStep<'_>) {
        match step {
            CallStep::Event(CallEvent::Identified(caller)) => {
                self.user = Some(Arc::clone(&caller.user))
            }
            CallStep::Sent(bytes) | CallStep::SentInParts(bytes) => self.sent_bytes += bytes,
            _ => {}
        }
    }

    fn ended(self, end: CallEnding<'_>) {
        match end {
            CallEnding::Message(message) => self.count(message.len(), false),
            CallEnding::Status(status) => self.count(0, status.code != Code::Ok),
            CallEnding::Dropped => self.count(0, true),
        }
    }
}

/// Takes the watchers of a shard at one tick.
pub(crate) struct WatcherCensus<'a> {
    watchers: &'a mut Tables,
    traffic: &'a mut Tables,
}

impl WatcherCensus<'_> {
    /// `sent_bytes` are those since the last census.
    pub(crate) fn add_stream(
        &mut self,
        user: Option<&str>,
        client: Option<IpAddr>,
        watchers: f64,
        sent_bytes: f64,
    ) {
        let (user, client) = sender_names(user, client);
        for (tables, row) in [
            (&mut *self.watchers, LoadRow { watchers, ..LoadRow::default() }),
            (&mut *self.traffic, LoadRow { sent_bytes, ..LoadRow::default() }),
        ] {
            if weight(&row) > 0.0 {
                tables.users.add(user.as_bytes(), &row);
                tables.clients.add(client.as_bytes(), &row);
            }
        }
    }

    pub(crate) fn add_key(&mut self, key: &[u8], watchers: f64) {
        self.watchers.prefixes.add(folder_of(key), &LoadRow { watchers, ..LoadRow::default() });
    }
}

fn sender_names(user: Option<&str>, client: Option<IpAddr>) -> (&str, String) {
    let user = user.unwrap_or_default();
    let client =
        client.map_or_else(|| "unix socket".to_owned(), |ip| ip.to_canonical().to_string());
    (&user[..user.floor_char_boundary(USER_BYTES_MAX)], client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_estimates_its_load_only_while_somebody_looks() {
        let busiest = Busiest::new(1);
        let sampler = Rc::new(busiest.sampler(0));
        let sample = || sampler.sample(&ClientInfo::default(), 10);
        let start = Instant::now();
        assert!(sample().is_none());
        busiest.keep_sampling();
        sampler.tick(start, |census| census.add_stream(None, None, 1.0, 1e9));
        let samples: Vec<_> = (0..500_000).filter_map(|_| sample()).collect();
        assert!(samples.len() < 10_000);
        samples.into_iter().for_each(|it| it.count(0, false));
        sampler.tick(start + PERIOD, |_| {});
        let row = &busiest.load().clients[0];
        assert!((90e3..110e3).contains(&row.requests) && row.sent_bytes == 0.0, "{row:?}");
        sampler.tick(start + SAMPLING_TIME, |_| {});
        assert!(sample().is_none());
        assert_eq!(busiest.load(), Load::default());
    }
}
