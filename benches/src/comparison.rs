//! Runs one load on several programs, in rounds that alternate their order. So slow changes of the
//! machine affect all alike.

use std::io;
use std::path::Path;

use crate::cluster::{Program, Security};
use crate::floor;
use crate::trial::{LoadGenerator, Trial};
use crate::workload::Workload;
use urd_tools::statistics::Sample;

pub struct Comparison<'a> {
    pub programs: &'a [Program],
    pub generator: &'a LoadGenerator,
    /// The directory for data.
    pub root: &'a Path,
    pub rounds: u32,
    pub members: usize,
    pub security: Security,
}

/// The trials of one load, one for each round.
pub struct Trials {
    /// In the order of the programs.
    pub programs: Vec<Vec<Trial>>,
    /// The trials of [bare members](floor). Empty if they cannot run the load.
    pub bare: Vec<Trial>,
}

/// One figure of all `trials`. `None` if there are none.
pub fn sample(trials: &[Trial], figure: fn(&Trial) -> f64) -> Option<Sample> {
    Sample::of(trials.iter().map(figure).collect())
}

impl Comparison<'_> {
    pub fn run(&self, workload: &Workload) -> io::Result<Trials> {
        let mut trials =
            Trials { programs: vec![Vec::new(); self.programs.len()], bare: Vec::new() };
        let mut order: Vec<usize> = (0..self.programs.len()).collect();
        for round in 1..=self.rounds {
            for &nth in &order {
                let program = &self.programs[nth];
                let trial = self.generator.trial(
                    program,
                    workload,
                    self.root,
                    self.members,
                    self.security,
                )?;
                eprintln!(
                    "{}, round {round}/{}, {}: {:.0}/s, p50 {:.0} us, {:.1} us CPU",
                    workload.name,
                    self.rounds,
                    program.name,
                    trial.requests_per_second,
                    trial.p50_us,
                    trial.server_cpu_us_per_request
                );
                trials.programs[nth].push(trial);
            }
            if workload.has_floor() {
                trials.bare.push(floor::measure(self.root, self.members, workload)?);
            }
            order.reverse();
        }
        Ok(trials)
    }
}
