//! `--rounds`: repeats a run on one cluster or alternately on two, and adds up the reports.

use std::time::Duration;

use urd_tools::report::{
    BenchmarkReport, Latency, RequestKindReport, Second, histogram_of_pairs, histogram_pairs,
};

use crate::cli::Cli;
use crate::cluster::Cluster;
use crate::compare;
use crate::record::ClientWaits;
use crate::report::timeline::add_counts;
use crate::run::FinishedRun;
use crate::schedule::Schedule;
use crate::shortfall::{self, NEVER_SENT};

/// The rounds on one cluster.
pub(crate) struct Rounds {
    /// Never empty.
    pub(crate) finished: Vec<FinishedRun>,
    /// Why a later round could not start.
    start_error: Option<String>,
    /// The scheduled requests of the rounds that did not run after a failure of this cluster.
    never_sent: u64,
}

/// Runs the rounds in the order A B B A A B and so on, so that a drift of the machines affects both
/// clusters alike. A round in which a cluster fails is the last one.
pub(crate) fn run(
    cli: &mut Cli,
    cluster: &Cluster,
    other: Option<&Cluster>,
) -> Result<(Rounds, Option<Rounds>), String> {
    let mut own = Rounds::new(first_round(cli, cluster)?);
    let mut others = None;
    if let Some(other) = other.filter(|_| !own.has_failed()) {
        let first = first_round(cli, other).map_err(|error| format!("--against: {error}"))?;
        others = Some(Rounds::new(first));
    }
    let mut sides: Vec<_> =
        [(cluster, &mut own)].into_iter().chain(other.zip(others.as_mut())).collect();
    let count = cli.common.rounds.count();
    for _ in 1..count {
        if sides.iter().any(|(_, rounds)| rounds.has_failed()) {
            break;
        }
        sides.reverse();
        for (cluster, rounds) in &mut sides {
            match cluster.run(cli) {
                Ok(finished) => rounds.finished.push(finished),
                Err(error) => rounds.start_error = Some(error),
            }
        }
    }
    let schedule = Schedule::new(cli.total_requests(), cli.rate(), cli.common.duration);
    for (_, rounds) in sides.into_iter().filter(|(_, rounds)| rounds.has_failed()) {
        let missing = u64::from(count) - rounds.finished.len() as u64;
        rounds.never_sent = schedule.planned_requests().unwrap_or(0).saturating_mul(missing);
    }
    Ok((own, others))
}

/// A warm-up that fails takes the place of the first round.
fn first_round(cli: &mut Cli, cluster: &Cluster) -> Result<FinishedRun, String> {
    cluster.warm_up(cli)?.map_or_else(|| cluster.run(cli), Ok)
}

impl Rounds {
    fn new(first: FinishedRun) -> Rounds {
        Rounds { finished: vec![first], start_error: None, never_sent: 0 }
    }

    fn has_failed(&self) -> bool {
        self.start_error.is_some()
            || self.finished.iter().any(|round| !round.report.has_only_failed_requests())
    }

    /// The report of all rounds together.
    pub(crate) fn report(&self) -> BenchmarkReport {
        let mut total = self.finished[0].report.clone();
        let mut client_waits = ClientWaits::default();
        for (nth, round) in self.finished.iter().enumerate() {
            if nth > 0 {
                append(&mut total, &round.report, &round.peak_names);
            }
            client_waits.add(round.client_waits);
            total.rounds.push(compare::figures(&round.report));
        }
        if let Some(error) = &self.start_error {
            total.errors += 1;
            total.error_counts.insert(format!("a round could not start: {error}"), 1);
        }
        if self.never_sent > 0 {
            total.errors = total.errors.saturating_add(self.never_sent);
            total.never_sent = total.never_sent.saturating_add(self.never_sent);
            *total.error_counts.entry(NEVER_SENT.into()).or_default() += self.never_sent;
            total.latency = add_histogram(&mut total.histogram, &self.missing_latencies());
        }
        total.warnings = shortfall::warnings(&total, client_waits);
        total
    }

    /// The histogram of the rounds that did not run. Their requests have no time of their own, so they
    /// count as at least as late as any other.
    pub(crate) fn missing_latencies(&self) -> Vec<(u64, u64)> {
        let reports = self.finished.iter().map(|round| &round.report);
        let run_ns =
            Duration::from_secs_f64(reports.clone().map(|it| it.seconds).sum()).as_nanos() as u64;
        let latency_ns = reports.map(|it| it.latency.slowest).fold(run_ns, u64::max);
        Vec::from_iter((self.never_sent > 0).then_some((latency_ns, self.never_sent)))
    }

