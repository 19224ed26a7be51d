//! `--baseline` and `--against`: judges the rounds of a run against those of a base.
//!
//! [`urd_tools::ratio`] has the statistics.

use std::path::Path;

use urd_base::files::read_text;
use urd_tools::ratio::{ROUNDS_MIN, Ratio, Verdict};
use urd_tools::report::{BenchmarkReport, ComparedMetric, ComparisonReport, RoundReport};
use urd_tools::statistics::median;

use crate::cli::Cli;
use crate::scenarios::watching::KIND_EVENT;
use crate::settings;
use crate::threshold::Threshold;

pub(crate) const THROUGHPUT: &str = "throughput";
pub(crate) const HITS: &str = "hits";
const P50: &str = "p50";
const P99: &str = "p99";
const SLOWEST: &str = "slowest";
/// A kind of request with fewer samples in a round is not judged.
const KIND_SAMPLES_MIN: u64 = 100;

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
    fn metrics(&self, own: &[RoundReport], other: Option<&[RoundReport]>) -> Vec<ComparedMetric> {
        match &self.stored {
            Some(stored) => metrics(&stored.rounds, own, Ratio::of_independent, self.tolerance),
            None => metrics(other.unwrap_or_default(), own, Ratio::of_pairs, self.tolerance),
        }
    }

    /// Whether this run has more stalls than the base, but too few to rule out chance.
    pub(crate) fn suspects_stalls(
        &self,
        own: &[RoundReport],
        other: Option<&[RoundReport]>,
    ) -> bool {
        has_undecided_stalls(&self.metrics(own, other))
    }

    /// Adds the baseline to `report`, and the verdict if the results of both sides are sound.
    pub(crate) fn add_to(&self, report: &mut BenchmarkReport, is_sound: bool) {
        let metrics = self.metrics(&report.rounds, report.base.as_ref().map(|it| &it.rounds[..]));
        report.base = report.base.take().or(self.stored.clone().map(Box::new));
        if !is_sound {
            return;
        }
        let (base, tolerance) = (self.base_name.clone(), self.tolerance);
        let verdict = verdict(&metrics, tolerance);
        if verdict == Verdict::TooNoisy {
            report.warnings.push(match has_undecided_stalls(&metrics) {
                true => "this run stalls more than the base, but too rarely to rule out chance: raise --rounds".into(),
                false => "too noisy to compare: raise --rounds or --tolerance, or use a quieter machine".into(),
            });
        }
        report.comparison = Some(ComparisonReport { base, tolerance, verdict, metrics });
    }
}

fn has_undecided_stalls(metrics: &[ComparedMetric]) -> bool {
    metrics.iter().all(|metric| metric.verdict != Verdict::Worse)
        && metrics.iter().any(|it| it.name.ends_with(SLOWEST) && it.verdict == Verdict::TooNoisy)
}

