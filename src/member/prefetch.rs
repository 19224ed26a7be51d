//! Work that other threads do before the member's thread needs it.
//!
//! They *prepare* an entry while it is written and replicated: they decode it, and look up the keys of its puts in the published
//! view. The entry is not applied before that is done. It happens in two cases:
//!
//! - The log shard is [dedicated](limits::is_log_shard_dedicated), and the entry is large.
//! - There is memory pressure ([`World::is_under_memory_pressure`]), or the disk stalls. The engine's files are mapped, so a
//!   page fault waits for the disk. Then several threads read all pages that the entry needs. Expired leases wait for their
//!   pages, too.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use raft::eraftpb::Entry;
use urd_base::ids::{Index, LeaseId, Term};
use urd_base::limits;
use urd_engine::Residence;
use urd_store::command::{Batch, Command};
use urd_store::{self as store, View};
use urd_wal::disk::Disk;

use crate::raft::PreparedEntry;
use crate::raft::replay::decode_batch;
use crate::settings::MemberSettings;
use crate::waiters::MemberDriver;
use crate::world::{Measurement, World};

pub use crate::world::Prefetched;

/// Limit of the bytes of the store that are prefetched for one request before it is applied.
const PREFETCH_BYTES_PER_COMMAND: usize = 1 << 20;
/// Most threads that prefetch the store's pages for one raft entry.
const PARTS_MAX: usize = 16;
/// Number of a raft entry's puts that one prefetch job covers. Waking a thread for each put would cost more.
const PUTS_PER_PART: usize = 128;
/// Most raft entries that are prefetched and not applied yet. Each takes memory, and keys that were looked up far in advance save
/// less work, since the store changes meanwhile.
const ENTRIES_MAX: usize = 64;

/// State of the prefetch for the leases that expire next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Idle,
    UnderWay,
    Done,
}

/// Tracks the raft entries and expiring leases whose data other threads read ahead, before the member's thread needs them.
#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// Whether the member prefetches the store's pages that each raft entry needs.
    is_on: bool,
    entries: Entries,
    leases: Progress,
}

impl Prefetch {
    /// Whether the leases that expire next are being prefetched.
    pub(super) fn is_reading_leases(&self) -> bool {
        self.leases == Progress::UnderWay
    }

    /// Whether committed entries may be held back from being applied until their prefetch is done.
    pub(super) fn holds_entries(&self) -> bool {
        self.is_on || self.entries.first_unready().is_some()
    }

    /// Keeps the driver from applying entries whose prefetch is not done.
    pub(super) fn limit_apply(&mut self, world: &impl World, driver: &mut MemberDriver<impl Disk>) {
        self.is_on =
            world.is_under_memory_pressure(driver.published()) || driver.disks().is_stalled();
        self.forget_gone_entries(driver);
        debug_assert!(
            self.entries.begun.front().is_none_or(|it| it.index.0 == driver.applied().0 + 1),
            "invariant: prefetched entries begin after the last applied one"
        );
        let held = match self.entries.first_unready() {
            None if self.is_on => Some(self.entries.next(driver.applied())),
            unready => unready,
        };
        driver.apply_queue().set_limit(Index(held.map_or(u64::MAX, |index| index.0 - 1)));
    }

    /// Starts prefetch jobs for the unapplied raft entries. Returns true if an entry was held back but has nothing to prefetch:
    /// no job will wake the member, so it must run another pass to apply the entry.
    pub(super) fn start(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
    ) -> bool {
        let is_on = self.is_on;
        let mut needs_none = false;
        self.forget_gone_entries(driver);
        while (is_on || limits::is_log_shard_dedicated(settings.shards))
            && self.entries.begun.len() < ENTRIES_MAX
            && let index = self.entries.next(driver.applied())
            && let Some(entry) = driver.unapplied_entry(index)
        {
            let parts = if is_on {
                read_pages(world, driver.published(), entry)
            } else {
                prepare(world, settings, driver.published(), entry)
            };
            self.entries.begun.push_back(Begun { index, term: Term(entry.term), parts });
            needs_none |= is_on && parts == 0;
        }
        needs_none
    }

    /// Records that a prefetch job has ended. Its key look-ups are kept, unless their entry was applied or replaced meanwhile.
    pub(super) fn finish(&mut self, driver: &mut MemberDriver<impl Disk>, result: Prefetched) {
        let Prefetched::Entry { index, term, prepared } = result else {
            self.leases = Progress::Done;
            return;
        };
        self.entries.done(index, term);
        let is_needed = driver.unapplied_entry(index).is_some_and(|it| it.term == term.0);
        if is_needed && let Some(prepared) = prepared {
            driver.apply_queue().add_prepared(index, term, prepared);
        }
    }

    /// Whether the expired leases in `due` can be revoked now. Under memory pressure, first prefetches their pages, and returns
    /// false until that is done. The end of the prefetch wakes the member.
    pub(super) fn has_leases(
        &mut self,
        world: &impl World,
        view: &View,
        due: Vec<LeaseId>,
    ) -> bool {
        let progress = &mut self.leases;
        match progress {
            _ if due.is_empty() || !self.is_on => true,
            Progress::UnderWay => false,
            Progress::Done => {
                *progress = Progress::Idle;
                true
            }
            Progress::Idle => {
                *progress = Progress::UnderWay;
                let view = view.clone();
                world.prefetch(move || {
                    view.prefetch_leases(&due, limits::LEASE_KEYS_PER_EXPIRY + 1);
                    Prefetched::Leases
                });
                false
            }
        }
    }

