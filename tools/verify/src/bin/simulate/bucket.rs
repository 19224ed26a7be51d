//! `simulate --bucket`: seeds of [`urd_verify::simulator::bucket`].

use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Instant;
use std::{panic, thread};

use urd_verify::simulator::bucket::{BucketReport, Canary, run};

use crate::seed::SEED;

/// Runs `seeds` up to the first violation. With a planted bug, only a violation that its own checker reports counts.
pub(super) fn run_seeds(seeds: Range<u64>, canary: Option<Canary>, threads: usize) -> ExitCode {
    let begin = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let end = AtomicU64::new(seeds.end);
    let work = || {
        let mut sum = BucketReport::default();
        loop {
            SEED.set(next.fetch_add(1, SeqCst));
            if SEED.get() >= end.load(SeqCst) {
                return sum;
            }
            match run(SEED.get(), canary) {
                Ok(report) => sum += &report,
                Err(found) if canary.is_some_and(|it| it.checker() != found.checker) => {}
                Err(_) => {
                    end.fetch_min(SEED.get(), SeqCst);
                }
            }
        }
    };
    let mut sum = BucketReport::default();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            sum += &worker.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
        }
    });
    println!("{:.1} s\n{sum}", begin.elapsed().as_secs_f64());
    conclude(Some(end.into_inner()).filter(|seed| *seed < seeds.end), canary)
}

fn conclude(failed: Option<u64>, canary: Option<Canary>) -> ExitCode {
    let Some(seed) = failed else {
        let Some(canary) = canary else {
            println!("nothing was violated");
            return ExitCode::SUCCESS;
        };
        println!("{canary:?} was not found");
        return ExitCode::FAILURE;
    };
    SEED.set(seed);
    if let Err(violation) = run(seed, None) {
        println!("seed {seed}, without a planted bug: {violation}");
        return ExitCode::FAILURE;
    }
    if let Err(violation) = run(seed, canary) {
        println!("seed {seed}: {violation}");
    }
    ExitCode::SUCCESS
}
