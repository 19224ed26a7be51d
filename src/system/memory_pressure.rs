//! Detects memory pressure, and reads pages of the checkpoint on threads beside the log shard's.
//!
//! The member's part is in `member::prefetch`. Under memory pressure, the reads of clients are made
//! by threads, too, and the kernel must not read ahead: that would push out pages that are needed.
//!
//! Memory pressure begins after some major page faults, and lasts while the process reads pages from the disk. Prefetching looks
//! up the keys of every write a second time, so it is on only while their look-ups often read the disk ([`REVISIONS_PER_READ`]).
//! Disk reads of merges and backups are on other threads, and do not turn prefetching on.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use urd_base::ids::Revision;
use urd_base::limits;
use urd_runtime::{Pool, Usage};

/// Shortest interval between two readings of the kernel's counters of page faults and disk reads.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// Number of major page faults within [`WINDOW`] that signals memory pressure. It is low, because with much read-ahead a fault
/// may take 10 ms. Fewer faults are normal, for example at the first use of a page of the binary.
const FAULTS_TO_BEGIN: u64 = 4;
/// Under memory pressure, prefetching is on while applying writes takes more than one disk read per this many revisions. With
/// fewer reads it does not pay: its extra key look-ups for this many writes take 1 ms, about as long as one read of a slow disk.
const REVISIONS_PER_READ: u64 = 250;
/// The period over which major page faults and disk reads are counted to detect memory pressure.
const WINDOW: Duration = Duration::from_secs(1);
/// Memory pressure ends after this long without a disk read, and prefetching after this long without frequent reads.
const QUIET: Duration = Duration::from_secs(2);
/// Threads that read the pages of raft entries' keys from disk before the entries are applied.
const PREFETCH_THREADS: usize = 16;

/// A sample of the counters of page faults and disk reads, which count from the start of the process.
#[derive(Clone, Copy, Debug)]
struct Look {
    at: Instant,
    /// Page faults that had to wait for a disk.
    faults: u64,
    /// Pages that were read from a disk, including read-ahead, which causes no fault.
    reads: u64,
    /// Major page faults of the log shard's thread, plus the pages that the prefetch threads have read from disk.
    misses: u64,
    revision: u64,
}

impl Look {
    /// Samples page faults and disk reads; call it on the thread that applies entries. `None` if the kernel does not report them.
    fn now(at: Instant, revision: Revision, prefetched: u64) -> Option<Self> {
        let Usage { major_faults: faults, pages_read: reads } = Usage::of_process()?;
        let misses = Usage::of_thread()?.major_faults + prefetched;
        Some(Self { at, faults, reads, misses, revision: revision.0.cast_unsigned() })
    }

    /// The time, page faults, disk reads and revisions between the sample `earlier` and this one.
    fn since(self, earlier: Self) -> Growth {
        Growth {
            time: self.at.saturating_duration_since(earlier.at),
            faults: self.faults.saturating_sub(earlier.faults),
            reads: self.reads.saturating_sub(earlier.reads),
            misses: self.misses.saturating_sub(earlier.misses),
            revisions: self.revision.saturating_sub(earlier.revision),
        }
    }
}

struct Growth {
    time: Duration,
    faults: u64,
    reads: u64,
    misses: u64,
    revisions: u64,
}

impl Growth {
    fn has_frequent_reads(&self) -> bool {
        self.misses > self.revisions / REVISIONS_PER_READ
    }
}

/// Decides from samples of page faults and disk reads whether there is memory pressure.
#[derive(Clone, Copy, Debug, Default)]
struct Pressure {
    looked: Option<Instant>,
    /// The counters of page faults and disk reads at the start of the current one-second measuring window.
    window: Option<Look>,
    /// The last sample of the kernel's I/O counters that showed a disk read; `None` without memory pressure.
    read: Option<Look>,
    /// The last sample of the kernel's I/O counters that showed frequent disk reads; `None` if prefetching is off.
    read_often: Option<Look>,
}

impl Pressure {
    fn is_due(&self, now: Instant) -> bool {
        self.looked.is_none_or(|at| now.saturating_duration_since(at) >= LOOK_INTERVAL)
    }

    /// Updates both decisions with a new sample of the kernel's counters. Memory pressure (`read`) begins with several major page
    /// faults in one window, and lasts while the disk is read. Prefetching (`read_often`) begins under pressure if applying
    /// writes often reads the disk, and lasts while it does. Each ends after `QUIET` without its cause.
    fn look(&mut self, look: Look) {
        self.looked = Some(look.at);
        let window = look.since(*self.window.get_or_insert(look));
        let updated = |last: Option<Look>, begins: bool, lasts: fn(&Growth) -> bool| match last {
            None if begins => Some(look),
            Some(last) if lasts(&look.since(last)) => Some(look),
            Some(last) if look.since(last).time < QUIET => Some(last),
            _ => None,
        };
        self.read = updated(self.read, window.faults >= FAULTS_TO_BEGIN, |since| since.reads > 0);
        let begins = self.is_on() && window.has_frequent_reads();
        self.read_often = updated(self.read_often, begins, Growth::has_frequent_reads);
        if window.time >= WINDOW {
            self.window = Some(look);
        }
    }

