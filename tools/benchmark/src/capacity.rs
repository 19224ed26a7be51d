//! `--capacity`: finds the highest rate at which a load keeps its limits, on one cluster or on two.

use std::iter::once;

use serde::Serialize;
use urd_base::error::Rejected;
use urd_tools::report::BenchmarkReport;

use crate::args::ReportFormat;
use crate::cli::{Cli, WorkloadArgs};
use crate::cluster::Cluster;
use crate::interrupt::{self, INTERRUPTED};
use crate::output::{complain, print, print_json};
use crate::sweep::{self, Sweep};
use crate::table::{BASE, THIS_RUN};
use crate::threshold::Threshold;
use crate::verdict::{self, Failures};

const FIRST_RATE_DEFAULT: u64 = 1000;
const RATE_MIN: u64 = 10;
/// The factor between rates, until one has held and one has failed.
const STEP: u64 = 4;
/// The search ends when those two are this close.
const PRECISION: f64 = 1.05;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trial {
    Held,
    Failed,
    /// The cluster answered far below the rate, which no accident explains.
    Saturated,
}

/// Decides which rate to try next.
#[derive(Debug)]
struct Search {
    /// `None` once the search has ended.
    rate: Option<u64>,
    highest_held: Option<u64>,
    /// In descending order, and all above `highest_held`.
    failed: Vec<u64>,
    /// The trials so far at `rate`.
    trials: Vec<Trial>,
}

impl Search {
    fn new(rate: u64) -> Search {
        Search { rate: Some(rate), highest_held: None, failed: Vec::new(), trials: Vec::new() }
    }

    fn lowest_failed(&self) -> Option<u64> {
        self.failed.last().copied()
    }

    /// A hiccup of a machine must not decide the search. So two successes outweigh a failure, and the
    /// search ends only with a trial that fails.
    fn record(&mut self, trial: Trial) {
        self.trials.push(trial);
        if matches!(self.trials[..], [Trial::Failed] | [Trial::Failed, Trial::Held]) {
            return;
        }
        self.trials.clear();
        self.failed.retain(|failed| Some(*failed) != self.rate);
        if trial == Trial::Held {
            self.highest_held = self.rate;
        } else {
            self.failed.extend(self.rate);
        }
        self.rate = match (self.highest_held, self.lowest_failed()) {
            (Some(held), Some(failed)) => {
                let middle = (held as f64 * failed as f64).sqrt() as u64;
                let is_open = failed as f64 > PRECISION * held as f64 && middle > held;
                is_open.then_some(middle).or((trial == Trial::Held).then_some(failed))
            }
            (Some(held), None) => held.checked_mul(STEP),
            (None, failed) => failed.filter(|it| *it > RATE_MIN).map(|it| RATE_MIN.max(it / STEP)),
        };
    }
}

#[derive(Serialize)]
struct CapacityReport {
    /// The highest rate that has held. 0 if none has.
    capacity: u64,
    /// The runs in their order. The `failures` of each say why it has not held.
    runs: Vec<BenchmarkReport>,
    base: Option<Box<CapacityReport>>,
}

pub(crate) fn check(cli: &Cli) -> Result<(), String> {
    let limits = &cli.common.rounds.fail_if;
    if limits.is_empty() || !limits.iter().all(Threshold::suits_any_rate) {
        return Err(
            "--capacity needs limits on latency, errors or misses, such as --fail-if 'p99>10ms'"
                .into(),
        );
    }
    if !cli.common.rounds.sweep.is_empty() || matches!(cli.workload, WorkloadArgs::Fairness(_)) {
        return Err("--capacity chooses the rates, so it takes neither --sweep nor fairness".into());
    }
    Ok(())
}

