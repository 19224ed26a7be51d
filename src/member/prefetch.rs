//! Prefetching: pages that are not in memory are read on other threads before the member's thread needs them.
//!
//! The engine's files are mapped, and the kernel keeps in memory what there is room for. A thread that touches another page
//! waits for the disk. So while memory is short ([`World::is_short_of_memory`]):
//!
//! - The pages of an entry are read while the entry is written to the log, and it is not applied before that is done.
//! - Expired leases are revoked when their pages have been read.
//!
//! Only page faults show that memory is short. So after a start or a quiet time, the first slices of work are small.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Member;
use super::world::{Measurement, World};
use crate::ids::{Index, Term};
use crate::limits;
use crate::store::command::{Batch, Command};
use crate::store::{self, View};

/// Threads that read the pages of one entry, at most.
const PARTS_MAX: usize = 16;
/// Puts for one thread. It requests their pages together, which costs less than to wake a thread for each page.
const PUTS_PER_PART: usize = 128;
/// After this long without entries, their pages may have left the memory unnoticed.
const QUIET: Duration = Duration::from_secs(1);
/// Then each pass applies only some 25 puts, until a shortage of memory would have been noticed.
const PROBING: Duration = Duration::from_millis(50);
const PROBING_WORK: usize = 16 << 10;

/// Pages that were prefetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefetched {
    /// A part of an entry.
    Entry { index: Index, term: Term },
    /// The leases that expire next.
    Leases,
}

/// How far the prefetch of the leases that expire next is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Idle,
    UnderWay,
    Done,
}

/// See the module's page.
#[derive(Debug, Default)]
pub(super) struct Prefetch {
    is_on: bool,
    entries: Entries,
    leases: Progress,
    /// The last applied entry, and when a pass first saw it.
    applied: Option<(Index, Instant)>,
    probing_until: Option<Instant>,
}

impl Prefetch {
    /// Whether slices are small. `is_applying` says that the entry after `applied` is under way.
    fn is_probing(&mut self, now: Instant, applied: Index, is_applying: bool) -> bool {
        let last = self.applied.filter(|(index, _)| *index == applied && !is_applying);
        if self.applied.is_none() || last.is_some_and(|(_, since)| now >= since + QUIET) {
            self.probing_until = Some(now + PROBING);
        }
        self.applied = last.or(Some((applied, now)));
        self.probing_until.is_some_and(|until| now < until)
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the leases that expire next are being prefetched.
    pub(super) fn is_reading_leases(&self) -> bool {
        self.leases == Progress::UnderWay
    }

    pub(super) fn done(&mut self, job: Prefetched) {
        match job {
            Prefetched::Entry { index, term } => self.entries.done(index, term),
            Prefetched::Leases => self.leases = Progress::Done,
        }
    }
}

/// Entries that are prefetched, in the log's order, until they are applied.
#[derive(Debug, Default)]
struct Entries {
    /// Invariant: indexes are consecutive.
    begun: VecDeque<Begun>,
}

#[derive(Debug)]
struct Begun {
    index: Index,
    term: Term,
    /// Parts that are still being read.
    parts: usize,
}

impl Entries {
    fn knows(&self, index: Index, term: Term) -> bool {
        self.begun.iter().any(|begun| begun.index == index && begun.term == term)
    }

    /// Adds an entry. It replaces the one at its index, and those after that.
    fn begin(&mut self, index: Index, term: Term, parts: usize) {
        while self.begun.pop_back_if(|begun| begun.index >= index).is_some() {}
        self.begun.push_back(Begun { index, term, parts });
    }

    /// A part of an entry is in memory.
    fn done(&mut self, index: Index, term: Term) {
        let mut begun = self.begun.iter_mut();
        if let Some(begun) = begun.find(|begun| begun.index == index && begun.term == term) {
            begun.parts = begun.parts.saturating_sub(1);
        }
    }

    /// The last entry after `applied` that may be applied.
    fn limit(&mut self, applied: Index) -> Index {
        while self.begun.pop_front_if(|begun| begun.index <= applied).is_some() {}
        let ready = self.begun.iter().take_while(|begun| begun.parts == 0).last();
        ready.map_or(applied, |begun| begun.index)
    }
}

impl<W: World> Member<W> {
    /// Sets how far entries may be applied in this pass.
    pub(super) fn limit_apply(&mut self) {
        self.prefetch.is_on = self.world.is_short_of_memory();
        let limit = if self.prefetch.is_on {
            self.prefetch.entries.limit(self.driver.applied())
        } else {
            self.prefetch.entries.begun.clear();
            Index(u64::MAX)
        };
        self.driver.set_apply_limit(limit);
        let (now, work) = (self.world.now(), self.settings.bounds.apply_work);
        let is_probing =
            self.prefetch.is_probing(now, self.driver.applied(), self.driver.is_applying());
        self.driver.set_apply_work(if is_probing { work.min(PROBING_WORK) } else { work });
    }

