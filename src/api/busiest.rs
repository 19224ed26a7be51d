//! The busiest prefixes and clients, for the console.
//!
//! Each shard samples its calls into two small tables ([`Counts`]), and publishes them every few
//! seconds. The interval between samples grows with the load, so that sampling takes less than a
//! thousandth of the shard's time.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use prost::Message;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use urd_rpc::call::Call;
use urd_rpc::method::Method;

use super::v3::requests::is_heavy;

const PERIOD: Duration = Duration::from_secs(5);
/// After each multiple of this many samples in a [`PERIOD`], a shard doubles the interval between
/// its samples.
const SAMPLES_PER_DOUBLING: u32 = 2048;
/// The most key prefixes, and the most clients, whose calls a shard counts at a time.
const NAMES_MAX: usize = 64;
const SHOWN_NAMES_MAX: usize = 8;
const PREFIX_BYTES_MAX: usize = 256;

/// Key prefixes or client addresses with their calls per second, busiest first.
pub type Rates = Vec<(Vec<u8>, f64)>;

/// The busiest key prefixes and clients of all shards.
#[derive(Default)]
pub struct BusiestRates {
    pub prefixes: Rates,
    pub clients: Rates,
}

/// A shard's counts for one finished sampling period.
#[derive(Debug)]
struct Period {
    begun: Instant,
    ended: Instant,
    prefixes: Counts,
    clients: Counts,
}

/// Each shard's last finished period.
#[derive(Debug)]
pub struct Busiest(Vec<ArcSwapOption<Period>>);

impl Busiest {
    #[must_use]
    pub fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| ArcSwapOption::empty()).collect())
    }

    #[must_use]
    pub fn sampler(self: &Arc<Self>, shard: usize) -> Sampler {
        Sampler {
            busiest: Arc::clone(self),
            shard,
            calls_until_sample: Cell::new(0),
            running_period: RefCell::new(RunningPeriod::new(/* calls_per_sample */ 1)),
        }
    }
}

impl Period {
    /// The period's length, but at least a millisecond: rates are divided by it.
    fn seconds(&self) -> f64 {
        self.ended.duration_since(self.begun).as_secs_f64().max(0.001)
    }
}

/// Each of `tables` holds one shard's period length in seconds, and its counts.
fn highest_rates<'a>(tables: impl Iterator<Item = (f64, &'a Counts)>) -> Rates {
    let mut rates = HashMap::<&[u8], f64>::new();
    for (seconds, counts) in tables {
        for NameCount { name, count, inherited_count } in &counts.0 {
            *rates.entry(name).or_default() += (count - inherited_count) as f64 / seconds;
        }
    }
    let mut rates: Rates = rates.into_iter().map(|(name, rate)| (name.to_vec(), rate)).collect();
    rates.sort_unstable_by(|(name, rate), (other_name, other_rate)| {
        other_rate.total_cmp(rate).then_with(|| name.cmp(other_name))
    });
    rates.truncate(SHOWN_NAMES_MAX);
    rates
}

/// Call counts of the most frequent key prefixes or clients. When the table is full, a new name
/// replaces the rarest one and inherits its count (the Space-Saving algorithm).
#[derive(Debug, Default)]
struct Counts(Vec<NameCount>);

#[derive(Debug)]
struct NameCount {
    name: Vec<u8>,
    count: u64,
    /// The part of `count` that is from the name that this one has replaced.
    inherited_count: u64,
}

impl Counts {
    fn add(&mut self, name: &[u8], call_count: u64) {
        if let Some(entry) = self.0.iter_mut().find(|entry| entry.name == name) {
            entry.count += call_count;
        } else if self.0.len() < NAMES_MAX {
            self.0.push(NameCount { name: name.to_vec(), count: call_count, inherited_count: 0 });
        } else if let Some(rarest) = self.0.iter_mut().min_by_key(|entry| entry.count) {
            *rarest = NameCount {
                name: name.to_vec(),
                count: rarest.count + call_count,
                inherited_count: rarest.count,
            };
        }
    }
}

#[derive(Debug)]
pub struct Sampler {
    busiest: Arc<Busiest>,
    shard: usize,
    calls_until_sample: Cell<u32>,
    running_period: RefCell<RunningPeriod>,
}

#[derive(Debug)]
struct RunningPeriod {
    begun: Instant,
    calls_per_sample: u32,
    sample_count: u32,
    prefixes: Counts,
    clients: Counts,
}

impl Sampler {
    pub fn count_call(&self, call: &Call) {
        match self.calls_until_sample.get() {
            0 => self.sample(call, Instant::now()),
            calls_left => self.calls_until_sample.set(calls_left - 1),
        }
    }

    /// Sums the last finished periods of all shards.
    #[must_use]
    pub fn rates(&self) -> BusiestRates {
        let now = Instant::now();
        let periods = self.busiest.0.iter().filter_map(ArcSwapOption::load_full);
        // An idle shard publishes nothing, so its last period may be stale.
        let recent: Vec<_> =
            periods.filter(|period| now.duration_since(period.ended) < 2 * PERIOD).collect();
        BusiestRates {
            prefixes: highest_rates(
                recent.iter().map(|period| (period.seconds(), &period.prefixes)),
            ),
            clients: highest_rates(recent.iter().map(|period| (period.seconds(), &period.clients))),
        }
    }

