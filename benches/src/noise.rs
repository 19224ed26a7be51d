//! How much the machine itself varies, measured while no server runs.

use std::hint::black_box;
use std::time::{Duration, Instant};
use std::{io, thread};

const PROBE_TIME: Duration = Duration::from_millis(400);
/// Larger than a core's own caches, which neighbors on the host do not disturb.
const TABLE_WORDS: usize = 1 << 20;

/// Steps of a fixed computation on all cores.
pub fn speed() -> io::Result<f64> {
    let cores = thread::available_parallelism()?.get();
    let end = Instant::now() + PROBE_TIME;
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(|| compute_until(end))).collect();
        let steps = workers.into_iter().map(|it| it.join().expect("invariant: it only computes"));
        Ok(steps.sum::<u64>() as f64)
    })
}

fn compute_until(end: Instant) -> u64 {
    let mut table = vec![1_u64; TABLE_WORDS];
    let (mut state, mut steps) = (1_u64, 0);
    while Instant::now() < end {
        for _ in 0..1000 {
            let slot = &mut table[(state >> 32) as usize % TABLE_WORDS];
            state = state.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(*slot);
            *slot = black_box(state);
        }
        steps += 1;
    }
    steps
}
