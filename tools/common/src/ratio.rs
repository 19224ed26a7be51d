//! The rule by which `benchmark` and `regress` judge a metric for which lower is better.
//!
//! The ratio of head to base is the Hodges-Lehmann estimate, with the interval of the Wilcoxon
//! tests. They use ranks, so a few disturbed rounds change little, and no distribution is assumed.

use serde::{Deserialize, Serialize};

use crate::statistics::median;

/// Standard deviations on each side of an interval with a confidence of 99 %.
const DEVIATIONS: f64 = 2.576;

/// With fewer rounds, an interval has no bounds.
pub const ROUNDS_MIN: u32 = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The interval is below 1, and the ratio is beyond the tolerance.
    Better,
    /// The interval excludes a loss of twice the tolerance.
    Same,
    TooNoisy,
    /// The interval is above 1, and the ratio is beyond the tolerance.
    Worse,
}

impl Verdict {
    pub fn name(self) -> &'static str {
        ["better", "same", "too noisy", "worse"][self as usize]
    }
}

/// Head to base.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ratio {
    pub estimate: f64,
    pub low: f64,
    pub high: f64,
}

impl Ratio {
    /// For rounds that measured both at the same time, so that a disturbance of the machine affects
    /// both.
    pub fn of_pairs(base: &[f64], head: &[f64]) -> Ratio {
        let logs: Vec<f64> = base.iter().zip(head).map(|(base, head)| log(*base, *head)).collect();
        let means = logs.iter().enumerate().flat_map(|(first, one)| {
            logs[first..].iter().map(move |other| f64::midpoint(*one, *other))
        });
        let count = logs.len() as f64;
        Self::of(means.collect(), count * (count + 1.0) * (2.0 * count + 1.0) / 24.0)
    }

    /// For rounds of different times.
    pub fn of_independent(base: &[f64], head: &[f64]) -> Ratio {
        let logs = base.iter().flat_map(|base| head.iter().map(|head| log(*base, *head)));
        let one = base.len() as f64;
        let other = head.len() as f64;
        Self::of(logs.collect(), one * other * (one + other + 1.0) / 12.0)
    }

    /// `variance` is that of the test's rank sum. With too few rounds the interval has no bounds.
    fn of(mut logs: Vec<f64>, variance: f64) -> Ratio {
        logs.sort_by(f64::total_cmp);
        let outside = (logs.len() as f64 / 2.0 - DEVIATIONS * variance.sqrt() - 0.5).floor();
        let estimate = median(&logs).map_or(1.0, f64::exp);
        if outside < 0.0 {
            return Ratio { estimate, low: 0.0, high: f64::INFINITY };
        }
        let low = logs[outside as usize];
        let high = logs[logs.len() - 1 - outside as usize];
        Ratio { estimate, low: low.exp(), high: high.exp() }
    }

    pub fn verdict(self, tolerance: f64) -> Verdict {
        if self.low > 1.0 && self.estimate > 1.0 + tolerance {
            Verdict::Worse
        } else if self.high < 1.0 && self.inverse().estimate > 1.0 + tolerance {
            Verdict::Better
        } else if self.high < 1.0 + 2.0 * tolerance {
            Verdict::Same
        } else {
            Verdict::TooNoisy
        }
    }

    /// For a metric that few requests decide, such as a tail latency. Among many of those, one is
    /// often above 1 by chance, so the whole interval must be beyond the tolerance.
    pub fn verdict_of_noisy_metric(self, tolerance: f64) -> Verdict {
        match self.verdict(tolerance) {
            Verdict::Worse if self.low <= 1.0 + tolerance => Verdict::TooNoisy,
            verdict => verdict,
        }
    }

    /// Base to head.
    #[must_use]
    pub fn inverse(self) -> Ratio {
        Ratio { estimate: self.estimate.recip(), low: self.high.recip(), high: self.low.recip() }
    }
}

fn log(base: f64, head: f64) -> f64 {
    (head.max(f64::MIN_POSITIVE) / base.max(f64::MIN_POSITIVE)).ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLERANCE: f64 = 0.05;
    const ROUNDS: usize = 12;

    #[test]
    fn a_steady_difference_is_judged_by_the_tolerance() {
        for (head, verdict) in [
            (95.0, Verdict::Better),
            (96.0, Verdict::Same),
            (104.9, Verdict::Same),
            (105.1, Verdict::Worse),
        ] {
            for of in [Ratio::of_pairs, Ratio::of_independent] {
                assert_eq!(of(&[100.0; ROUNDS], &[head; ROUNDS]).verdict(TOLERANCE), verdict);
            }
        }
    }

    #[test]
    fn few_rounds_decide_nothing() {
        for rounds in 0..=ROUNDS_MIN as usize {
            let ratio = Ratio::of_pairs(&vec![100.0; rounds], &vec![200.0; rounds]);
            let is_decided = ratio.verdict(TOLERANCE) != Verdict::TooNoisy;
            assert_eq!(is_decided, rounds == ROUNDS_MIN as usize, "{rounds}");
        }
    }

    #[test]
    fn drift_of_the_machine_cancels_out_in_pairs_only() {
        let base: Vec<f64> = (1..=ROUNDS).map(|round| 100.0 * round as f64).collect();
        let slower: Vec<f64> = base.iter().map(|value| value * 1.1).collect();
        assert_eq!(Ratio::of_pairs(&base, &base).verdict(TOLERANCE), Verdict::Same);
        assert_eq!(Ratio::of_pairs(&base, &slower).verdict(TOLERANCE), Verdict::Worse);
        assert_eq!(Ratio::of_independent(&base, &slower).verdict(TOLERANCE), Verdict::TooNoisy);
    }

    #[test]
    fn the_interval_has_the_true_ratio_in_99_of_100_runs() {
        let mut rng = fastrand::Rng::with_seed(3);
        let mut rounds = |slowdown: f64| -> Vec<f64> {
            // Some noise, and every tenth round is disturbed.
            let round = |_| (0.95 + 0.1 * rng.f64()) * if rng.u8(..10) == 0 { 1.5 } else { 1.0 };
            (0..ROUNDS).map(round).map(|value| value * slowdown).collect()
        };
        for of in [Ratio::of_pairs, Ratio::of_independent] {
            let ratios = (0..2000).map(|_| of(&rounds(1.0), &rounds(1.1)));
            let missed = ratios.filter(|ratio| !(ratio.low..=ratio.high).contains(&1.1)).count();
            assert!((1..=25).contains(&missed), "{missed}");
        }
    }
}
