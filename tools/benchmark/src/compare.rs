//! `--baseline` and `--against`: judges the rounds of a run against those of a base.
//!
//! [`urd_tools::ratio`] has the statistics.

use std::collections::BTreeSet;
use std::path::Path;

use urd_base::files::read_text;
use urd_tools::ratio::{ROUNDS_MIN, Ratio, Verdict};
use urd_tools::report::{BenchmarkReport, ComparedMetric, ComparisonReport, RoundReport};
use urd_tools::statistics::median;

use crate::args::{EXTENSION_MAX, ROUNDS_DEFAULT};
use crate::cli::Cli;
use crate::scenarios::watching::KIND_EVENT;
use crate::threshold::Threshold;
use crate::{settings, stalls};

pub(crate) const THROUGHPUT: &str = "throughput";
pub(crate) const HITS: &str = "hits";
const P50: &str = "p50";
const P99: &str = "p99";
const SLOWEST: &str = "slowest";
/// The p99 of a kind of request with fewer samples in a round is not judged.
const P99_SAMPLES_MIN: u64 = 100;

/// Against a shorter baseline, even regular stalls could be chance.
const BASELINE_ROUNDS: u32 = ROUNDS_DEFAULT * EXTENSION_MAX;

type RatioOf = fn(&[f64], &[f64]) -> Ratio;

pub(crate) struct Comparison {
    base_name: String,
    /// The report in `--baseline`. `None` with `--against`.
    stored: Option<BenchmarkReport>,
    tolerance: f64,
}

impl Comparison {
    /// `None` if the command line asks for no comparison.
    pub(crate) fn prepare(cli: &Cli) -> Result<Option<Comparison>, String> {
        let (args, against) = (&cli.common.rounds, &cli.common.against.against);
        if !cli.common.compares() {
            if args.tolerance.is_some() || args.fail_if.iter().any(Threshold::needs_comparison) {
                return Err(
                    "--tolerance and --fail-if too-noisy need --baseline or --against".into()
                );
            }
            return Ok(None);
        }
        if cli.common.round_count() < ROUNDS_MIN {
            return Err(format!("a comparison needs at least --rounds={ROUNDS_MIN}"));
        }
        let (base_name, stored) = match &args.baseline {
            None => (against.join(","), None),
            Some(_) if !against.is_empty() => {
                return Err("use either --baseline or --against".into());
            }
            Some(file) => {
                let name = file.display().to_string();
                let stored = read_baseline(cli, file)
                    .map_err(|error| format!("--baseline: {name}: {error}"))?;
                (name, Some(stored))
            }
        };
        Ok(Some(Comparison { base_name, stored, tolerance: args.tolerance() }))
    }

    /// `other` has the rounds of `--against`.
    fn judge(&self, own: &[RoundReport], other: Option<&[RoundReport]>) -> ComparisonReport {
        let (base, ratio_of): (_, RatioOf) = match &self.stored {
            Some(stored) => (&stored.rounds[..], Ratio::of_independent),
            None => (other.unwrap_or_default(), Ratio::of_pairs),
        };
        let tolerance = self.tolerance;
        let metrics = metrics(base, own, ratio_of, tolerance);
        let stalls =
            names(own).into_iter().filter(|name| name.ends_with(SLOWEST)).filter_map(|name| {
                stalls::judge(name, &values_of(name, base), &values_of(name, own), tolerance)
            });
        let stalls = Vec::from_iter(stalls);
        let verdict =
            stalls.iter().map(|it| it.verdict).fold(verdict(&metrics, tolerance), Ord::max);
        ComparisonReport { base: self.base_name.clone(), tolerance, verdict, metrics, stalls }
    }

    /// Whether this run has more stalls than the base, but too few to rule out chance.
    pub(crate) fn suspects_stalls(
        &self,
        own: &[RoundReport],
        other: Option<&[RoundReport]>,
    ) -> bool {
        let comparison = self.judge(own, other);
        comparison.verdict == Verdict::TooNoisy && !comparison.stalls.is_empty()
    }

    /// Adds the baseline to `report`, and the verdict if the results of both sides are sound.
    pub(crate) fn add_to(&self, report: &mut BenchmarkReport, is_sound: bool) {
        let other = report.base.as_ref().map(|base| &base.rounds[..]);
        report.comparison = is_sound.then(|| self.judge(&report.rounds, other));
        report.base = report.base.take().or(self.stored.clone().map(Box::new));
        for name in names(&report.rounds) {
            let lacks = |it: &ComparisonReport| it.metrics.iter().all(|metric| metric.name != name);
            if let Some(kind) = kind_of_p50(name).filter(|_| report.comparison.iter().any(lacks)) {
                report.warnings.push(format!("{kind} is too rare to compare: raise --duration"));
            }
        }
        if let Some(noisy) = report.comparison.as_ref().filter(|it| it.verdict == Verdict::TooNoisy)
        {
            report.warnings.push(match noisy.stalls.first().map(stalls::describe) {
                Some(stalls) => {
                    format!("{stalls}, but that may be chance: raise --rounds on both sides")
                }
                None => {
                    "too noisy to compare: raise --rounds or --tolerance, or use a quieter machine"
                        .into()
                }
            });
        }
    }
}

