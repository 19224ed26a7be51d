//! Detects memory pressure, and reads pages of the checkpoint on threads beside the log shard's.
//!
//! The member's part is in `member::prefetch`. Under memory pressure, the reads of clients are made
//! by threads, too, and the kernel must not read ahead: that would push out pages that are needed.
//!
//! Memory pressure begins after some major page faults, and lasts while the process reads pages
//! from the disk. Prefetching looks up the keys of every write a second time, so it is on only
//! while their look-ups often read the disk ([`REVISIONS_PER_READ`]). Disk reads of merges and
//! backups are on other threads, and do not turn prefetching on.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use urd_base::ids::Revision;
use urd_base::limits;
use urd_base::usage::Usage;
use urd_runtime::Pool;

/// Shortest interval between two readings of the kernel's counters of page faults and disk reads.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of major page faults within [`WINDOW`] that signals memory pressure. It is low, because
/// with much read-ahead a fault may take 10 ms. Fewer faults are normal, for example at the first
/// use of a page of the binary.
const FAULTS_THAT_BEGIN_PRESSURE: u64 = 4;
/// Under memory pressure, prefetching is on while applying writes takes more than one disk read per
/// this many revisions. With fewer reads it does not pay: its extra key look-ups for this many
/// writes take 1 ms, about as long as one read of a slow disk.
const REVISIONS_PER_READ: u64 = 250;
/// The period over which major page faults and disk reads are counted to detect memory pressure.
const WINDOW: Duration = Duration::from_secs(1);
/// Memory pressure ends after this long without a disk read, and prefetching after this long
/// without frequent reads.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// Threads that read the pages of raft entries' keys from disk before the entries are applied.
const PREFETCH_THREADS: usize = 16;

/// A sample of the counters of page faults and disk reads, which count from the start of the
/// process.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    /// Page faults that had to wait for a disk.
    faults: u64,
    /// Pages that were read from a disk, including read-ahead, which causes no fault.
    reads: u64,
    /// Major page faults of the log shard's thread, plus the pages that the prefetch threads have
    /// read from disk.
    apply_reads: u64,
    revision: Revision,
}

impl Sample {
    /// Samples page faults and disk reads; call it on the thread that applies entries. `None` if
    /// the kernel does not report them.
    fn now(at: Instant, revision: Revision, prefetched_pages: u64) -> Option<Self> {
        let Usage { major_faults: faults, pages_read: reads, .. } = Usage::of_process()?;
        let apply_reads = Usage::of_thread()?.major_faults + prefetched_pages;
        Some(Self { at, faults, reads, apply_reads, revision })
    }

    fn since(self, earlier: Self) -> CounterGrowth {
        CounterGrowth {
            time: self.at.saturating_duration_since(earlier.at),
            faults: self.faults.saturating_sub(earlier.faults),
            reads: self.reads.saturating_sub(earlier.reads),
            apply_reads: self.apply_reads.saturating_sub(earlier.apply_reads),
            revisions: u64::try_from(self.revision.0 - earlier.revision.0).unwrap_or(0),
        }
    }
}

struct CounterGrowth {
    time: Duration,
    faults: u64,
    reads: u64,
    apply_reads: u64,
    revisions: u64,
}

impl CounterGrowth {
    fn has_frequent_reads(&self) -> bool {
        self.apply_reads > self.revisions / REVISIONS_PER_READ
    }
}

/// Decides from samples of page faults and disk reads whether there is memory pressure.
#[derive(Clone, Copy, Debug, Default)]
struct Pressure {
    last_sampled_at: Option<Instant>,
    /// The first sample of the current `WINDOW`.
    window_start: Option<Sample>,
    /// The last sample that showed a disk read. `None` without memory pressure.
    last_disk_read: Option<Sample>,
    /// The last sample that showed frequent disk reads. `None` if prefetching is off.
    last_frequent_reads: Option<Sample>,
}

impl Pressure {
    fn is_due(&self, now: Instant) -> bool {
        self.last_sampled_at.is_none_or(|at| now.saturating_duration_since(at) >= SAMPLE_INTERVAL)
    }

    /// Updates the two states, pressure and prefetching, as the module documentation describes.
    fn update(&mut self, sample: Sample) {
        self.last_sampled_at = Some(sample.at);
        let in_window = sample.since(*self.window_start.get_or_insert(sample));
        // Each of the two states is kept as the last sample that showed its cause, or as `None`
        // while it is off.
        let last_with_cause =
            |last: Option<Sample>, begins: bool, lasts: fn(&CounterGrowth) -> bool| match last {
                None if begins => Some(sample),
                Some(last) if lasts(&sample.since(last)) => Some(sample),
                Some(last) if sample.since(last).time < QUIET_PERIOD => Some(last),
                _ => None,
            };
        self.last_disk_read = last_with_cause(
            self.last_disk_read,
            in_window.faults >= FAULTS_THAT_BEGIN_PRESSURE,
            |since| since.reads > 0,
        );
        let begins_prefetching = self.is_on() && in_window.has_frequent_reads();
        self.last_frequent_reads = last_with_cause(
            self.last_frequent_reads,
            begins_prefetching,
            CounterGrowth::has_frequent_reads,
        );
        if in_window.time >= WINDOW {
            self.window_start = Some(sample);
        }
    }

    fn is_on(&self) -> bool {
        self.last_disk_read.is_some()
    }