    fn forget_gone_entries(&mut self, driver: &MemberDriver<impl Disk>) {
        self.entries.forget_gone(|index| driver.unapplied_entry(index).map(|it| Term(it.term)));
    }
}

/// The unapplied raft entries for which a prefetch of the store's data has begun, in the log's order.
#[derive(Debug, Default)]
struct Entries {
    /// The entries whose prefetch has begun. Invariant: their indexes are consecutive.
    begun: VecDeque<Begun>,
}

#[derive(Debug)]
struct Begun {
    index: Index,
    term: Term,
    /// Number of the entry's prefetch jobs that are still running.
    parts: usize,
}

impl Entries {
    /// Forgets the entries that are applied, or that another leader has replaced. `term_at` gives the term of an unapplied entry.
    fn forget_gone(&mut self, term_at: impl Fn(Index) -> Option<Term>) {
        let is_gone = |begun: &mut Begun| term_at(begun.index) != Some(begun.term);
        while self.begun.pop_back_if(is_gone).is_some() {}
        while self.begun.pop_front_if(is_gone).is_some() {}
    }

    fn next(&self, applied: Index) -> Index {
        Index(self.begun.back().map_or(applied, |begun| begun.index).0 + 1)
    }

    /// Records that one of an entry's prefetch jobs has ended.
    fn done(&mut self, index: Index, term: Term) {
        let mut begun = self.begun.iter_mut();
        if let Some(begun) = begun.find(|begun| begun.index == index && begun.term == term) {
            begun.parts = begun.parts.saturating_sub(1);
        }
    }

    fn first_unready(&self) -> Option<Index> {
        self.begun.iter().find(|begun| begun.parts > 0).map(|begun| begun.index)
    }
}

/// Reads the store's pages that the requests `part` of `batch` will need, and looks up their keys. Runs on another thread.
fn read_part(view: &View, batch: Arc<Batch>, part: Range<usize>) -> PreparedEntry {
    // Look keys up with direct I/O only if all requests are puts. Other requests read the same pages again when they are applied,
    // and so need them in the page cache.
    let is_put = |it: &Command| matches!(it, Command::Put(_) | Command::CompressedPut(_));
    let are_puts = batch.commands()[part.clone()].iter().all(is_put);
    let from = if are_puts { Residence::uncached_if_possible() } else { Residence::Disk };
    let look_ups = view.look_up(&batch, part.clone(), from);
    for command in &batch.commands()[part] {
        store::prefetch(view, command, PREFETCH_BYTES_PER_COMMAND);
    }
    PreparedEntry { batch, look_ups }
}

/// Has another thread decode a large entry and look up its keys. Returns the number of jobs started: 0 or 1.
fn prepare(world: &impl World, settings: &MemberSettings, view: &View, entry: &Entry) -> usize {
    if entry.data.len() < settings.bounds.prepared_bytes {
        return 0;
    }
    let view = view.clone();
    let entry = entry.clone();
    world.prefetch(move || {
        let index = Index(entry.index);
        let term = Term(entry.term);
        let prepared = decode_batch(entry).ok().map(|batch| PreparedEntry {
            look_ups: view.look_up(&batch, 0..batch.len(), Residence::Memory),
            batch: Arc::new(batch),
        });
        Prefetched::Entry { index, term, prepared }
    });
    1
}

/// Starts jobs on other threads that prefetch the store's pages for applying `entry`. Returns the number of jobs.
fn read_pages(world: &impl World, view: &View, entry: &Entry) -> usize {
    let index = Index(entry.index);
    let term = Term(entry.term);
    // An invalid entry needs no pages. It fails when it is applied.
    let batch = Arc::new(decode_batch(entry.clone()).unwrap_or_default());
    let is_put = |command: &&Command| matches!(command, Command::Put(_));
    let puts = batch.commands().iter().filter(is_put).count();
    // Puts share a job, since waking a thread for each would cost more. Every other request counts as one job.
    let threads = (puts.div_ceil(PUTS_PER_PART) + batch.len() - puts).min(PARTS_MAX);
    let part_len = batch.len().div_ceil(threads.max(1)).max(1);
    world.measure(Measurement::EntryPrefetched);
    for first in (0..batch.len()).step_by(part_len) {
        let view = view.clone();
        let batch = Arc::clone(&batch);
        let part = first..batch.len().min(first + part_len);
        let prepared = move || Some(read_part(&view, batch, part));
        world.prefetch(move || Prefetched::Entry { index, term, prepared: prepared() });
    }
    batch.len().div_ceil(part_len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_wait_in_order_until_all_their_parts_are_done() {
        let mut entries = Entries::default();
        let term = Term(1);
        let next = Term(2);
        assert_eq!((entries.next(Index(7)), entries.first_unready()), (Index(8), None));
        for (index, parts) in [(8, 2), (9, 1), (10, 1)] {
            entries.begun.push_back(Begun { index: Index(index), term, parts });
        }
        entries.done(Index(9), term);
        entries.done(Index(8), term);
        assert_eq!(entries.first_unready(), Some(Index(8)), "half of it is not done");
        entries.done(Index(8), term);
        assert_eq!(entries.first_unready(), Some(Index(10)));

        // Another leader replaces 10, after 8 was applied.
        entries.forget_gone(|index| [None, Some(term), Some(next)][index.0 as usize - 8]);
        assert_eq!((entries.next(Index(8)), entries.begun.len()), (Index(10), 1));
        entries.begun.push_back(Begun { index: Index(10), term: next, parts: 1 });
        entries.done(Index(10), term);
        assert_eq!(entries.first_unready(), Some(Index(10)));
        entries.done(Index(10), next);
        assert_eq!(entries.first_unready(), None);
    }
}