fn read_baseline(cli: &Cli, file: &Path) -> Result<BenchmarkReport, String> {
    const REMEDY: &str =
        "record it with --rounds=60 --output=json, and redirect this run's output to another file";
    let text = read_text(file).map_err(|error| error.to_string())?;
    let base: BenchmarkReport = serde_json::from_str(&text)
        .map_err(|error| format!("it is not the report of a run ({error}); {REMEDY}"))?;
    let rounds_min = cli.common.rounds.rounds.map_or(BASELINE_ROUNDS, |it| it.min(BASELINE_ROUNDS));
    if base.rounds.len() < rounds_min as usize {
        return Err(format!("it has fewer than {rounds_min} rounds; {REMEDY}"));
    }
    let is_measured =
        |round: &RoundReport| [THROUGHPUT, P50, P99].iter().all(|it| round.contains_key(*it));
    if !base.has_only_failed_requests() || !base.rounds.iter().all(is_measured) {
        return Err(format!("that run has failed; {REMEDY}"));
    }
    if !base.rounds.iter().all(|round| round.contains_key(SLOWEST)) {
        return Err(format!("an earlier release has measured it; {REMEDY}"));
    }
    let differences = match cli.workload.name() {
        name if name == base.workload => settings::differences(&base.settings, &cli.settings),
        name => vec![format!("it was {}, and is {name}", base.workload)],
    };
    if !differences.is_empty() {
        let differences = differences.join("; ");
        return Err(format!(
            "the workload differs: {differences}. Use the same flags, or record a new baseline"
        ));
    }
    Ok(BenchmarkReport { base: None, comparison: None, ..base })
}

/// The figures of one round that are judged.
pub(crate) fn figures(report: &BenchmarkReport) -> RoundReport {
    let mut figures = RoundReport::from([(THROUGHPUT.into(), report.requests_per_second)]);
    // A round without a success has no latency, rather than the best possible one.
    if report.requests > 0 {
        figures.insert(P50.into(), report.latency.p50 as f64);
        figures.insert(P99.into(), report.latency.p99 as f64);
        figures.insert(SLOWEST.into(), report.latency.slowest as f64);
    }
    // With writes, the share of hits would depend on how far the run has got.
    if report.hits + report.misses >= report.requests.max(1) {
        figures.insert(HITS.into(), report.hits as f64 / (report.hits + report.misses) as f64);
    }
    // An event's delay begins at the response to its write, so slower writes would improve it.
    for kind in report.kinds.iter().filter(|kind| kind.name != KIND_EVENT && kind.count > 0) {
        figures.insert(format!("{} {P50}", kind.name), kind.latency.p50 as f64);
        if kind.count >= P99_SAMPLES_MIN {
            figures.insert(format!("{} {P99}", kind.name), kind.latency.p99 as f64);
        }
        figures.insert(format!("{} {SLOWEST}", kind.name), kind.latency.slowest as f64);
    }
    figures
}

/// Throughput and p50 depend on all requests. The other metrics depend on fewer, so they are
/// noisier, and have twice the tolerance.
fn is_main(name: &str) -> bool {
    name == THROUGHPUT || name == P50
}

fn kind_of_p50(name: &str) -> Option<&str> {
    name.strip_suffix(P50)?.strip_suffix(' ')
}

/// The figures that any round has. Those of a single kind would repeat the totals.
fn names(rounds: &[RoundReport]) -> BTreeSet<&str> {
    let mut names = BTreeSet::from_iter(rounds.iter().flat_map(|it| it.keys().map(String::as_str)));
    if names.iter().filter_map(|name| kind_of_p50(name)).count() == 1 {
        names.retain(|name| !name.contains(' '));
    }
    names
}

fn values_of(name: &str, rounds: &[RoundReport]) -> Vec<f64> {
    rounds.iter().filter_map(|round| round.get(name).copied()).collect()
}

/// Judges the metrics that enough rounds have.
fn metrics(
    base: &[RoundReport],
    own: &[RoundReport],
    ratio_of: RatioOf,
    tolerance: f64,
) -> Vec<ComparedMetric> {
    let judge = |name: &str| {
        let round_count = base.len() + own.len();
        let (base, own) = (values_of(name, base), values_of(name, own));
        let ratio = match base.len() + own.len() == round_count {
            true => ratio_of(&base, &own),
            // The other rounds had writes.
            false if name == HITS => return None,
            false => Some(Ratio::of_independent(&base, &own)).filter(|it| it.high.is_finite())?,
        };
        let verdict = match name {
            THROUGHPUT => ratio.inverse().verdict(tolerance),
            P50 => ratio.verdict(tolerance),
            // Both sides read the same keys.
            HITS if ratio.high < 1.0 => Verdict::Worse,
            HITS => Verdict::Same,
            _ => ratio.verdict_of_noisy_metric(2.0 * tolerance),
        };
        Some(ComparedMetric {
            name: name.into(),
            base: median(&base)?,
            value: median(&own)?,
            ratio,
            verdict,
        })
    };
    let overall = [THROUGHPUT, P50, P99];
    let of_kinds =
        names(own).into_iter().filter(|name| !overall.contains(name) && !name.ends_with(SLOWEST));
    overall.into_iter().chain(of_kinds).filter_map(judge).collect()
}

