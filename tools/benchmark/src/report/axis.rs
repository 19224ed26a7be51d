//! Where values are on an axis, and its ticks.

use super::unit::{self, Unit};

/// Maximum number of intervals into which ticks divide a linear axis.
const TICK_INTERVALS_MAX: f64 = 5.0;

/// The lowest latency that a logarithmic axis shows, in nanoseconds: 10 µs.
const LATENCY_NS_MIN: f64 = 1e4;

/// A vertical axis.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Axis {
    pub(super) unit: Unit,
    scale: Scale,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Scale {
    Linear { top: f64, step: f64 },
    Logarithmic { bottom: f64, top: f64 },
}

impl Axis {
    /// A linear axis from 0 to a round number above all `values`.
    pub(super) fn linear(unit: Unit, values: impl Iterator<Item = f64>) -> Axis {
        let highest = values.fold(0.0, f64::max);
        let step = round_step(highest);
        let top = (highest / step).ceil().max(1.0) * step;
        Axis { unit, scale: Scale::Linear { top, step } }
    }

    /// A logarithmic axis with round bounds around `values`. Values below `LATENCY_NS_MIN`, such as
    /// zero, are drawn at the bottom.
    pub(super) fn logarithmic(unit: Unit, values: impl Iterator<Item = f64> + Clone) -> Axis {
        let lowest = values.clone().fold(f64::INFINITY, f64::min).max(LATENCY_NS_MIN);
        let highest = values.fold(lowest, f64::max);
        let (bottom, top) = if lowest.is_finite() {
            (round_below(lowest), round_above(highest))
        } else {
            // There are no values, so any range will do.
            (1.0, 10.0)
        };
        Axis { unit, scale: Scale::Logarithmic { bottom, top } }
    }

    /// The position of a value on the axis: 0 at the bottom, 1 at the top.
    pub(super) fn position(&self, value: f64) -> f64 {
        let position = match self.scale {
            Scale::Linear { top, .. } => value / top,
            Scale::Logarithmic { bottom, top } => {
                (value.max(bottom) / bottom).ln() / (top / bottom).ln()
            }
        };
        position.clamp(0.0, 1.0)
    }

    /// The position of each tick, from 0 to 1, and its label.
    pub(super) fn ticks(&self) -> Vec<(f64, String)> {
        let values: Vec<f64> = match self.scale {
            Scale::Linear { top, step } => {
                (0..=(top / step).round() as usize).map(|nth| nth as f64 * step).collect()
            }
            Scale::Logarithmic { bottom, top } => {
                // Each of `digits` times each power of ten, as far as the axis reaches. The margins
                // absorb rounding errors.
                let ticks_with_digits = |digits: &[f64]| -> Vec<f64> {
                    let powers = (0..=14).map(|exponent| 10_f64.powi(exponent));
                    let values =
                        powers.flat_map(|power| digits.iter().map(move |digit| digit * power));
                    values
                        .filter(|&value| value >= bottom * 0.999 && value <= top * 1.001)
                        .collect()
                };
                let fine_ticks = ticks_with_digits(&[1.0, 2.0, 5.0]);
                if fine_ticks.len() <= 8 { fine_ticks } else { ticks_with_digits(&[1.0]) }
            }
        };
        values
            .into_iter()
            .map(|value| (self.position(value), self.unit.tick_label(value)))
            .collect()
    }
}

/// The power of ten at or below a positive `value`.
fn power_below(value: f64) -> f64 {
    10_f64.powf(value.log10().floor())
}

/// The largest number up to `value` that is 1, 2 or 5 times a power of ten.
fn round_below(value: f64) -> f64 {
    let power = power_below(value);
    [5.0, 2.0, 1.0]
        .into_iter()
        .map(|digit| digit * power)
        .find(|&round| round <= value)
        .unwrap_or(power)
}

/// The smallest number above `value` that is 1, 2 or 5 times a power of ten.
fn round_above(value: f64) -> f64 {
    let power = power_below(value);
    let above = [2.0, 5.0].into_iter().map(|digit| digit * power).find(|&round| round > value);
    above.unwrap_or(power * 10.0)
}