    /// The round with the most errors, or else the one with the median p99.
    pub(crate) fn into_typical(mut self) -> FinishedRun {
        self.finished.sort_by_key(|round| (round.report.errors, round.report.latency.p99));
        let last = self.finished.len() - 1;
        let has_errors = self.finished[last].report.errors > 0;
        self.finished.swap_remove(if has_errors { last } else { last.div_ceil(2) })
    }
}

fn append(total: &mut BenchmarkReport, round: &BenchmarkReport, peak_names: &[&str]) {
    total.requests += round.requests;
    total.failed += round.failed;
    total.unanswered += round.unanswered;
    total.never_sent += round.never_sent;
    total.errors += round.errors;
    add_counts(&mut total.error_counts, &round.error_counts);
    total.seconds += round.seconds;
    total.requests_per_second = per(total.requests as f64, total.seconds);
    total.latency = add_histogram(&mut total.histogram, &round.histogram);
    total.bytes_sent += round.bytes_sent;
    total.bytes_received += round.bytes_received;
    total.message_bytes_received += round.message_bytes_received;
    total.cpu_seconds += round.cpu_seconds;
    let sent = total.requests + total.failed + total.unanswered;
    total.cpu_us_per_request = per(total.cpu_seconds * 1e6, sent as f64);
    let offset = round.started_unix_seconds.saturating_sub(total.started_unix_seconds);
    let shifted = |row: &Second| Second { second: offset + row.second, ..row.clone() };
    total.over_time.extend(round.over_time.iter().map(shifted));
    if let Some((sum, failover)) = total.failover.as_mut().zip(round.failover.as_ref()) {
        sum.errors += failover.errors;
        add_counts(&mut sum.error_counts, &failover.error_counts);
        sum.longest_without_answer_ns =
            sum.longest_without_answer_ns.max(failover.longest_without_answer_ns);
    }
    for kind in &round.kinds {
        match total.kinds.iter_mut().find(|sum| sum.name == kind.name) {
            Some(sum) => append_kind(sum, kind),
            None => total.kinds.push(kind.clone()),
        }
    }
    for (name, &count) in &round.counters {
        let sum = total.counters.entry(name.clone()).or_default();
        *sum = if peak_names.contains(&name.as_str()) { count.max(*sum) } else { count + *sum };
    }
}

fn append_kind(sum: &mut RequestKindReport, kind: &RequestKindReport) {
    sum.count += kind.count;
    sum.errors += kind.errors;
    sum.seconds += kind.seconds;
    sum.per_second = per(sum.count as f64, sum.seconds);
    sum.latency = add_histogram(&mut sum.histogram, &kind.histogram);
}

/// Returns the latencies of the sum.
fn add_histogram(sum: &mut Vec<(u64, u64)>, other: &[(u64, u64)]) -> Latency {
    sum.extend(other);
    let histogram = histogram_of_pairs(sum);
    *sum = histogram_pairs(&histogram);
    Latency::of(&histogram)
}

fn per(amount: f64, divisor: f64) -> f64 {
    if divisor > 0.0 { amount / divisor } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn round(latency_ms: u64, requests: u64) -> FinishedRun {
        let mut report = BenchmarkReport {
            requests,
            seconds: 1.0,
            counters: [("events".into(), requests), ("bytes".into(), requests)].into(),
            ..BenchmarkReport::default()
        };
        report.latency =
            add_histogram(&mut report.histogram, &[(latency_ms * 1_000_000, requests)]);
        FinishedRun {
            report,
            latencies: None,
            started_at: Instant::now(),
            client_waits: ClientWaits::default(),
            peak_names: vec!["bytes"],
        }
    }

    #[test]
    fn percentiles_come_from_the_requests_of_all_rounds() {
        let mut rounds = Rounds::new(round(1, 980));
        rounds.finished.extend([round(50, 15), round(7, 5)]);
        let total = rounds.report();
        assert_eq!((total.latency.p50 / 1_000_000, total.latency.p99 / 1_000_000), (1, 50));
        assert_eq!(
            (total.requests, total.requests_per_second.round(), total.rounds.len()),
            (1000, 333.0, 3)
        );
        assert_eq!((total.counters["events"], total.counters["bytes"]), (1000, 980));
        assert_eq!(rounds.into_typical().report.requests, 5);
    }

    #[test]
    fn rounds_that_could_not_start_spoil_the_percentiles() {
        let mut rounds = Rounds::new(round(1, 100));
        (rounds.start_error, rounds.never_sent) = (Some("refused".into()), 200);
        let total = rounds.report();
        assert_eq!(
            (total.errors, total.never_sent, total.latency.p50 / 1_000_000_000),
            (201, 200, 1)
        );
    }
}