    fn is_on(&self) -> bool {
        self.read.is_some()
    }

    fn is_worth_prefetching(&self) -> bool {
        self.read_often.is_some()
    }
}

/// Detects memory pressure, and has the threads that prefetch pages for the log shard.
pub struct Prefetcher {
    pressure: Cell<Pressure>,
    /// Threads that prefetch pages for the log shard.
    pages: Pool,
    /// Number of pages that the prefetch threads have read from the disk.
    prefetched: Arc<AtomicU64>,
}

impl Prefetcher {
    /// Creates the thread pool for prefetching. `cpus` has the CPU of each shard, the log shard's first.
    pub fn new(cpus: &[usize]) -> Self {
        // If the log shard is the bottleneck for writes, keep these threads off its CPU.
        let others = if limits::is_log_shard_dedicated(cpus.len()) { &cpus[1..] } else { cpus };
        Self {
            pressure: Cell::default(),
            pages: Pool::new("urd-prefetch", PREFETCH_THREADS, others.to_vec()),
            prefetched: Arc::default(),
        }
    }

    /// Runs `work` on a prefetch thread, and counts the pages that it reads from disk.
    pub fn run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let prefetched = Arc::clone(&self.prefetched);
        self.pages.run(move || {
            let read = || Usage::of_thread().map_or(0, |usage| usage.pages_read);
            let before = read();
            let result = work();
            prefetched.fetch_add(read().saturating_sub(before), Relaxed);
            result
        })
    }

    /// Whether there is memory pressure.
    pub fn is_on(&self) -> bool {
        self.pressure.get().is_on()
    }

    /// Whether applying writes reads the disk so often, under memory pressure, that their keys' pages should be prefetched.
    pub fn is_worth_prefetching(&self) -> bool {
        self.pressure.get().is_worth_prefetching()
    }

    /// Samples page faults and disk reads, if due. `revision` is the store's. Returns whether memory pressure began or ended.
    pub fn look(&self, now: Instant, revision: Revision) -> bool {
        let mut pressure = self.pressure.get();
        if !pressure.is_due(now) {
            return false;
        }
        let Some(look) = Look::now(now, revision, self.prefetched.load(Relaxed)) else {
            return false;
        };
        pressure.look(look);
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
        let idle = |millis, faults| Look {
            at: at(millis),
            faults,
            reads: faults,
            misses: faults,
            revision: 1,
        };
        let mut pressure = Pressure::default();
        assert!(pressure.is_due(start));
        pressure.look(idle(0, 1_000_000));
        assert!(!pressure.is_on(), "what was before the first look does not count");
        assert!(!pressure.is_due(at(19)) && pressure.is_due(at(20)));
        pressure.look(idle(20, 1_000_003));
        pressure.look(idle(1000, 1_000_003));
        pressure.look(idle(1980, 1_000_006));
        pressure.look(idle(2000, 1_000_006));
        assert!(!pressure.is_on(), "three faults a second are none");
        pressure.look(idle(2020, 1_000_008));
        assert!(!pressure.is_on());
        pressure.look(idle(2900, 1_000_010));
        assert!(pressure.is_on() && pressure.is_worth_prefetching());
        pressure.look(idle(4000, 1_000_011));
        pressure.look(idle(5999, 1_000_011));
        assert!(pressure.is_on(), "the last fault was less than two seconds ago");
        pressure.look(idle(6000, 1_000_011));
        assert!(!pressure.is_on() && !pressure.is_worth_prefetching());
        pressure.look(idle(6020, 1_000_012));
        assert!(!pressure.is_on(), "one fault does not bring it back");
    }

    #[test]
    fn many_writes_are_prefetched_only_while_reads_are_frequent() {
        let mut look = Look { at: Instant::now(), faults: 0, reads: 0, misses: 0, revision: 1 };
        let mut pressure = Pressure::default();
        // Four seconds with 50,000 writes, and so many faults, reads and misses in each.
        let mut after = |faults: u64, reads: u64, misses: u64| {
            for _ in 0..40 {
                look.at += Duration::from_millis(100);
                look.faults += faults / 10;
                look.reads += reads / 10;
                look.misses += misses / 10;
                look.revision += 5000;
                pressure.look(look);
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
        let look = || Look::now(Instant::now(), Revision(1), 0).unwrap();
        let first = look();
        let second = look();
        assert!(second.faults >= first.faults && second.reads >= second.faults);
    }
}