    fn is_worth_prefetching(&self) -> bool {
        self.last_frequent_reads.is_some()
    }
}

/// Detects memory pressure, and has the threads that prefetch pages for the log shard.
pub struct Prefetcher {
    pressure: Cell<Pressure>,
    threads: Pool,
    /// Number of pages that the prefetch threads have read from the disk.
    prefetched_pages: Arc<AtomicU64>,
}

impl Prefetcher {
    /// `cpus` has the CPU of each shard, the log shard's first.
    pub fn new(cpus: &[usize]) -> Self {
        // If the log shard is the bottleneck for writes, keep these threads off its CPU.
        let pool_cpus = if limits::is_log_shard_dedicated(cpus.len()) { &cpus[1..] } else { cpus };
        Self {
            pressure: Cell::default(),
            threads: Pool::new("urd-prefetch", PREFETCH_THREADS, pool_cpus.to_vec()),
            prefetched_pages: Arc::default(),
        }
    }

    /// Runs `work` on a prefetch thread, and counts the pages that it reads from disk.
    pub fn run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let prefetched_pages = Arc::clone(&self.prefetched_pages);
        self.threads.run(move || {
            let pages_read = || Usage::of_thread().map_or(0, |usage| usage.pages_read);
            let pages_read_before = pages_read();
            let result = work();
            prefetched_pages.fetch_add(pages_read().saturating_sub(pages_read_before), Relaxed);
            result
        })
    }

    pub fn is_under_pressure(&self) -> bool {
        self.pressure.get().is_on()
    }

    /// Whether applying writes reads the disk so often, under memory pressure, that their keys'
    /// pages should be prefetched.
    pub fn is_worth_prefetching(&self) -> bool {
        self.pressure.get().is_worth_prefetching()
    }

    /// Samples page faults and disk reads, if due. `revision` is the store's. Returns whether
    /// memory pressure began or ended.
    pub fn sample_pressure(&self, now: Instant, revision: Revision) -> bool {
        let mut pressure = self.pressure.get();
        if !pressure.is_due(now) {
            return false;
        }
        let Some(sample) = Sample::now(now, revision, self.prefetched_pages.load(Relaxed)) else {
            return false;
        };
        pressure.update(sample);
        self.pressure.replace(pressure).is_on() != pressure.is_on()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_begins_with_faults_and_ends_after_a_quiet_while() {
        let start = Instant::now();
        let at = |millis: u64| start + Duration::from_millis(millis);
        let idle = |millis, faults| Sample {
            at: at(millis),
            faults,
            reads: faults,
            apply_reads: faults,
            revision: Revision(1),
        };
        let mut pressure = Pressure::default();
        assert!(pressure.is_due(start));
        pressure.update(idle(0, 1_000_000));
        assert!(!pressure.is_on(), "what was before the first look does not count");
        assert!(!pressure.is_due(at(19)) && pressure.is_due(at(20)));
        pressure.update(idle(20, 1_000_003));
        pressure.update(idle(1000, 1_000_003));
        pressure.update(idle(1980, 1_000_006));
        pressure.update(idle(2000, 1_000_006));
        assert!(!pressure.is_on(), "three faults a second are none");
        pressure.update(idle(2020, 1_000_008));
        assert!(!pressure.is_on());
        pressure.update(idle(2900, 1_000_010));
        assert!(pressure.is_on() && pressure.is_worth_prefetching());
        pressure.update(idle(4000, 1_000_011));
        pressure.update(idle(5999, 1_000_011));
        assert!(pressure.is_on(), "the last fault was less than two seconds ago");
        pressure.update(idle(6000, 1_000_011));
        assert!(!pressure.is_on() && !pressure.is_worth_prefetching());
        pressure.update(idle(6020, 1_000_012));
        assert!(!pressure.is_on(), "one fault does not bring it back");
    }

    #[test]
    fn many_writes_are_prefetched_only_while_reads_are_frequent() {
        let mut sample = Sample {
            at: Instant::now(),
            faults: 0,
            reads: 0,
            apply_reads: 0,
            revision: Revision(1),
        };
        let mut pressure = Pressure::default();
        // Four seconds with 50,000 writes, and so many faults, reads and misses in each.
        let mut after = |faults: u64, reads: u64, apply_reads: u64| {
            for _ in 0..40 {
                sample.at += Duration::from_millis(100);
                sample.faults += faults / 10;
                sample.reads += reads / 10;
                sample.apply_reads += apply_reads / 10;
                sample.revision.0 += 5000;
                pressure.update(sample);
            }
            (pressure.is_on(), pressure.is_worth_prefetching())
        };
        assert_eq!(after(0, 1000, 0), (false, false), "reads of other files");
        assert_eq!(after(20, 20, 20), (true, false));
        assert_eq!(after(20, 50_000, 20), (true, false), "a merge reads its files");
        assert_eq!(after(1000, 1000, 1000), (true, true));
        assert_eq!(after(0, 1000, 1000), (true, true), "prefetching prevents the faults");
        assert_eq!(after(20, 20, 20), (true, false));
        assert_eq!(after(0, 0, 0), (false, false));
    }

    #[test]
    fn the_kernel_reports_the_counters() {
        let sample = || Sample::now(Instant::now(), Revision(1), 0).unwrap();
        let first = sample();
        let second = sample();
        assert!(second.faults >= first.faults && second.reads >= second.faults);
    }
}