/// A loss in any metric outweighs all gains. A tail nearly always has a wide interval, so its noise
/// counts only if it seems to be beyond its tolerance.
fn verdict(metrics: &[ComparedMetric], tolerance: f64) -> Verdict {
    let has = |verdict, counts: &dyn Fn(&ComparedMetric) -> bool| {
        metrics.iter().any(|metric| metric.verdict == verdict && counts(metric))
    };
    if has(Verdict::Worse, &|_| true) {
        Verdict::Worse
    } else if metrics.iter().all(|metric| metric.name != P50)
        || has(Verdict::TooNoisy, &|it| {
            is_main(&it.name) || it.ratio.estimate > 1.0 + 2.0 * tolerance
        })
    {
        Verdict::TooNoisy
    } else if has(Verdict::Better, &|it| is_main(&it.name)) {
        Verdict::Better
    } else {
        Verdict::Same
    }
}

/// Says in which metrics the run is worse than its base, if in any.
pub(crate) fn losses(comparison: &ComparisonReport) -> Option<String> {
    let metrics = comparison.metrics.iter().filter(|metric| metric.verdict == Verdict::Worse);
    let metrics =
        metrics.map(|it| format!("{} is {:.2} times as high", it.name, it.ratio.estimate));
    let stalls =
        comparison.stalls.iter().find(|it| it.verdict == Verdict::Worse).map(stalls::describe);
    let worse = Vec::from_iter(metrics.take(3).chain(stalls)).join(", ");
    (!worse.is_empty()).then(|| format!("worse than the base: {worse}"))
}

pub(crate) fn verdict_line(comparison: &ComparisonReport) -> String {
    let ComparisonReport { base, tolerance, verdict, .. } = comparison;
    let percent = (tolerance * 1e6).round() / 1e4;
    format!("Verdict: {} (against {base}, with a tolerance of {percent}%)", verdict.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::seeded_random;

    const TOLERANCE: f64 = 0.1;

    /// Twenty rounds with 10% of noise, of which every tenth is disturbed. `factors` scale p50 and
    /// p99.
    fn rounds(seed: u64, factors: [f64; 2]) -> Vec<RoundReport> {
        let round = |nth: u64| {
            let random = |draw| seeded_random(seed, 3 * nth + draw) as f64 / u64::MAX as f64;
            let speed = (0.95 + 0.1 * random(0)) * if random(1) < 0.1 { 1.3 } else { 1.0 };
            let p50 = 1e6 * speed * factors[0];
            let p99 = 3e6 * speed * (1.0 + random(2)) * factors[1];
            RoundReport::from([
                (THROUGHPUT.into(), 1e9 / p50),
                (P50.into(), p50),
                (P99.into(), p99),
            ])
        };
        (0..20).map(round).collect()
    }

    #[test]
    fn planted_faults_are_found_and_equal_clusters_pass() {
        for ratio_of in [Ratio::of_pairs, Ratio::of_independent] {
            let count = |factors, wanted| {
                let judged = |seed: &u64| {
                    let (base, own) = (rounds(2 * seed, [1.0; 2]), rounds(2 * seed + 1, factors));
                    verdict(&metrics(&base, &own, ratio_of, TOLERANCE), TOLERANCE)
                };
                (0..200).filter(|seed| judged(seed) == wanted).count()
            };
            assert!(count([1.2, 1.2], Verdict::Worse) >= 180);
            assert!(count([1.0, 4.0], Verdict::Worse) >= 180);
            assert!(count([0.5, 4.0], Verdict::Worse) >= 180, "a gain excuses no loss");
            assert!(count([0.5, 0.5], Verdict::Better) >= 180);
            assert!(count([1.0, 1.0], Verdict::Worse) <= 2);
            assert!(count([1.0, 1.0], Verdict::Same) >= 160);
        }
    }

    #[test]
    fn a_kind_is_judged_by_the_rounds_that_have_it() {
        let [base, own] = [(0_u64, 1.0), (1, 8.0)].map(|(seed, factor)| {
            let mut rounds = rounds(seed, [1.0; 2]);
            for (nth, round) in (seed..).zip(&mut rounds) {
                let p50 = round[P50];
                round.insert("get p50".into(), p50);
                round.extend((nth % 3 > 0).then(|| ("list p50".into(), factor * p50)));
            }
            rounds
        });
        let metrics = metrics(&base, &own, Ratio::of_pairs, TOLERANCE);
        let worse = metrics.iter().filter(|metric| metric.verdict == Verdict::Worse);
        assert_eq!(Vec::from_iter(worse.map(|metric| &metric.name)), ["list p50"]);
    }
}