    /// Prefetches the pages of entries that are not applied yet. Returns whether one needs none, and can be applied.
    pub(super) fn prefetch_entries(&mut self) -> bool {
        let mut needs_none = false;
        if self.prefetch.is_on {
            for (index, term, batch) in self.driver.unapplied() {
                if !self.prefetch.entries.knows(index, term) {
                    needs_none |= self.prefetch_entry(index, term, batch) == 0;
                }
            }
        }
        needs_none
    }

    /// Returns the number of parts that are read at the same time.
    fn prefetch_entry(&mut self, index: Index, term: Term, batch: Bytes) -> usize {
        // An entry of another kind has no pages to read. A damaged one fails when it is applied.
        let batch = Arc::new(Batch::decode(batch).unwrap_or_default());
        let is_put = |command: &&Command| matches!(command, Command::Put(_));
        let puts = batch.commands().iter().filter(is_put).count();
        let threads = (puts.div_ceil(PUTS_PER_PART) + batch.len() - puts).min(PARTS_MAX);
        let part_len = batch.len().div_ceil(threads.max(1)).max(1);
        let parts = batch.len().div_ceil(part_len);
        self.world.measure(Measurement::EntryPrefetched);
        self.prefetch.entries.begin(index, term, parts);
        for part in 0..parts {
            let (view, batch) = (self.driver.published().clone(), Arc::clone(&batch));
            self.world.prefetch(Prefetched::Entry { index, term }, move || {
                let commands = batch.commands().chunks(part_len).nth(part).unwrap_or_default();
                view.request_leaves(commands);
                for command in commands {
                    store::prefetch(&view, command, limits::PREFETCH_BYTES_PER_COMMAND);
                }
            });
        }
        parts
    }

    /// Whether the pages of the leases that expire next are in memory. If not, starts `read`, which reads them. A pass
    /// follows when it is done.
    pub(super) fn are_leases_prefetched(
        &mut self,
        read: impl FnOnce(&View) + Send + 'static,
    ) -> bool {
        let progress = &mut self.prefetch.leases;
        match progress {
            _ if !self.prefetch.is_on => true,
            Progress::UnderWay => false,
            Progress::Done => {
                *progress = Progress::Idle;
                true
            }
            Progress::Idle => {
                *progress = Progress::UnderWay;
                let view = self.driver.published().clone();
                self.world.prefetch(Prefetched::Leases, move || read(&view));
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_are_small_after_a_start_and_after_a_quiet_time() {
        let (mut prefetch, start) = (Prefetch::default(), Instant::now());
        let mut at = |millis, applied, is_applying| {
            prefetch.is_probing(start + Duration::from_millis(millis), Index(applied), is_applying)
        };
        assert!(at(0, 1, false) && at(49, 2, false) && !at(50, 3, false));
        assert!(!at(1049, 3, false) && at(1050, 3, false) && at(9000, 3, false));
        assert!(at(9049, 3, true) && !at(9050, 3, true) && !at(20_000, 3, true), "a long entry");
    }

    #[test]
    fn entries_are_applied_in_order_once_their_pages_are_in_memory() {
        let mut entries = Entries::default();
        let (term, next) = (Term(1), Term(2));
        assert_eq!(entries.limit(Index(7)), Index(7));
        entries.begin(Index(8), term, 2);
        entries.begin(Index(9), term, 1);
        assert!(entries.knows(Index(8), term) && !entries.knows(Index(8), next));
        entries.done(Index(9), term);
        assert_eq!(entries.limit(Index(7)), Index(7), "9 is in memory, but 8 is not");
        entries.done(Index(8), term);
        assert_eq!(entries.limit(Index(7)), Index(7), "half of 8 is not");
        entries.done(Index(8), term);
        assert_eq!(entries.limit(Index(7)), Index(9));

        // Another leader replaces 9, after 8 was applied.
        entries.begin(Index(10), term, 1);
        entries.begin(Index(9), next, 1);
        assert!(!entries.knows(Index(10), term));
        entries.done(Index(9), term);
        entries.done(Index(10), term);
        assert_eq!(entries.limit(Index(8)), Index(8));
        entries.done(Index(9), next);
        assert_eq!(entries.limit(Index(8)), Index(9));
        // An entry without commands needs no pages.
        entries.begin(Index(10), next, 0);
        assert_eq!(entries.limit(Index(9)), Index(10));
    }
}
