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
    ranges_by_shard: Vec<RangeDurations>,
    hash_durations: Histogram<15>,
    hash_kv_durations: Histogram<15>,
}

/// Durations of one shard's `Range` requests: `[failed, successful]`. Aligned, so that shards share
/// no cache line.
#[derive(Debug)]
#[repr(align(128))]
struct RangeDurations([Histogram<20>; 2]);

impl Metrics {
    #[inline]
    pub fn record_read_duration(&self, shard: usize, measured: MeasuredRead, took: Duration) {
        match measured {
            MeasuredRead::Range { is_success } => {
                if let Some(RangeDurations(by_success)) = self.reads.ranges_by_shard.get(shard) {
                    by_success[usize::from(is_success)].observe(took);
                }
            }
            MeasuredRead::Hash => self.reads.hash_durations.observe(took),
            MeasuredRead::HashKv => self.reads.hash_kv_durations.observe(took),
        }
    }
}

impl ReadMetrics {
    pub(super) fn new(shards: usize) -> Self {
        let for_shard = |_| RangeDurations([const { Histogram::new(&RANGE_BOUNDS) }; 2]);
        Self {
            ranges_by_shard: (0..shards).map(for_shard).collect(),
            hash_durations: Histogram::new(&HASH_BOUNDS),
            hash_kv_durations: Histogram::new(&HASH_BOUNDS),
        }
    }

    pub(super) fn render(&self, page: &mut MetricsPage) {
        page.begin_metric(
            "etcd_server_range_duration_seconds",
            "Time to read the keys of a Range, without its read index.",
            "histogram",
        );
        for is_success in [false, true] {
            let sum = Histogram::new(&RANGE_BOUNDS);
            self.ranges_by_shard.iter().for_each(|RangeDurations(by_success)| {
                sum.add(&by_success[usize::from(is_success)])
            });
            if sum.count() > 0 {
                page.histogram_series(&sum, &[("success", &is_success)]);
            }
        }
        let help = "Time to hash all data for Hash.";
        page.histogram(&self.hash_durations, "etcd_mvcc_hash_duration_seconds", help);
        let help = "Time to hash the history of keys for HashKV.";
        page.histogram(&self.hash_kv_durations, "etcd_mvcc_hash_rev_duration_seconds", help);
    }
}
