//! One thread's measurements. Points in time are nanoseconds since the start of the run.

use crate::report::timeline::{Latencies, add_counts};
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::time::Instant;
use urd_tools::report::{self, Latency, Second, histogram_pairs, latency_histogram};

const SECOND_NS: u64 = 1_000_000_000;

pub(crate) struct LoadMeasurements {
    pub(crate) histogram: Histogram<u64>,
    sums_by_second: Vec<SecondSums>,
    pub(crate) error_counts: BTreeMap<String, u64>,
    /// How often each error occurred that `--survive-failover` tolerates, by its text.
    pub(crate) tolerated_error_counts: BTreeMap<String, u64>,
    /// Bytes of the received gRPC messages. `bytes_sent` and `bytes_received` are the connections'
    /// whole traffic.
    pub(crate) message_bytes: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) end_ns: u64,
    pub(crate) last_response_ns: u64,
    /// Scheduled requests that were begun.
    pub(crate) sent: u64,
    /// When those were due that were given up without a response.
    pub(crate) unanswered_due_ns: Vec<u64>,
    /// Set only after all threads are merged.
    pub(crate) never_sent: u64,
    pub(crate) client_waits: ClientWaits,
    /// A client has stopped, because its connection was lost for good.
    pub(crate) has_lost_client: bool,
    kinds: BTreeMap<&'static str, KindMeasurements>,
    pub(crate) counters: BTreeMap<&'static str, u64>,
    /// Counters that keep their highest value, where the others keep a sum.
    pub(crate) peaks: BTreeMap<&'static str, u64>,
    /// Latencies over time. `None` without `--report`.
    pub(crate) latencies_over_time: Option<Latencies>,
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

/// Latencies and errors of one kind of measured operation, such as `txn-put` or `lease-grant`.
pub(crate) struct KindMeasurements {
    histogram: Histogram<u64>,
    errors: u64,
    /// When the first request of this kind started, and when the last one ended.
    active_period: Option<(Instant, Instant)>,
}

#[derive(Clone, Copy, Default)]
struct SecondSums {
    requests: u64,
    errors: u64,
    fastest_ns: u64,
    slowest_ns: u64,
    sum_ns: u64,
}

impl LoadMeasurements {
    pub(crate) fn new() -> LoadMeasurements {
        LoadMeasurements {
            histogram: latency_histogram(),
            sums_by_second: Vec::new(),
            error_counts: BTreeMap::new(),
            tolerated_error_counts: BTreeMap::new(),
            message_bytes: 0,
            bytes_sent: 0,
            bytes_received: 0,
            end_ns: 0,
            last_response_ns: 0,
            sent: 0,
            unanswered_due_ns: Vec::new(),
            never_sent: 0,
            client_waits: ClientWaits::default(),
            has_lost_client: false,
            kinds: BTreeMap::new(),
            counters: BTreeMap::new(),
            peaks: BTreeMap::new(),
            latencies_over_time: None,
        }
    }

    pub(crate) fn kind_mut(&mut self, name: &'static str) -> &mut KindMeasurements {
        self.kinds.entry(name).or_insert_with(KindMeasurements::new)
    }

    pub(crate) fn add_to_counter(&mut self, counter: &'static str, amount: u64) {
        *self.counters.entry(counter).or_default() += amount;
    }

    pub(crate) fn raise_counter_to(&mut self, counter: &'static str, value: u64) {
        let peak = self.peaks.entry(counter).or_default();
        *peak = value.max(*peak);
    }

    pub(crate) fn record_response(&mut self, now_ns: u64, due_ns: u64, message_bytes: u64) {
        let latency_ns = now_ns.saturating_sub(due_ns);
        self.histogram.saturating_record(latency_ns);
        self.message_bytes += message_bytes;
        self.last_response_ns = now_ns;
        let sums = self.second_sums_mut(now_ns);
        if sums.requests == 0 || latency_ns < sums.fastest_ns {
            sums.fastest_ns = latency_ns;
        }
        sums.requests += 1;
        sums.slowest_ns = sums.slowest_ns.max(latency_ns);
        sums.sum_ns += latency_ns;
        if let Some(latencies) = &mut self.latencies_over_time {
            latencies.record((now_ns / SECOND_NS) as usize, latency_ns);
        }
    }

