//! `simulate --bucket`: seeds of [`urd_simulator::bucket`].

use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Instant;
use std::{panic, thread};

use urd_simulator::bucket::{BucketReport, run};

use crate::seed::SEED;

/// Runs `seeds` up to the first violation.
pub(super) fn run_seeds(seeds: Range<u64>, threads: usize) -> ExitCode {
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
            match run(SEED.get(), None) {
                Ok(report) => sum += &report,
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
    let seed = end.into_inner();
    if seed == seeds.end {
        println!("nothing was violated");
        return ExitCode::SUCCESS;
    }
    SEED.set(seed);
    if let Err(violation) = run(seed, None) {
        println!("seed {seed}: {violation}");
    }
    ExitCode::FAILURE
}
