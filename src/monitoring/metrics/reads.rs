//! The durations of reading the store: ranges and hashes.

use std::time::Duration;

use urd_api::node::MeasuredRead;
use urd_base::durations::{Histogram, doubling};

use super::Metrics;
use super::page::MetricsPage;

/// etcd's bucket bounds for the durations of `Range` requests.
const RANGE_BOUNDS: [Duration; 20] = doubling(Duration::from_micros(100));
/// etcd's bucket bounds for the durations of `Hash` and `HashKV` requests.
const HASH_BOUNDS: [Duration; 15] = doubling(Duration::from_millis(10));

#[derive(Debug)]
pub(super) struct ReadMetrics {
    /// Durations of `Range` requests, by shard.
    ranges: Vec<Ranges>,
    hashes: Histogram<15>,
    key_hashes: Histogram<15>,
}

/// Durations of one shard's `Range` requests: `[failed, successful]`. Aligned, so that shards share no cache line.
#[derive(Debug)]
#[repr(align(128))]
struct Ranges([Histogram<20>; 2]);

impl Metrics {
    /// Records the duration of a `Range`, `Hash` or `HashKV` request that `shard` has served.
    pub fn read(&self, shard: usize, measured: MeasuredRead, took: Duration) {
        match measured {
            MeasuredRead::Range { is_success } => {
                if let Some(Ranges(ranges)) = self.reads.ranges.get(shard) {
                    ranges[usize::from(is_success)].observe(took);
                }
            }
            MeasuredRead::Hash => self.reads.hashes.observe(took),
            MeasuredRead::HashKv => self.reads.key_hashes.observe(took),
        }
    }
}

impl ReadMetrics {
    pub(super) fn new(shards: usize) -> Self {
        let ranges = |_| Ranges([const { Histogram::new(&RANGE_BOUNDS) }; 2]);
        Self {
            ranges: (0..shards).map(ranges).collect(),
            hashes: Histogram::new(&HASH_BOUNDS),
            key_hashes: Histogram::new(&HASH_BOUNDS),
        }
    }

    pub(super) fn show(&self, page: &mut MetricsPage) {
        page.head(
            "etcd_server_range_duration_seconds",
            "Time to read the keys of a Range, without its read index.",
            "histogram",
        );
        for is_success in [false, true] {
            let sum = Histogram::new(&RANGE_BOUNDS);
            self.ranges.iter().for_each(|Ranges(of)| sum.add(&of[usize::from(is_success)]));
            if sum.count() > 0 {
                page.duration_series(&sum, &[("success", &is_success)]);
            }
        }
        let help = "Time to hash all data for Hash.";
        page.durations(&self.hashes, "etcd_mvcc_hash_duration_seconds", help);
        let help = "Time to hash the history of keys for HashKV.";
        page.durations(&self.key_hashes, "etcd_mvcc_hash_rev_duration_seconds", help);
    }
}