/// The clusters take turns, so that a slow period of the machines affects both.
pub(crate) fn run(
    cli: &Cli,
    sweep: Sweep,
    own: &Cluster,
    base: Option<&Cluster>,
) -> Result<Failures, String> {
    let first_rate = Some(cli.pace().rate).filter(|rate| *rate > 0).unwrap_or(FIRST_RATE_DEFAULT);
    let clusters = once((THIS_RUN, own)).chain(base.map(|base| (BASE, base)));
    let mut sides = Vec::new();
    for (name, cluster) in clusters {
        sweep::warm_up(cli, cluster, first_rate)?;
        sides.push((name, cluster, Search::new(first_rate), Vec::new()));
    }
    let is_text = cli.common.output.format == ReportFormat::Text;
    let print_text = |text: &str| if is_text { print(text) } else { Ok(()) };
    print_text(&format!("{:8} {}\n", "", sweep::HEADING))?;
    let mut failures = Failures::default();
    while failures.errors.is_empty() && sides.iter().any(|(_, _, search, _)| search.rate.is_some())
    {
        for (name, cluster, search, runs) in &mut sides {
            let Some(rate) = search.rate.filter(|_| failures.errors.is_empty()) else { continue };
            match try_rate(cli, cluster, rate) {
                Ok((trial, report)) => {
                    let result = report.failures.first().map_or("holds", String::as_str);
                    print_text(&format!("{name:8} {}  {result}\n", sweep::row(&report)))?;
                    search.record(trial);
                    runs.push(report);
                }
                Err(error) => failures.errors.push(format!("the search has not ended: {error}")),
            }
        }
    }
    let mut reports = Vec::new();
    for (name, _, search, mut runs) in sides {
        let capacity = search.highest_held.unwrap_or(0);
        let bound = if search.rate.is_some() { "at least " } else { "" };
        print_text(&format!("\nCapacity of {name}: {bound}{capacity} requests per second"))?;
        let limiting = runs.iter_mut().rfind(|run| Some(run.rate) == search.lowest_failed());
        for warning in limiting.iter().flat_map(|run| &run.warnings) {
            complain(&format!("{name}, just above its capacity: {warning}"));
        }
        reports.push(CapacityReport { capacity, runs, base: None });
    }
    print_text("\n")?;
    let mut report = reports.remove(0);
    report.base = reports.pop().map(Box::new);
    if failures.errors.is_empty() {
        failures.missed.extend(shortfall(&report, cli.common.rounds.tolerance()));
    }
    if !is_text {
        print_json(&report)?;
    }
    let base = report.base.as_ref();
    let of_base = base.map(|base| format!(" (base: {})", base.capacity)).unwrap_or_default();
    let headline = format!("capacity: {} requests per second{of_base}", report.capacity);
    sweep.write_page(cli, &headline, &failures.all(), &report.runs, base.map(|it| &it.runs[..]))?;
    Ok(failures)
}

/// Fails if the result says nothing about the rate.
fn try_rate(cli: &Cli, cluster: &Cluster, rate: u64) -> Result<(Trial, BenchmarkReport), String> {
    let mut report = cluster.run(cli, &sweep::pace(cli, rate))?.report;
    let limits = &cli.common.rounds.fail_if;
    let errors = verdict::errors_of(&report, limits);
    let is_full = report.error_counts.keys().any(|error| error.contains(Rejected::NoSpace.text()));
    // Only refused requests may be due to the rate.
    let is_broken =
        !report.has_only_failed_requests() || (report.errors == 0 && !errors.is_empty());
    if interrupt::has_come() {
        return Err(INTERRUPTED.into());
    } else if is_full {
        return Err(cluster
            .access
            .labelled("the cluster is full: add --compact-interval=1s".into()));
    } else if is_broken || report.requests == 0 {
        let texts = errors.into_iter().chain(report.error_counts.into_keys());
        return Err(cluster.access.labelled(Vec::from_iter(texts).join("; ")));
    }
    let is_slow = report.has_reached_rate() == Some(false);
    let judged = limits.iter().filter(|limit| limit.absent_kind(&report).is_none());
    report.failures = Vec::from_iter(judged.filter_map(|it| it.miss(&report)).chain(errors));
    report.failures.extend(is_slow.then(|| "the rate was not sustained".to_owned()));
    let absent = limits.iter().find_map(|limit| limit.absent_kind(&report));
    if let Some(kind) = absent.filter(|_| report.failures.is_empty()) {
        return Err(format!("there was no {kind} at a rate of {rate}: raise --duration"));
    }
    let trial = match report.failures[..] {
        [] => Trial::Held,
        _ if report.never_sent > 0 => Trial::Saturated,
        _ => Trial::Failed,
    };
    Ok((trial, report))
}

fn shortfall(report: &CapacityReport, tolerance: f64) -> Option<String> {
    let base = report.base.as_ref().map_or(0, |base| base.capacity);
    if report.capacity == 0 {
        return Some("the limits hold at no rate".into());
    }
    (base as f64 > report.capacity as f64 * (1.0 + tolerance)).then(|| {
        format!("worse than the base: the capacity is {} instead of {base}", report.capacity)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result and the number of trials, if the trials in `hiccup` fail by accident.
    fn search(capacity: u64, hiccup: std::ops::Range<usize>) -> (u64, usize) {
        let (mut search, mut trials) = (Search::new(FIRST_RATE_DEFAULT), 0);
        while let Some(rate) = search.rate {
            search.record(if rate <= capacity && !hiccup.contains(&trials) {
                Trial::Held
            } else {
                Trial::Failed
            });
            trials += 1;
        }
        (search.highest_held.unwrap_or(0), trials)
    }

    #[test]
    fn the_capacity_is_found_despite_one_hiccup() {
        for capacity in [15, 16, 999, 1000, 1001, 27_182, 3_141_592] {
            for hiccup in 0..20 {
                let (found, trials) = search(capacity, hiccup..hiccup + 1);
                let is_close =
                    found <= capacity && found as f64 * PRECISION + 1.0 > capacity as f64;
                assert!(is_close && trials <= 28, "{capacity}: {found} after {trials}");
            }
        }
        assert_eq!(search(9, 0..0).0, 0);
        for first in 0..8 {
            assert!(
                search(20_000, first..first + 2).0 > 18_200,
                "two failures from trial {first} on"
            );
        }
    }
}
