//! `--rounds`: repeats a run on one cluster or alternately on two, and adds up the reports.

use std::slice;
use std::time::Duration;

use urd_tools::report::{
    BenchmarkReport, Latency, LeaderChange, RequestKindReport, RoundReport, Second,
    histogram_of_pairs, histogram_pairs, per,
};

use crate::args::EXTENSION_MAX;
use crate::cli::Cli;
use crate::cluster::Cluster;
use crate::output::complain;
use crate::record::ClientWaits;
use crate::run::FinishedRun;
use crate::schedule::Schedule;
use crate::series::add_counts;
use crate::shortfall::{self, NEVER_SENT};
use crate::{compare, interrupt};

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
    cli: &Cli,
    cluster: &Cluster,
    other: Option<&Cluster>,
    needs_more: impl Fn(&Rounds, Option<&Rounds>) -> bool,
) -> Result<(Rounds, Option<Rounds>), String> {
    let pace = &cli.pace();
    // A warm-up that fails takes the place of the first round.
    let first_round = |cluster: &Cluster| {
        cluster.warm_up(cli, pace)?.map_or_else(|| cluster.run(cli, pace), Ok).map(Rounds::new)
    };
    let mut own = first_round(cluster)?;
    let mut others = other.filter(|_| !own.has_ended()).map(first_round).transpose()?;
    let usual = cli.common.round_count();
    let mut count = usual;
    for done in 1.. {
        if own.has_ended() || others.as_ref().is_some_and(Rounds::has_ended) {
            break;
        } else if done == count {
            let may_extend = cli.common.rounds.rounds.is_none() && count < usual * EXTENSION_MAX;
            if !may_extend || !needs_more(&own, others.as_ref()) {
                break;
            }
            complain(&format!(
                "this run seems to stall more than the base, so {usual} more rounds follow"
            ));
            count += usual;
        }
        let mut sides = [Some((cluster, &mut own)), other.zip(others.as_mut())];
        sides.rotate_left(done as usize % 2);
        for (cluster, rounds) in sides.into_iter().flatten().take_while(|_| !interrupt::has_come())
        {
            match cluster.run(cli, pace) {
                Ok(finished) => rounds.finished.push(finished),
                Err(error) => rounds.start_error = Some(error).filter(|_| !interrupt::has_come()),
            }
        }
    }
    let planned = Schedule::new(pace, 0).planned_requests().filter(|_| !interrupt::has_come());
    for rounds in others.iter_mut().chain([&mut own]).filter(|rounds| rounds.has_ended()) {
        let missing = u64::from(count) - rounds.finished.len() as u64;
        rounds.never_sent = planned.unwrap_or(0).saturating_mul(missing);
    }
    Ok((own, others))
}

impl Rounds {
    fn new(first: FinishedRun) -> Rounds {
        Rounds { finished: vec![first], start_error: None, never_sent: 0 }
    }

    fn has_ended(&self) -> bool {
        interrupt::has_come()
            || self.start_error.is_some()
            || self.finished.iter().any(|round| !round.report.has_only_failed_requests())
    }

    pub(crate) fn figures(&self) -> Vec<RoundReport> {
        self.finished.iter().map(|round| compare::figures(&round.report)).collect()
    }

    /// The report of all rounds together.
    pub(crate) fn report(&self) -> BenchmarkReport {
        let mut total = self.finished[0].report.clone();
        let mut client_waits = ClientWaits::default();
        for (nth, round) in self.finished.iter().enumerate() {
            if nth > 0 {
                let offset = (round.started_at - self.finished[0].started_at).as_secs();
                append(&mut total, round, offset);
            }
            client_waits.add(round.client_waits);
        }
        total.rounds = self.figures();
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
}

/// `offset` has the seconds from the start of `total` to that of `round`.
fn append(total: &mut BenchmarkReport, round: &FinishedRun, offset: u64) {
    let FinishedRun { report: round, peak_names, .. } = round;
    let leader = total
        .leader_changes
        .last()
        .map_or(&total.endpoints[..], |it| slice::from_ref(&it.endpoint));
    if total.settings.contains_key("target-leader") && round.endpoints != leader {
        total
            .leader_changes
            .push(LeaderChange { second: offset, endpoint: round.endpoints.concat() });
    }
    let changes = round.leader_changes.iter().cloned();
    total
        .leader_changes
        .extend(changes.map(|it| LeaderChange { second: offset + it.second, ..it }));
    total.hits += round.hits;
    total.misses += round.misses;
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
    let shifted = |row: &Second| Second { second: offset + row.second, ..row.clone() };
    total.over_time.extend(round.over_time.iter().map(shifted));
    if let Some((sum, failover)) = total.failover.as_mut().zip(round.failover.as_ref()) {
        sum.errors += failover.errors;
        add_counts(&mut sum.error_counts, &failover.error_counts);
        sum.longest_without_answer_ns =
            sum.longest_without_answer_ns.max(failover.longest_without_answer_ns);
    }
    for kind in &round.kinds {
        let kind = RequestKindReport {
            over_time: kind.over_time.iter().map(shifted).collect(),
            ..kind.clone()
        };
        match total.kinds.iter_mut().find(|sum| sum.name == kind.name) {
            Some(sum) => append_kind(sum, kind),
            None => total.kinds.push(kind),
        }
    }
    for (name, &count) in &round.counters {
        let sum = total.counters.entry(name.clone()).or_default();
        *sum = if peak_names.contains(&name.as_str()) { count.max(*sum) } else { count + *sum };
    }
}

fn append_kind(sum: &mut RequestKindReport, kind: RequestKindReport) {
    sum.over_time.extend(kind.over_time);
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

#[cfg(test)]
mod tests {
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
        FinishedRun { peak_names: vec!["bytes"], ..FinishedRun::of_report(report) }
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
