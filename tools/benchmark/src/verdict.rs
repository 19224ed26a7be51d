//! Why a run has not passed.

use urd_tools::report::BenchmarkReport;

use crate::compare;
use crate::interrupt::{self, INTERRUPTED};
use crate::shortfall::NEVER_SENT;
use crate::threshold::Threshold;

const NOTHING_FOUND: &str =
    "no read found a key: write the keys first, or accept that with --fail-if 'misses>100%'";

#[derive(Default)]
pub(crate) struct Failures {
    /// The reasons for the exit code 1.
    pub(crate) errors: Vec<String>,
    /// The reasons for the exit code 3.
    pub(crate) missed: Vec<String>,
}

impl Failures {
    pub(crate) fn of(report: &BenchmarkReport, thresholds: &[Threshold]) -> Failures {
        let mut errors = errors_of(report, thresholds);
        let of_base = report.base.iter().flat_map(|base| errors_of(base, thresholds));
        errors.extend(of_base.map(|error| format!("the base: {error}")));
        errors.extend(interrupt::has_come().then(|| INTERRUPTED.to_owned()));
        let mut missed = Vec::from_iter(thresholds.iter().filter_map(|it| it.miss(report)));
        missed.extend(report.comparison.iter().flat_map(compare::losses));
        Failures { errors, missed }
    }

    pub(crate) fn all(&self) -> Vec<String> {
        [&self.errors[..], &self.missed].concat()
    }
}

/// What is wrong with the requests of one cluster, unless a threshold allows for it.
pub(crate) fn errors_of(report: &BenchmarkReport, thresholds: &[Threshold]) -> Vec<String> {
    let BenchmarkReport { errors, requests, hits, misses, .. } = *report;
    let are_excused =
        report.has_only_failed_requests() && thresholds.iter().any(Threshold::limits_errors);
    let has_errors = errors > 0 && !are_excused;
    let finds_nothing = hits == 0 && misses > 0 && !thresholds.iter().any(Threshold::limits_misses);
    // Requests that were never sent are only a consequence.
    let cause =
        report.error_counts.iter().max_by_key(|(text, count)| (*text != NEVER_SENT, **count));
    let cause = cause.map(|(text, _)| format!(" ({text})")).unwrap_or_default();
    let errors =
        has_errors.then(|| format!("{errors} errors{cause}; {requests} requests were answered OK"));
    errors.into_iter().chain(finds_nothing.then(|| NOTHING_FOUND.to_owned())).collect()
}
