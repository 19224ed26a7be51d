//! What a run has not done of its schedule, and what limited it.

use std::sync::atomic::Ordering::Relaxed;

use hdrhistogram::Histogram;
use urd_tools::report::{BenchmarkReport, LeaderChange, latency_histogram};

use crate::interrupt;
use crate::record::{ClientWaits, LoadMeasurements};
use crate::schedule::Schedule;

const UNANSWERED: &str = "no response by the end of the run";
pub(crate) const NEVER_SENT: &str = "never sent, because the run ended early";
const OUTAGE: &str = "the run ended in an outage: connections were lost, or requests only failed";
/// A member without a quorum fails a request after at least this time.
const OUTAGE_NS_MIN: u64 = 5_000_000_000;
/// A long schedule has billions of requests. Those that were never sent are recorded in groups.
const GROUPS_MAX: u64 = 100_000;
/// Clients are too few if this share of the requests, and of the latency, is due to waiting for one.
const WAITING_SHARE_MAX: f64 = 0.1;
const BUSY_SHARE_MAX: f64 = 0.9;
/// In a shorter run, the start and the end distort rates.
const JUDGED_SECONDS_MIN: f64 = 0.5;

/// Adds the requests without a response to the errors, and returns their latencies. Each has waited
/// until the end of the run, or of the schedule if that is later. `slowest_ns` is that of the others.
pub(crate) fn add_missing_requests(
    measurements: &mut LoadMeasurements,
    schedule: &Schedule,
    slowest_ns: u64,
) -> Histogram<u64> {
    let sent = measurements.sent;
    let is_fulfilled = schedule.is_fulfilled.load(Relaxed) && measurements.error_counts.is_empty();
    let planned = schedule.planned_requests().filter(|_| !is_fulfilled && !interrupt::has_come());
    let planned = planned.unwrap_or(sent).max(sent);
    let end_ns = measurements.end_ns().max(schedule.planned_due_ns(planned).unwrap_or(0));
    measurements.never_sent = planned - sent;

    let mut histogram = latency_histogram();
    for due_ns in &measurements.unanswered_due_ns {
        histogram.saturating_record(end_ns.saturating_sub(*due_ns));
    }
    // Without a rate, a request has no time of its own. It is at least as late as any other.
    let longest_ns =
        end_ns.saturating_sub(measurements.last_response_ns).max(histogram.max()).max(slowest_ns);
    let wait_ns =
        |index| schedule.planned_due_ns(index).map_or(longest_ns, |due| end_ns.saturating_sub(due));
    record_in_groups(&mut histogram, sent, planned, wait_ns);

    // A sweep is meant to end at a rate whose backlog it gives up.
    let is_saturated = schedule.gives_up_backlog()
        && !measurements.has_lost_client
        && !schedule.is_aborted.load(Relaxed)
        && measurements.unanswered_due_ns.is_empty();
    for (text, count) in [
        (UNANSWERED, measurements.unanswered_due_ns.len() as u64),
        (NEVER_SENT, if is_saturated { 0 } else { measurements.never_sent }),
    ] {
        if count > 0 {
            measurements.error_counts.insert(text.to_owned(), count);
        }
    }

    // Without a schedule, a cluster that has died leaves only a few failed requests, which a threshold
    // for errors would excuse.
    let is_counted = measurements.never_sent > 0 || !measurements.unanswered_due_ns.is_empty();
    let silence_ns = measurements.end_ns().saturating_sub(measurements.last_response_ns);
    if !is_counted
        && !measurements.error_counts.is_empty()
        && (measurements.has_lost_client || silence_ns > OUTAGE_NS_MIN)
    {
        measurements.error_counts.insert(OUTAGE.to_owned(), 1);
    }
    histogram
}

