//! `--disasters` and `--network`: runs seeds, and adds up the events that they count.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use crate::seed::SEED;

type EventCounts = BTreeMap<&'static str, u64>;
type RunSeed<V> = fn(u64) -> Result<EventCounts, V>;

/// Succeeds if no seed has a violation.
pub(crate) fn run(seeds: Range<u64>, threads: usize, run_seed: RunSeed<impl Display>) -> ExitCode {
    let begun = Instant::now();
    let outcomes: Vec<_> = thread::scope(|scope| {
        let start = |first| {
            let own = seeds.clone().skip(first).step_by(threads);
            scope.spawn(move || work(own, run_seed))
        };
        let running: Vec<_> = (0..threads).map(start).collect();
        running.into_iter().map(|thread| thread.join().expect("a seed has panicked")).collect()
    });
    let mut sum = EventCounts::new();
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

/// Prints each violation, and returns whether there was one.
fn work(seeds: impl Iterator<Item = u64>, run_seed: RunSeed<impl Display>) -> (EventCounts, bool) {
    let mut sum = EventCounts::new();
    let mut has_found = false;
    for seed in seeds {
        SEED.set(seed);
        match run_seed(seed) {
            Ok(counts) => add(&mut sum, counts),
            Err(violation) => {
                println!("seed {seed}: {violation}");
                has_found = true;
            }
        }
    }
    (sum, has_found)
}

fn add(sum: &mut EventCounts, counts: EventCounts) {
    for (event, count) in counts {
        *sum.entry(event).or_default() += count;
    }
}