    /// A sampled call counts for `calls_per_sample` calls.
    fn sample(&self, call: &Call, now: Instant) {
        let mut period = self.running_period.borrow_mut();
        if now.duration_since(period.begun) >= PERIOD {
            self.publish_period(&mut period, now);
        }
        period.sample_count += 1;
        if period.sample_count.is_multiple_of(SAMPLES_PER_DOUBLING) {
            period.calls_per_sample = period.calls_per_sample.saturating_mul(2);
        }
        let calls = u64::from(period.calls_per_sample);
        if let Some(key) = first_key(call.method, &call.message) {
            period.prefixes.add(folder_of(&key), calls);
        }
        let address = call.credentials.client.address;
        let address =
            address.map_or_else(|| "unix socket".to_owned(), |address| address.ip().to_string());
        period.clients.add(address.as_bytes(), calls);
        self.calls_until_sample.set(period.calls_per_sample - 1);
    }

    fn publish_period(&self, period: &mut RunningPeriod, now: Instant) {
        let is_sparse = period.sample_count < SAMPLES_PER_DOUBLING / 2;
        let calls_per_sample =
            if is_sparse { (period.calls_per_sample / 2).max(1) } else { period.calls_per_sample };
        let RunningPeriod { begun, prefixes, clients, .. } =
            std::mem::replace(period, RunningPeriod::new(calls_per_sample));
        if let Some(shard_slot) = self.busiest.0.get(self.shard) {
            shard_slot.store(Some(Arc::new(Period { begun, ended: now, prefixes, clients })));
        }
    }
}

impl RunningPeriod {
    fn new(calls_per_sample: u32) -> Self {
        Self {
            begun: Instant::now(),
            calls_per_sample,
            sample_count: 0,
            prefixes: Counts::default(),
            clients: Counts::default(),
        }
    }
}

/// The first key that a request names. `None` if it has none, is malformed, or is a transaction
/// that is costly to decode.
fn first_key(method: Method, message: &Bytes) -> Option<Bytes> {
    let message = message.clone();
    match method {
        Method::Range | Method::RangeStream => {
            RangeRequest::decode(message).ok().map(|request| request.key)
        }
        Method::Put => PutRequest::decode(message).ok().map(|request| request.key),
        Method::DeleteRange => DeleteRangeRequest::decode(message).ok().map(|request| request.key),
        Method::Txn if is_heavy(method, &message) => None,
        Method::Txn => TxnRequest::decode(message).ok().and_then(key_of_txn),
        _ => None,
    }
}

/// The key for which a transaction is counted: that of its first compare, or else of its first
/// operation on success.
fn key_of_txn(request: TxnRequest) -> Option<Bytes> {
    if let Some(compare) = request.compare.into_iter().next() {
        return Some(compare.key);
    }
    match request.success.into_iter().next()?.request? {
        Request::RequestRange(request) => Some(request.key),
        Request::RequestPut(request) => Some(request.key),
        Request::RequestDeleteRange(request) => Some(request.key),
        Request::RequestTxn(_) => None,
    }
}

/// The folder of a key: everything up to and including the last slash, truncated to
/// `PREFIX_BYTES_MAX`.
fn folder_of(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    key.get(..end.min(PREFIX_BYTES_MAX)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_busiest_names_among_many() {
        let mut counts = Counts::default();
        for number in 0..10_000_u32 {
            counts.add(&number.to_le_bytes(), 1);
            counts.add(if number % 4 == 0 { b"/b/" } else { b"/a/" }, 2);
        }
        let rates = highest_rates([(10.0, &counts)].into_iter());
        assert_eq!((&rates[0].0[..], &rates[1].0[..]), (&b"/a/"[..], &b"/b/"[..]));
        assert!((1_400.0..=1_500.0).contains(&rates[0].1), "{rates:?}");
        assert_eq!(counts.0.len(), NAMES_MAX);
        assert_eq!(rates.len(), SHOWN_NAMES_MAX);
    }

    #[test]
    fn names_the_folder_of_a_key() {
        for (key, expected) in [
            ("/registry/pods/default/web-1", "/registry/pods/default/"),
            ("/registry/pods/", "/registry/pods/"),
            ("counter", ""),
            ("", ""),
        ] {
            assert_eq!(folder_of(key.as_bytes()), expected.as_bytes());
        }
        assert_eq!(folder_of(&[b'/'; 1000]).len(), PREFIX_BYTES_MAX);
    }

    #[test]
    fn reads_the_key_of_each_request() {
        let put = PutRequest { key: "/a/b".into(), ..PutRequest::default() };
        assert_eq!(first_key(Method::Put, &put.encode_to_vec().into()).unwrap(), "/a/b");
        let operation =
            urd_proto::etcdserverpb::RequestOp { request: Some(Request::RequestPut(put)) };
        let txn = TxnRequest { success: vec![operation], ..TxnRequest::default() };
        assert_eq!(first_key(Method::Txn, &txn.encode_to_vec().into()).unwrap(), "/a/b");
        assert_eq!(first_key(Method::Txn, &Bytes::new()), None);
        assert_eq!(first_key(Method::Put, &Bytes::from_static(&[0xff])), None);
        assert_eq!(first_key(Method::Status, &Bytes::new()), None);
    }
}
