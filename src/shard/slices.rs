//! When the slices of large reads run: after everything else that is ready.
//!
//! A shard that is always at work has no claim to its CPU when another process needs it too, and
//! then a put has to wait for the scheduler. So while the CPU is contended and there are writes,
//! large reads pause after each slice ([`Pace`]).

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use urd_api::node::StateAccess;
use urd_base::ids::Index;
use urd_runtime as runtime;

/// The shortest pause between slices of a large read. A sleep, however short, ends only when no
/// task can run and the executor has polled for new packets. Yielding instead would delay that poll
/// for milliseconds (see `runtime`).
const PAUSE_MIN: Duration = Duration::from_micros(1);
/// The initial pause under contention. It doubles up to `PAUSE_MAX` while the contention lasts.
const PAUSE_CONTENDED_MIN: Duration = Duration::from_micros(250);
const PAUSE_MAX: Duration = Duration::from_millis(1);
/// Interval at which a shard checks how long it had to wait for its CPU.
const ADAPT_INTERVAL: Duration = Duration::from_millis(20);
/// The shard counts as sharing its CPU if it has waited for the CPU more than
/// `1 / CPU_WAIT_DIVISOR` of the time.
const CPU_WAIT_DIVISOR: u32 = 20;

/// Yields until the shard's other runnable tasks have run, and the executor has polled for new
/// packets.
pub(crate) async fn pause() {
    runtime::sleep(PAUSE_MIN).await;
}

/// Lets a waiting large read run its next slice whenever no other task of the shard can run.
pub(crate) async fn grant_turns<N: StateAccess>(shard: Rc<N>) {
    let turns = &shard.state().turns;
    let cpu_wait_time = CpuWaitTime::open();
    let mut pace = Pace::new(Instant::now());
    loop {
        turns.wanted().await;
        runtime::sleep(pace.pause).await;
        turns.grant();
        let now = Instant::now();
        if now.duration_since(pace.adapted_at) >= ADAPT_INTERVAL {
            pace.adapt(now, cpu_wait_time.read(), shard.published().committed);
        }
    }
}

/// How long the shard's thread was ready and had to wait for a CPU, as the kernel counts it.
struct CpuWaitTime(Option<File>);

impl CpuWaitTime {
    fn open() -> Self {
        Self(File::open("/proc/thread-self/schedstat").ok())
    }

    /// The total so far, or zero if `schedstat` is missing or unreadable.
    fn read(&self) -> Duration {
        let mut bytes = [0; 128];
        let len = self.0.as_ref().and_then(|file| file.read_at(&mut bytes, 0).ok()).unwrap_or(0);
        Duration::from_nanos(parse_wait_nanoseconds(&bytes[..len]).unwrap_or(0))
    }
}

/// Nanoseconds spent waiting for a CPU: the second field of `schedstat`.
fn parse_wait_nanoseconds(statistics: &[u8]) -> Option<u64> {
    std::str::from_utf8(statistics).ok()?.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Adapts the pause between slices of large reads to the competition for the shard's CPU.
#[derive(Debug)]
struct Pace {
    pause: Duration,
    adapted_at: Instant,
    /// The thread's total wait for a CPU, as of the last check.
    total_cpu_wait: Duration,
    committed: Index,
}

impl Pace {
    fn new(now: Instant) -> Self {
        Self {
            pause: PAUSE_MIN,
            adapted_at: now,
            // The first `adapt` subtracts this and saturates at zero, so earlier waits for the CPU
            // do not count.
            total_cpu_wait: Duration::MAX,
            committed: Index(0),
        }
    }

    /// Doubles the pause while writes are being committed and the thread has to wait for its CPU,
    /// and shrinks it otherwise.
    fn adapt(&mut self, now: Instant, total_cpu_wait: Duration, committed: Index) {
        let elapsed = now.duration_since(self.adapted_at);
        let is_cpu_contended =
            total_cpu_wait.saturating_sub(self.total_cpu_wait) > elapsed / CPU_WAIT_DIVISOR;
        let has_writes = committed > self.committed;
        self.pause = if is_cpu_contended && has_writes {
            (2 * self.pause).clamp(PAUSE_CONTENDED_MIN, PAUSE_MAX)
        } else if self.pause <= PAUSE_CONTENDED_MIN {
            PAUSE_MIN
        } else {
            self.pause / 2
        };
        self.adapted_at = now;
        self.total_cpu_wait = total_cpu_wait;
        self.committed = committed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_reads_pause_while_the_cpu_is_shared_and_there_are_writes() {
        let begin = Instant::now();
        let mut pace = Pace::new(begin);
        let mut adapt = |millis: u64, waited: u64, committed| {
            let now = begin + Duration::from_millis(millis);
            pace.adapt(now, Duration::from_millis(waited), Index(committed));
            pace.pause
        };
        assert_eq!(adapt(20, 500, 7), PAUSE_MIN, "waits before the first look do not count");
        assert_eq!(adapt(40, 501, 8), PAUSE_MIN, "a short wait");
        assert_eq!(adapt(60, 505, 8), PAUSE_MIN, "no writes");
        assert_eq!(adapt(80, 510, 9), PAUSE_CONTENDED_MIN);
        assert_eq!(adapt(100, 515, 10), 2 * PAUSE_CONTENDED_MIN);
        assert_eq!(
            (5..20).map(|nth| adapt(20 * nth + 20, 515 + 5 * nth, 6 + nth)).last(),
            Some(PAUSE_MAX)
        );
        let back: Vec<Duration> = (20..26).map(|nth| adapt(20 * nth + 20, 610, 100)).collect();
        assert_eq!((back[0], back[5]), (PAUSE_MAX / 2, PAUSE_MIN));
    }

    #[test]
    fn the_kernels_numbers_are_read() {
        assert_eq!(parse_wait_nanoseconds(b"5072838 1234 9\n"), Some(1234));
        assert_eq!(
            (
                parse_wait_nanoseconds(b""),
                parse_wait_nanoseconds(b"1"),
                parse_wait_nanoseconds(b"a b c")
            ),
            (None, None, None)
        );
    }
}