fn read_baseline(cli: &Cli, file: &Path) -> Result<BenchmarkReport, String> {
    const REMEDY: &str =
        "record it with --rounds=20 --output=json, and redirect this run's output to another file";
    let text = read_text(file).map_err(|error| error.to_string())?;
    let base: BenchmarkReport = serde_json::from_str(&text)
        .map_err(|error| format!("it is not the report of a run ({error}); {REMEDY}"))?;
    if base.rounds.len() < ROUNDS_MIN as usize {
        return Err(format!("it has fewer than {ROUNDS_MIN} rounds; {REMEDY}"));
    }
    let is_measured =
        |round: &RoundReport| [THROUGHPUT, P50, P99].iter().all(|it| round.contains_key(*it));
    if !base.has_only_failed_requests() || !base.rounds.iter().all(is_measured) {
        return Err(format!("that run has failed; {REMEDY}"));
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
    if report.hits + report.misses > 0 && report.kinds.len() == 1 {
        figures.insert(HITS.into(), report.hits as f64 / (report.hits + report.misses) as f64);
    }
    // A single kind would repeat the totals. An event's delay begins at the response to its write, so
    // slower writes would improve it.
    let kinds = report.kinds.iter().filter(|kind| {
        report.kinds.len() > 1 && kind.name != KIND_EVENT && kind.count >= KIND_SAMPLES_MIN
    });
    for kind in kinds {
        figures.insert(format!("{} {P50}", kind.name), kind.latency.p50 as f64);
        figures.insert(format!("{} {P99}", kind.name), kind.latency.p99 as f64);
        figures.insert(format!("{} {SLOWEST}", kind.name), kind.latency.slowest as f64);
    }
    figures
}

/// Throughput and p50 depend on all requests. The other metrics depend on fewer, so they are
/// noisier, and have twice the tolerance.
fn is_main(name: &str) -> bool {
    name == THROUGHPUT || name == P50
}

/// Judges the metrics that all rounds have.
fn metrics(
    base: &[RoundReport],
    own: &[RoundReport],
    ratio_of: fn(&[f64], &[f64]) -> Ratio,
    tolerance: f64,
) -> Vec<ComparedMetric> {
    let judge = |name: &str| {
        let values =
            |rounds: &[RoundReport]| rounds.iter().map(|it| it.get(name).copied()).collect();
        let (base, own): (Vec<f64>, Vec<f64>) = Option::zip(values(base), values(own))?;
        if name.ends_with(SLOWEST) {
            return judge_stalls(name, &base, &own, 1.0 + 2.0 * tolerance);
        }
        let ratio = ratio_of(&base, &own);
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
    let overall = [THROUGHPUT, P50, P99, SLOWEST];
    let of_kinds = own[0].keys().map(String::as_str).filter(|name| !overall.contains(name));
    overall.into_iter().chain(of_kinds).filter_map(judge).collect()
}

/// Stalls that hit a minority of the rounds change no median, so the slowest latencies are judged by
/// their mean. `limit` is the highest ratio to accept.
fn judge_stalls(name: &str, base: &[f64], own: &[f64], limit: f64) -> Option<ComparedMetric> {
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    let ratio = Ratio::of_means(base, own);
    // One stall may be an accident of the machine.
    let worst = own.iter().copied().reduce(f64::max)?;
    let mean_of_rest = mean(own) - worst / own.len() as f64;
    let verdict = match ratio.low > limit {
        true => Verdict::Worse,
        false if mean_of_rest > 2.0 * limit * mean(base) => Verdict::TooNoisy,
        false => Verdict::Same,
    };
    let metric =
        ComparedMetric { name: name.into(), base: mean(base), value: mean(own), ratio, verdict };
    (!base.is_empty()).then_some(metric)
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
    let describe = |ComparedMetric { name, ratio, .. }: &ComparedMetric| {
        let note = if name.ends_with(SLOWEST) { " (it stalls)" } else { "" };
        format!("{name} is {:.2} times as high{note}", ratio.estimate)
    };
    let worse = comparison.metrics.iter().filter(|metric| metric.verdict == Verdict::Worse);
    let worse = Vec::from_iter(worse.take(3).map(describe)).join(", ");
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

    /// The verdict on clusters that stall in these shares of their rounds, with the further rounds that
    /// a suspicion causes.
    fn verdict_on_stalls(seed: u64, shares: [f64; 2]) -> Verdict {
        let side = |side: u64, count: u64| {
            let mut rounds = Vec::from_iter(
                (0..count).flat_map(|it| rounds(6 * seed + 3 * side + it, [1.0; 2])),
            );
            for (nth, round) in (0..).zip(&mut rounds) {
                let stalls = (seeded_random(!(2 * seed + side), nth) as f64)
                    < shares[side as usize] * u64::MAX as f64;
                round.insert(SLOWEST.into(), if stalls { 5e8 } else { 2.0 * round[P99] });
            }
            rounds
        };
        let judged = (1..=3)
            .map(|count| metrics(&side(0, count), &side(1, count), Ratio::of_pairs, TOLERANCE));
        let judged = Vec::from_iter(judged);
        verdict(judged.iter().find(|it| !has_undecided_stalls(it)).unwrap_or(&judged[2]), TOLERANCE)
    }

    #[test]
    fn stalls_in_a_minority_of_the_rounds_are_found_unless_both_sides_have_them() {
        let worse = |shares| {
            (0..100).filter(|seed| verdict_on_stalls(*seed, shares) == Verdict::Worse).count()
        };
        assert!(worse([0.0, 0.25]) >= 90, "{}", worse([0.0, 0.25]));
        for share in [0.0, 0.03, 0.1, 0.3] {
            assert!(worse([share; 2]) <= 2, "{share}");
        }
    }
}
