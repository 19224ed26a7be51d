//! Rounds that alternate the order of the programs, and the rule for when noise dominates a figure.

use std::io;

use urd_tools::statistics::Sample;

use crate::noise;
use crate::table::rounded;

/// A figure is noisy if its rounds, or the machine's speed, differ by more than this factor.
const SPREAD_MAX: f64 = 1.5;
/// Added if any figure is noisy.
const EXTRA_ROUNDS: u32 = 2;

#[derive(Clone, Copy)]
pub struct Repetition {
    pub rounds: u32,
}

/// All rounds of some rows of a table.
pub struct Measured {
    /// By program, round and row. A figure is NaN if its round has none.
    figures: Vec<Vec<Vec<f64>>>,
    /// The machine's speed before the first measurement, and after each.
    speeds: Vec<f64>,
}

impl Repetition {
    /// `measure` returns a figure for each row.
    pub fn run<P>(
        self,
        programs: &[P],
        mut measure: impl FnMut(&P) -> io::Result<Vec<f64>>,
    ) -> io::Result<Measured> {
        let mut measured =
            Measured { figures: vec![Vec::new(); programs.len()], speeds: vec![noise::speed()?] };
        let mut order: Vec<usize> = (0..programs.len()).collect();
        for round in 0..self.rounds + EXTRA_ROUNDS {
            // A single round is a first impression, and has no spread to judge.
            if round == self.rounds && (round == 1 || !measured.has_noisy_row()) {
                break;
            }
            for &nth in &order {
                measured.figures[nth].push(measure(&programs[nth])?);
                measured.speeds.push(noise::speed()?);
            }
            order.reverse();
        }
        Ok(measured)
    }
}

impl Measured {
    pub fn sample(&self, program: usize, row: usize) -> Option<Sample> {
        Sample::of(
            self.figures[program]
                .iter()
                .map(|round| round[row])
                .filter(|it| !it.is_nan())
                .collect(),
        )
    }

    fn has_noisy_row(&self) -> bool {
        (0..self.figures[0][0].len()).any(|row| self.is_noisy(row))
    }

    fn is_noisy(&self, row: usize) -> bool {
        let samples = (0..self.figures.len()).filter_map(|program| self.sample(program, row));
        let mut series = samples.map(|sample| sample.values).chain([self.speeds.clone()]);
        self.figures[0].len() > 1 && series.any(|values| spread(values) > SPREAD_MAX)
    }

    /// Noise must not hide a difference that all rounds agree on.
    fn is_omitted(&self, row: usize) -> bool {
        let is_clear =
            |(first, last): (Sample, Sample)| first.max < last.min || last.max < first.min;
        self.is_noisy(row) && !self.first_and_last(row).is_some_and(is_clear)
    }

    fn first_and_last(&self, row: usize) -> Option<(Sample, Sample)> {
        self.sample(0, row).zip(self.sample(self.figures.len() - 1, row))
    }

    /// Each program's median. The cells are empty if noise dominates the row.
    pub fn cells(&self, row: usize) -> Vec<String> {
        let cell = |program| {
            let sample = self.sample(program, row).filter(|_| !self.is_omitted(row));
            sample.map(|it| rounded(it.median)).unwrap_or_default()
        };
        (0..self.figures.len()).map(cell).collect()
    }

    /// The last program's median divided by the first one's.
    pub fn ratio_cell(&self, row: usize) -> String {
        match self.first_and_last(row) {
            Some((first, last)) if !self.is_omitted(row) => rounded(last.median / first.median),
            _ => String::new(),
        }
    }
}

/// The greatest value divided by the least, without the outer fifth on each side. So among five
/// rounds, one that was disturbed does not count.
fn spread(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let outer = values.len() / 5;
    let (least, greatest) = (values[outer], values[values.len() - 1 - outer]);
    if greatest == least { 1.0 } else { greatest / least }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(etcd: &[f64], speeds: &[f64]) -> Measured {
        let rounds = |values: &[f64]| values.iter().map(|value| vec![*value]).collect();
        Measured {
            figures: vec![rounds(etcd), rounds(&vec![200.0; etcd.len()])],
            speeds: speeds.to_vec(),
        }
    }

    #[test]
    fn one_slow_round_is_repeated_and_then_outvoted() {
        assert!(measured(&[100.0, 30.0, 110.0], &[1.0]).has_noisy_row());
        let repeated = measured(&[100.0, 30.0, 110.0, 100.0, 105.0], &[1.0, 1.1]);
        assert_eq!(repeated.cells(0), ["100", "200"]);
        assert_eq!(repeated.ratio_cell(0), "2.00");
    }

    #[test]
    fn a_row_that_stays_noisy_is_omitted_unless_all_rounds_agree() {
        let machine = measured(&[190.0, 210.0, 200.0, 200.0, 200.0], &[1.0, 2.0]);
        for noisy in [measured(&[300.0, 30.0, 110.0, 30.0, 105.0], &[1.0]), machine] {
            assert_eq!(
                (noisy.cells(0), noisy.ratio_cell(0)),
                (vec![String::new(); 2], String::new())
            );
        }
        assert_eq!(measured(&[10.0, 3.0, 11.0, 3.0, 10.0], &[1.0]).ratio_cell(0), "20.0");
    }

    #[test]
    fn the_programs_take_turns_at_being_first() {
        let mut order = String::new();
        let repetition = Repetition { rounds: 2 };
        let noisy = |program: &char| {
            order.push(*program);
            Ok(vec![10_f64.powi(order.len() as i32)])
        };
        repetition.run(&['a', 'b'], noisy).unwrap();
        assert_eq!(order, "abbaabba");
    }
}
