//! One thread's measurements. Points in time are nanoseconds since the start of the run.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use urd_tools::report::{LeaderChange, latency_histogram};

use crate::series::{Seconds, Series, add_counts, add_histogram};

pub(crate) const SECOND_NS: u64 = 1_000_000_000;

#[derive(Default)]
pub(crate) struct LoadMeasurements {
    pub(crate) kinds: Vec<Series>,
    /// Has only errors, including those of no kind.
    errors_by_second: Seconds,
    pub(crate) error_counts: BTreeMap<String, u64>,
    /// How often each error occurred that `--survive-failover` tolerates, by its text.
    pub(crate) tolerated_error_counts: BTreeMap<String, u64>,
    /// Bytes of the received gRPC messages. `bytes_sent` and `bytes_received` are the connections'
    /// whole traffic.
    pub(crate) message_bytes: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) last_response_ns: u64,
    last_error_ns: u64,
    /// Scheduled requests that were begun, and those of them that succeeded.
    pub(crate) sent: u64,
    pub(crate) answered: u64,
    /// When those were due that were given up without a response.
    pub(crate) unanswered_due_ns: Vec<u64>,
    /// Set only after all threads are merged.
    pub(crate) never_sent: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) client_waits: ClientWaits,
    /// A client has stopped, because its connection was lost for good.
    pub(crate) has_lost_client: bool,
    pub(crate) leader_changes: Vec<LeaderChange>,
    pub(crate) counters: BTreeMap<&'static str, u64>,
    /// Counters that keep their highest value, where the others keep a sum.
    pub(crate) peaks: BTreeMap<&'static str, u64>,
}

/// The requests that were due while all clients were busy.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClientWaits {
    pub(crate) count: u64,
    pub(crate) sum_ns: f64,
}

impl ClientWaits {
    pub(crate) fn add(&mut self, other: ClientWaits) {
        self.count += other.count;
        self.sum_ns += other.sum_ns;
    }
}

impl LoadMeasurements {
    #[inline]
    pub(crate) fn kind_mut(&mut self, name: &'static str) -> &mut Series {
        let is_wanted = |kind: &Series| std::ptr::eq(kind.name, name) || kind.name == name;
        let index = self.kinds.iter().position(is_wanted).unwrap_or_else(|| {
            self.kinds.push(Series::new(name));
            self.kinds.len() - 1
        });
        &mut self.kinds[index]
    }

    pub(crate) fn add_to_counter(&mut self, counter: &'static str, amount: u64) {
        *self.counters.entry(counter).or_default() += amount;
    }

    pub(crate) fn raise_counter_to(&mut self, counter: &'static str, value: u64) {
        let peak = self.peaks.entry(counter).or_default();
        *peak = value.max(*peak);
    }

    pub(crate) fn count_read(&mut self, has_found: bool) {
        *(if has_found { &mut self.hits } else { &mut self.misses }) += 1;
    }

    /// Records the success of a scheduled request.
    #[inline]
    pub(crate) fn record_response(&mut self, kind: &'static str, now_ns: u64, due_ns: u64) {
        self.answered += 1;
        self.last_response_ns = self.last_response_ns.max(now_ns);
        let series = self.kind_mut(kind);
        series.is_scheduled = true;
        series.record(now_ns / SECOND_NS, due_ns..now_ns);
    }

    pub(crate) fn record_error(&mut self, kind: Option<&'static str>, now_ns: u64, error: String) {
        if let Some(kind) = kind {
            self.kind_mut(kind).seconds.count_error(now_ns / SECOND_NS);
        }
        self.count_error(now_ns);
        *self.error_counts.entry(error).or_default() += 1;
    }

    pub(crate) fn record_unanswered(&mut self, now_ns: u64, due_ns: u64) {
        self.count_error(now_ns);
        self.unanswered_due_ns.push(due_ns);
    }

    /// Records an error at `now_ns` after which another member is tried.
    pub(crate) fn record_tolerated_error(&mut self, now_ns: u64, error: String) {
        self.count_error(now_ns);
        *self.tolerated_error_counts.entry(error).or_default() += 1;
    }

    fn count_error(&mut self, now_ns: u64) {
        self.last_error_ns = self.last_error_ns.max(now_ns);
        self.errors_by_second.count_error(now_ns / SECOND_NS);
    }

    /// The time of the last response or error.
    pub(crate) fn end_ns(&self) -> u64 {
        self.last_response_ns.max(self.last_error_ns)
    }

    pub(crate) fn merge(&mut self, other: LoadMeasurements) {
        for kind in other.kinds {
            self.kind_mut(kind.name).merge(kind);
        }
        self.errors_by_second.merge(&other.errors_by_second);
        add_counts(&mut self.error_counts, &other.error_counts);
        add_counts(&mut self.tolerated_error_counts, &other.tolerated_error_counts);
        self.message_bytes += other.message_bytes;
        self.bytes_sent += other.bytes_sent;
        self.bytes_received += other.bytes_received;
        self.last_response_ns = self.last_response_ns.max(other.last_response_ns);
        self.last_error_ns = self.last_error_ns.max(other.last_error_ns);
        self.sent += other.sent;
        self.answered += other.answered;
        self.unanswered_due_ns.extend(other.unanswered_due_ns);
        self.hits += other.hits;
        self.misses += other.misses;
        self.client_waits.add(other.client_waits);
        self.has_lost_client |= other.has_lost_client;
        self.leader_changes.extend(other.leader_changes);
        add_counts(&mut self.counters, &other.counters);
        for (counter, peak) in other.peaks {
            self.raise_counter_to(counter, peak);
        }
    }

    /// The latencies of all scheduled requests that succeeded, and the same by second with all errors.
    /// Only for the result of a merge.
    pub(crate) fn totals(&self) -> (Histogram<u64>, Seconds) {
        let (mut histogram, mut seconds) = (latency_histogram(), self.errors_by_second.clone());
        for kind in self.kinds.iter().filter(|kind| kind.is_scheduled) {
            add_histogram(&mut histogram, &kind.total);
            seconds.add_latencies(&kind.seconds);
        }
        (histogram, seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_totals_have_the_scheduled_requests_of_all_threads_and_every_error() {
        let [mut sum, mut first, mut second] = [(); 3].map(|()| LoadMeasurements::default());
        first.record_response("get", 1_000, 0);
        first.record_error(None, 2_600_000_000, "error".into());
        second.record_response("put", 2_500_000_000, 900_000);
        second.kind_mut("event").record(1, 500_000_000..2_500_000_000);
        sum.merge(first);
        sum.merge(second);
        let (histogram, seconds) = sum.totals();
        assert_eq!((histogram.len(), sum.answered, sum.end_ns()), (2, 2, 2_600_000_000));
        let rows = Vec::from_iter(seconds.rows(2.6).iter().map(|row| (row.requests, row.errors)));
        assert_eq!(rows, [(1, 0), (0, 0), (1, 1)], "a second in which nothing ended is a row too");
        assert_eq!(sum.kind_mut("event").report(2.6).per_second, 0.5);
    }
}
