//! `--disasters`: runs the seeds of [`urd_verify::simulator::disasters`].

use std::ops::Range;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use urd_verify::simulator::disasters::{self, Bug, DisasterCounts};

use crate::seed::SEED;

/// Succeeds if no seed has a violation.
pub(crate) fn run(seeds: Range<u64>, threads: usize) -> ExitCode {
    let begun = Instant::now();
    let outcomes: Vec<_> = thread::scope(|scope| {
        let start = |first| {
            let own = seeds.clone().skip(first).step_by(threads);
            scope.spawn(move || work(own))
        };
        let running: Vec<_> = (0..threads).map(start).collect();
        running.into_iter().map(|thread| thread.join().expect("a seed has panicked")).collect()
    });
    let mut sum = DisasterCounts::new();
    let mut is_violated = false;
    for (counts, has_found) in outcomes {
        add(&mut sum, counts);
        is_violated |= has_found;
    }
    if !is_violated {
        sum.iter().for_each(|(event, count)| println!("{count:>9} {event}"));
        println!("nothing was violated in seeds {seeds:?}, in {:.1?}", begun.elapsed());
    }
    if is_violated { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

pub(crate) fn print_history(seed: u64, bug: Option<Bug>) {
    SEED.set(seed);
    disasters::history(seed, bug).iter().for_each(|line| println!("{line}"));
}

/// Prints each violation, and returns whether there was one.
fn work(seeds: impl Iterator<Item = u64>) -> (DisasterCounts, bool) {
    let mut sum = DisasterCounts::new();
    let mut has_found = false;
    for seed in seeds {
        SEED.set(seed);
        match disasters::run(seed) {
            Ok(counts) => add(&mut sum, counts),
            Err(violation) => {
                println!("seed {seed}: {violation}");
                has_found = true;
            }
        }
    }
    (sum, has_found)
}

fn add(sum: &mut DisasterCounts, counts: DisasterCounts) {
    for (event, count) in counts {
        *sum.entry(event).or_default() += count;
    }
}
