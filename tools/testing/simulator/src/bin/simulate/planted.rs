//! `--canary`, `--bug` and `--uploader-bug`: searches for a seed that finds a planted bug.

use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Instant;
use std::{panic, thread};

use urd_simulator::{PlantedBug, SeedVerdict};

use crate::seed::SEED;

pub(crate) struct SeedSearch {
    pub(crate) seeds: Range<u64>,
    /// No seed begins after this time.
    pub(crate) until: Option<Instant>,
    pub(crate) threads: usize,
}

impl SeedSearch {
    /// Succeeds if a seed finds `bug`. `explain` gets the violation that has ended the search.
    pub(crate) fn find<B>(&self, bug: B, explain: impl Fn(&B::Violation)) -> ExitCode
    where
        B: PlantedBug<Violation: Send> + Sync,
    {
        let next = AtomicU64::new(self.seeds.start);
        let end = AtomicU64::new(self.seeds.end);
        let mut verdicts = Vec::new();
        thread::scope(|scope| {
            let start = |_| scope.spawn(|| self.work(bug, &next, &end));
            let workers: Vec<_> = (0..self.threads).map(start).collect();
            for worker in workers {
                verdicts.extend(worker.join().unwrap_or_else(|panic| panic::resume_unwind(panic)));
            }
        });
        verdicts.sort_by_key(|(seed, _)| *seed);
        for (seed, verdict) in &verdicts {
            if let SeedVerdict::FailsWithoutBug(violation) = verdict {
                explain(violation);
                println!("seed {seed}, also without the planted bug: {violation}");
                return ExitCode::FAILURE;
            }
        }
        let Some((seed, SeedVerdict::Found(violation))) = verdicts.first() else {
            println!("{bug:?} was not found");
            return ExitCode::FAILURE;
        };
        explain(violation);
        println!("seed {seed}: {violation}");
        ExitCode::SUCCESS
    }

    /// Runs seeds from `next` on, until one ends the search. Then lowers `end` for the other
    /// threads.
    fn work<B: PlantedBug>(
        &self,
        bug: B,
        next: &AtomicU64,
        end: &AtomicU64,
    ) -> Option<(u64, SeedVerdict<B::Violation>)> {
        loop {
            let seed = next.fetch_add(1, SeqCst);
            if seed >= end.load(SeqCst) || self.until.is_some_and(|until| Instant::now() >= until) {
                return None;
            }
            SEED.set(seed);
            match bug.try_seed(seed) {
                SeedVerdict::Missed => {}
                SeedVerdict::Panicked => println!("seed {seed} does not count: it has panicked"),
                SeedVerdict::OtherChecker(violation) => {
                    println!("seed {seed} does not count: {violation}");
                }
                verdict @ (SeedVerdict::Found(_) | SeedVerdict::FailsWithoutBug(_)) => {
                    end.fetch_min(seed, SeqCst);
                    return Some((seed, verdict));
                }
            }
        }
    }
}