fn record_in_groups(
    histogram: &mut Histogram<u64>,
    first: u64,
    end: u64,
    wait_ns: impl Fn(u64) -> u64,
) {
    let group_size = (end - first).div_ceil(GROUPS_MAX).max(1);
    for number in (first..end).step_by(group_size as usize) {
        histogram.saturating_record_n(wait_ns(number), group_size.min(end - number));
    }
}

/// The reasons why the figures may not describe the server at the requested rate.
pub(crate) fn warnings(report: &BenchmarkReport, waits: ClientWaits) -> Vec<String> {
    let change = |LeaderChange { second, endpoint }: &_| {
        format!("the leader changed after {second} s, and later requests went to {endpoint}")
    };
    let mut warnings = Vec::from_iter(report.leader_changes.iter().map(change));
    if report.seconds < JUDGED_SECONDS_MIN {
        return warnings;
    }
    if report.has_reached_rate() == Some(false) {
        let BenchmarkReport { rate, requests_per_second, .. } = report;
        warnings.push(format!(
            "the requested rate of {rate} per second was not sustained: {requests_per_second:.0} per second were answered"
        ));
    }
    let sent = (report.requests + report.failed + report.unanswered).max(1) as f64;
    let waiting_share = waits.count as f64 / sent;
    let average_wait_ns = waits.sum_ns / sent;
    if waiting_share > WAITING_SHARE_MAX
        && average_wait_ns > WAITING_SHARE_MAX * report.latency.average
    {
        warnings.push(format!(
            "{:.0}% of the requests waited for a free client, which adds {:.1} ms to the average latency; \
             raise --clients above {}, and if that does not help, the server cannot keep up",
            100.0 * waiting_share,
            average_wait_ns / 1e6,
            report.clients
        ));
    }
    let busy_share = report.cpu_seconds / (report.seconds * report.threads as f64);
    if busy_share > BUSY_SHARE_MAX {
        warnings.push(format!(
            "the load generator's threads were {:.0}% busy, so it may limit the rate; raise --threads and --conns",
            100.0 * busy_share.min(1.0)
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::schedule::Pace;

    fn schedule(rate: u64, seconds: u64) -> Schedule {
        Schedule::new(&Pace { rate, duration: Duration::from_secs(seconds), ..Pace::default() }, 0)
    }

    #[test]
    fn requests_that_were_never_sent_wait_until_the_end_of_the_schedule() {
        let schedule = schedule(1_000_000, 1000);
        let mut measurements = LoadMeasurements::default();
        measurements.sent = 1;
        measurements.unanswered_due_ns.push(0);
        let histogram = add_missing_requests(&mut measurements, &schedule, 0);
        assert_eq!(histogram.len(), 1_000_000_000);
        assert_eq!(histogram.value_at_quantile(0.5) / 1_000_000_000, 500);
        assert_eq!(
            (measurements.error_counts[UNANSWERED], measurements.error_counts[NEVER_SENT]),
            (1, 999_999_999)
        );
    }

    #[test]
    fn a_closed_loop_that_ends_in_an_outage_has_more_errors_than_failed_requests() {
        for (has_lost_client, failed_at_ns, expected) in
            [(true, 2, 2), (false, 7_000_000_000, 2), (false, 2, 1)]
        {
            let mut measurements = LoadMeasurements::default();
            (measurements.sent, measurements.has_lost_client) = (2, has_lost_client);
            measurements.record_response("put", 1, 0);
            measurements.record_error(None, failed_at_ns, "failed".into());
            add_missing_requests(&mut measurements, &schedule(0, 9), 0);
            assert_eq!(measurements.error_counts.len(), expected);
        }
    }

    #[test]
    fn a_busy_generator_is_reported() {
        for (threads, expected) in [(1, 1), (2, 0)] {
            let report = BenchmarkReport {
                seconds: 10.0,
                cpu_seconds: 9.5,
                threads,
                ..BenchmarkReport::default()
            };
            let warnings = warnings(&report, ClientWaits::default());
            assert_eq!(warnings.iter().filter(|it| it.contains("--threads")).count(), expected);
        }
    }
}