    pub(crate) fn record_error(&mut self, now_ns: u64, error: String) {
        self.second_sums_mut(now_ns).errors += 1;
        *self.error_counts.entry(error).or_default() += 1;
    }

    pub(crate) fn record_unanswered(&mut self, now_ns: u64, due_ns: u64) {
        self.second_sums_mut(now_ns).errors += 1;
        self.unanswered_due_ns.push(due_ns);
    }

    /// Records an error at `now_ns` after which another member is tried.
    pub(crate) fn record_tolerated_error(&mut self, now_ns: u64, error: String) {
        self.second_sums_mut(now_ns).errors += 1;
        *self.tolerated_error_counts.entry(error).or_default() += 1;
    }

    /// Also extends the run's end to `now_ns`.
    fn second_sums_mut(&mut self, now_ns: u64) -> &mut SecondSums {
        self.end_ns = self.end_ns.max(now_ns);
        let second = (now_ns / SECOND_NS) as usize;
        if second >= self.sums_by_second.len() {
            self.sums_by_second.resize(second + 1, SecondSums::default());
        }
        &mut self.sums_by_second[second]
    }

    pub(crate) fn merge(&mut self, other: LoadMeasurements) {
        self.histogram
            .add(&other.histogram)
            .expect("invariant: all histograms here have the same bounds");
        add_counts(&mut self.error_counts, &other.error_counts);
        add_counts(&mut self.tolerated_error_counts, &other.tolerated_error_counts);
        self.message_bytes += other.message_bytes;
        self.bytes_sent += other.bytes_sent;
        self.bytes_received += other.bytes_received;
        self.end_ns = self.end_ns.max(other.end_ns);
        self.last_response_ns = self.last_response_ns.max(other.last_response_ns);
        self.sent += other.sent;
        self.unanswered_due_ns.extend(other.unanswered_due_ns);
        self.client_waits.add(other.client_waits);
        self.has_lost_client |= other.has_lost_client;
        if self.sums_by_second.len() < other.sums_by_second.len() {
            self.sums_by_second.resize(other.sums_by_second.len(), SecondSums::default());
        }
        for (sums, other) in self.sums_by_second.iter_mut().zip(other.sums_by_second) {
            sums.merge(other);
        }
        for (name, kind) in other.kinds {
            self.kind_mut(name).merge(&kind);
        }
        add_counts(&mut self.counters, &other.counters);
        for (counter, peak) in other.peaks {
            self.raise_counter_to(counter, peak);
        }
        match (&mut self.latencies_over_time, other.latencies_over_time) {
            (Some(latencies), Some(other)) => latencies.merge(other),
            (latencies, other) => *latencies = latencies.take().or(other),
        }
    }

    pub(crate) fn kind_reports(&self) -> Vec<report::RequestKindReport> {
        self.kinds.iter().map(|(name, kind)| kind.report(name)).collect()
    }

    pub(crate) fn over_time(&self) -> Vec<Second> {
        let row = |(nth, sums): (usize, &SecondSums)| Second {
            second: nth as u64,
            requests: sums.requests,
            errors: sums.errors,
            fastest_ns: sums.fastest_ns,
            average_ns: sums.sum_ns.checked_div(sums.requests).unwrap_or(0),
            slowest_ns: sums.slowest_ns,
        };
        self.sums_by_second.iter().enumerate().map(row).collect()
    }
}

impl KindMeasurements {
    fn new() -> KindMeasurements {
        KindMeasurements { histogram: latency_histogram(), errors: 0, active_period: None }
    }