/// The smallest tick spacing (1, 2, 2.5 or 5 times a power of ten) that reaches `highest` within
/// `TICK_INTERVALS_MAX`.
fn round_step(highest: f64) -> f64 {
    if highest <= 0.0 {
        return 1.0;
    }
    let exact_step = highest / TICK_INTERVALS_MAX;
    let power = power_below(exact_step);
    let round_steps = [1.0, 2.0, 2.5, 5.0].into_iter().map(|digit| digit * power);
    // The factor 0.999 absorbs rounding errors.
    round_steps.into_iter().find(|&round| round >= exact_step * 0.999).unwrap_or(power * 10.0)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum HorizontalAxis {
    /// A time axis from the start of the run to the given number of seconds.
    Seconds(f64),
    /// A percentile axis up to the given number of nines: 3 ends at 99.9 %.
    Nines(usize),
}

impl HorizontalAxis {
    /// The position of each tick, from 0 to 1, and its label.
    pub(super) fn ticks(self) -> Vec<(f64, String)> {
        match self {
            HorizontalAxis::Seconds(end_seconds) => {
                // Prefer steps that are round on a clock. Very short and very long runs get a round
                // decimal step.
                const STEP_SECONDS: [f64; 13] = [
                    1.0, 2.0, 5.0, 10.0, 15.0, 30.0, 60.0, 120.0, 300.0, 600.0, 900.0, 1800.0,
                    3600.0,
                ];
                let clock_step = STEP_SECONDS
                    .into_iter()
                    .find(|step| end_seconds / step < TICK_INTERVALS_MAX + 1.0);
                let step = match clock_step {
                    Some(step) if end_seconds >= 1.0 => step,
                    _ => round_step(end_seconds),
                };
                let ticks = (0..=(end_seconds / step) as usize).map(|nth| nth as f64 * step);
                ticks
                    .map(|seconds| {
                        (
                            seconds / end_seconds.max(f64::EPSILON),
                            unit::format_time_tick(seconds, end_seconds),
                        )
                    })
                    .collect()
            }
            HorizontalAxis::Nines(nines) => {
                // The axis is logarithmic: each further nine (90, 99, 99.9) takes the same width.
                // The median lies at log10(2) nines.
                let median_tick = (2_f64.log10() / nines as f64, "50".to_owned());
                let label = |nth| match nth {
                    1 => "90".to_owned(),
                    2 => "99".to_owned(),
                    _ => format!("99.{}", "9".repeat(nth - 2)),
                };
                let nine_ticks = (1..=nines).map(|nth| (nth as f64 / nines as f64, label(nth)));
                [median_tick].into_iter().chain(nine_ticks).collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(ticks: Vec<(f64, String)>) -> String {
        ticks.into_iter().map(|(_, label)| label).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn axes_end_at_round_numbers() {
        let linear = |highest| labels(Axis::linear(Unit::PerSecond, [highest].into_iter()).ticks());
        assert_eq!(linear(48_231.0), "0|10k|20k|30k|40k|50k");
        assert_eq!(linear(7.2), "0|2|4|6|8");
        assert_eq!(linear(0.0), "0|1");
        let times = |values: &[f64]| {
            labels(Axis::logarithmic(Unit::Nanoseconds, values.iter().copied()).ticks())
        };
        assert_eq!(times(&[230_000.0, 1_400_000.0]), "200 µs|500 µs|1 ms|2 ms");
        assert_eq!(times(&[3000.0, 2e9]), "10 µs|100 µs|1 ms|10 ms|100 ms|1 s");
        assert_eq!(times(&[]), "1 ns|2 ns|5 ns|10 ns");
    }

    #[test]
    fn times_and_percentiles_have_their_names() {
        let times = |end| labels(HorizontalAxis::Seconds(end).ticks());
        assert_eq!(times(10.3), "0 s|2 s|4 s|6 s|8 s|10 s");
        assert_eq!(times(0.4), "0 s|0.1 s|0.2 s|0.3 s|0.4 s");
        assert_eq!(times(75.0), "0:00|0:15|0:30|0:45|1:00|1:15");
        assert_eq!(times(3600.0), "0:00|15:00|30:00|45:00|60:00");
        assert_eq!(labels(HorizontalAxis::Nines(3).ticks()), "50|90|99|99.9");
    }
}