    pub(crate) fn record_latency(&mut self, begin: Instant, end: Instant) {
        let latency_ns = end.saturating_duration_since(begin).as_nanos();
        self.histogram.saturating_record(u64::try_from(latency_ns).unwrap_or(u64::MAX));
        self.extend_active_period(begin, end);
    }

    pub(crate) fn count_error(&mut self) {
        self.errors += 1;
    }

    fn extend_active_period(&mut self, begin: Instant, end: Instant) {
        let (first, last) = self.active_period.unwrap_or((begin, end));
        self.active_period = Some((first.min(begin), last.max(end)));
    }

    fn merge(&mut self, other: &KindMeasurements) {
        self.histogram
            .add(&other.histogram)
            .expect("invariant: all histograms here have the same bounds");
        self.errors += other.errors;
        if let Some((begin, end)) = other.active_period {
            self.extend_active_period(begin, end);
        }
    }

    /// The rate is computed over the active period, rather than over the whole run.
    fn report(&self, name: &str) -> report::RequestKindReport {
        let count = self.histogram.len();
        let active_duration =
            self.active_period.map_or_else(Default::default, |(begin, end)| end - begin);
        let seconds = active_duration.as_secs_f64();
        report::RequestKindReport {
            name: name.into(),
            count,
            errors: self.errors,
            seconds,
            per_second: if seconds > 0.0 { count as f64 / seconds } else { 0.0 },
            latency: Latency::of(&self.histogram),
            histogram: histogram_pairs(&self.histogram),
        }
    }
}

impl SecondSums {
    fn merge(&mut self, other: SecondSums) {
        // Without requests, `fastest_ns` is 0 and not a latency.
        if other.requests > 0 && (self.requests == 0 || other.fastest_ns < self.fastest_ns) {
            self.fastest_ns = other.fastest_ns;
        }
        self.requests += other.requests;
        self.errors += other.errors;
        self.slowest_ns = self.slowest_ns.max(other.slowest_ns);
        self.sum_ns += other.sum_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_records_equal_one_record_of_all() {
        let events = [(1_000, 0, false), (2_500_000_000, 900_000, false), (2_600_000_000, 0, true)];
        let add = |record: &mut LoadMeasurements, &(now, due, fails): &(u64, u64, bool)| {
            if fails {
                record.record_error(now, "error".into())
            } else {
                record.record_response(now, due, 7)
            }
        };
        let mut one = LoadMeasurements::new();
        let mut first = LoadMeasurements::new();
        let mut second = LoadMeasurements::new();
        for (nth, event) in events.iter().enumerate() {
            add(&mut one, event);
            add(if nth % 2 == 0 { &mut first } else { &mut second }, event);
        }
        first.merge(second);
        assert_eq!(first.histogram, one.histogram);
        assert_eq!(first.error_counts, one.error_counts);
        assert_eq!(first.over_time(), one.over_time());
        assert_eq!((first.end_ns, first.message_bytes), (2_600_000_000, 14));
        let requests: Vec<u64> = one.over_time().iter().map(|second| second.requests).collect();
        assert_eq!(requests, [1, 0, 1], "a second in which nothing ended is a row too");
    }

    #[test]
    fn kinds_span_from_the_first_begin_to_the_last_end() {
        let at = |ms| Instant::now() + std::time::Duration::from_millis(ms);
        let begin = at(0);
        let middle = at(500);
        let end = at(2000);
        let mut first = LoadMeasurements::new();
        let mut second = LoadMeasurements::new();
        first.kind_mut("event").record_latency(middle, end);
        second.kind_mut("event").record_latency(begin, middle);
        second.kind_mut("event").count_error();
        second.add_to_counter("retries", 3);
        first.merge(second);
        let kinds = first.kind_reports();
        assert_eq!((kinds.len(), kinds[0].count, kinds[0].errors), (1, 2, 1));
        assert!((1.99..2.01).contains(&kinds[0].seconds), "{}", kinds[0].seconds);
        assert!((0.99..1.01).contains(&kinds[0].per_second));
        assert_eq!(first.counters, [("retries", 3)].into());
    }
}
