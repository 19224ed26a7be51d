//! Work that other threads do before the member's thread needs it.
//!
//! They *prepare* an entry while it is written and replicated: they decode it, and look up the keys
//! of its puts in the published view. The entry is not applied before that is done. It happens in
//! two cases:
//!
//! - The log shard is [dedicated](limits::is_log_shard_dedicated), and the entry is large.
//! - There is memory pressure ([`World::is_under_memory_pressure`]), or the disk stalls. The
//!   engine's files are mapped, so a page fault waits for the disk. Then several threads read all
//!   pages that the entry needs. Expired leases wait for their pages, too.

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
const JOBS_PER_ENTRY_MAX: usize = 16;
/// Number of a raft entry's puts that one prefetch job covers. Waking a thread for each put would
/// cost more.
const PUTS_PER_JOB: usize = 128;
/// Most raft entries that are prefetched and not applied yet. Each takes memory, and keys that were
/// looked up far in advance save less work, since the store changes meanwhile.
const ENTRIES_MAX: usize = 64;
/// Tiny operations take about this many times their encoded size once they are decoded and looked up.
const DECODED_FACTOR: u64 = 16;

/// State of the prefetch for the leases that expire next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LeasePrefetch {
    #[default]
    Idle,
    UnderWay,
    Done,
}

#[derive(Debug, Default)]
pub(super) struct Prefetch {
    /// Set while a page fault could block the member's thread for long.
    prefetches_every_entry: bool,
    entries: PrefetchedEntries,
    lease_prefetch: LeasePrefetch,
}

impl Prefetch {
    pub(super) fn is_reading_leases(&self) -> bool {
        self.lease_prefetch == LeasePrefetch::UnderWay
    }

    /// Whether committed entries may have to wait for a prefetch.
    #[inline]
    pub(super) fn may_hold_back_entries(&self) -> bool {
        self.prefetches_every_entry || self.entries.first_unfinished().is_some()
    }

    /// Keeps the driver from applying entries whose prefetch is not done.
    pub(super) fn limit_apply(&mut self, world: &impl World, driver: &mut MemberDriver<impl Disk>) {
        self.prefetches_every_entry =
            world.is_under_memory_pressure(driver.published()) || driver.disks().is_stalled();
        self.forget_applied_or_replaced_entries(driver);
        debug_assert!(
            self.entries.begun.front().is_none_or(|it| it.index.0 == driver.applied().0 + 1),
            "invariant: prefetched entries begin after the last applied one"
        );
        let first_held_back = match self.entries.first_unfinished() {
            // An entry whose prefetch has not begun must wait too.
            None if self.prefetches_every_entry => {
                Some(self.entries.next_to_prefetch(driver.applied()))
            }
            unfinished => unfinished,
        };
        driver
            .apply_queue()
            .set_limit(Index(first_held_back.map_or(u64::MAX, |index| index.0 - 1)));
    }

    /// Starts jobs for the unapplied entries. Returns true if a held-back entry has nothing to
    /// prefetch: no job will wake the member, so another pass must follow at once.
    pub(super) fn start_jobs(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
    ) -> bool {
        let mut has_entry_without_job = false;
        self.forget_applied_or_replaced_entries(driver);
        // Even if all pages are in memory, other threads decode large entries if the member's
        // thread is the bottleneck.
        while (self.prefetches_every_entry || limits::is_log_shard_dedicated(settings.shards))
            && self.entries.has_room(settings.bounds.heap_bytes)
            && let index = self.entries.next_to_prefetch(driver.applied())
            && let Some(entry) = driver.unapplied_entry(index)
        {
            let running_jobs = if self.prefetches_every_entry {
                start_page_reads(world, driver.published(), entry)
            } else {
                start_look_ups(world, settings, driver.published(), entry)
            };
            self.entries.begun.push_back(BegunEntry {
                index,
                term: Term(entry.term),
                bytes: entry.data.len(),
                running_jobs,
            });
            has_entry_without_job |= self.prefetches_every_entry && running_jobs == 0;
        }
        has_entry_without_job
    }

    pub(super) fn finish_lease_job(&mut self) {
        self.lease_prefetch = LeasePrefetch::Done;
    }

    /// Records that a job for an entry has ended. Its key look-ups are kept, unless the entry was
    /// applied or replaced meanwhile.
    pub(super) fn finish_entry_job(
        &mut self,
        driver: &mut MemberDriver<impl Disk>,
        index: Index,
        term: Term,
        prepared: Option<PreparedEntry>,
    ) {
        self.entries.record_job_end(index, term);
        let is_needed = driver.unapplied_entry(index).is_some_and(|it| it.term == term.0);
        if is_needed && let Some(prepared) = prepared {
            driver.apply_queue().add_prepared(index, term, prepared);
        }
    }

    /// Whether the expired leases in `expired` can be revoked now. Under memory pressure, first
    /// prefetches their pages, and returns false until that is done. The end of the prefetch wakes
    /// the member.
    pub(super) fn ensure_leases_prefetched(
        &mut self,
        world: &impl World,
        view: &View,
        expired: Vec<LeaseId>,
    ) -> bool {
        match self.lease_prefetch {
            LeasePrefetch::Done => {
                self.lease_prefetch = LeasePrefetch::Idle;
                true
            }
            _ if expired.is_empty() || !self.prefetches_every_entry => true,
            LeasePrefetch::UnderWay => false,
            LeasePrefetch::Idle => {
                self.lease_prefetch = LeasePrefetch::UnderWay;
                let view = view.clone();
                world.prefetch(move || {
                    store::prefetch_leases(&view, &expired, limits::LEASE_KEYS_PER_EXPIRY);
                    Prefetched::Leases
                });
                false
            }
        }
    }

    fn forget_applied_or_replaced_entries(&mut self, driver: &MemberDriver<impl Disk>) {
        self.entries.forget_applied_or_replaced(|index| {
            driver.unapplied_entry(index).map(|it| Term(it.term))
        });
    }
}

/// The unapplied entries whose prefetch has begun.
#[derive(Debug, Default)]
struct PrefetchedEntries {
    /// Invariant: the indexes are consecutive.
    begun: VecDeque<BegunEntry>,
}

#[derive(Debug)]
struct BegunEntry {
    index: Index,
    term: Term,
    bytes: usize,
    running_jobs: usize,
}

impl PrefetchedEntries {
    /// Whether another entry may be decoded, if decoded entries may take about `bytes_max`.
    fn has_room(&self, bytes_max: u64) -> bool {
        let bytes: usize = self.begun.iter().map(|begun| begun.bytes).sum();
        self.begun.len() < ENTRIES_MAX && bytes as u64 * DECODED_FACTOR <= bytes_max
    }

    /// Forgets the entries that are applied, or that another leader has replaced. `term_at` gives
    /// the term of an unapplied entry.
    fn forget_applied_or_replaced(&mut self, term_at: impl Fn(Index) -> Option<Term>) {
        let is_gone = |begun: &mut BegunEntry| term_at(begun.index) != Some(begun.term);
        while self.begun.pop_back_if(is_gone).is_some() {}
        while self.begun.pop_front_if(is_gone).is_some() {}
    }

    /// Call `forget_applied_or_replaced` first, so that `begun` has only entries after `applied`.
    fn next_to_prefetch(&self, applied: Index) -> Index {
        Index(self.begun.back().map_or(applied, |begun| begun.index).0 + 1)
    }

    fn record_job_end(&mut self, index: Index, term: Term) {
        let mut entries = self.begun.iter_mut();
        if let Some(begun) = entries.find(|begun| begun.index == index && begun.term == term) {
            begun.running_jobs = begun.running_jobs.saturating_sub(1);
        }
    }

    #[inline]
    fn first_unfinished(&self) -> Option<Index> {
        self.begun.iter().find(|begun| begun.running_jobs > 0).map(|begun| begun.index)
    }
}

/// Reads the store's pages that the requests at `positions` of `batch` will need, and looks up
/// their keys. Runs on another thread.
fn prefetch_commands(view: &View, batch: Arc<Batch>, positions: Range<usize>) -> PreparedEntry {
    let look_ups = store::look_up_puts(view, &batch, positions.clone(), Residence::Disk);
    for command in &batch.commands()[positions] {
        store::prefetch(view, command, PREFETCH_BYTES_PER_COMMAND);
    }
    PreparedEntry { batch, look_ups }
}

/// Has another thread decode a large entry and look up its keys. Returns the number of jobs
/// started: 0 or 1.
fn start_look_ups(
    world: &impl World,
    settings: &MemberSettings,
    view: &View,
    entry: &Entry,
) -> usize {
    if entry.data.len() < settings.bounds.prepared_bytes {
        return 0;
    }
    let view = view.clone();
    let entry = entry.clone();
    world.prefetch(move || {
        let index = Index(entry.index);
        let term = Term(entry.term);
        // An invalid entry is not prepared. It fails when it is applied. `Residence::Memory` makes
        // the look-ups assume that the key index is cached, so they prefetch nothing from the disk.
        let prepared = decode_batch(entry).ok().map(|batch| PreparedEntry {
            look_ups: store::look_up_puts(&view, &batch, 0..batch.len(), Residence::Memory),
            batch: Arc::new(batch),
        });
        Prefetched::Entry { index, term, prepared }
    });
    1
}

/// Starts jobs on other threads that prefetch the store's pages for applying `entry`. Returns the
/// number of jobs.
fn start_page_reads(world: &impl World, view: &View, entry: &Entry) -> usize {
    let index = Index(entry.index);
    let term = Term(entry.term);
    // An invalid entry needs no pages. It fails when it is applied.
    let batch = Arc::new(decode_batch(entry.clone()).unwrap_or_default());
    let put_count = batch.commands().iter().filter(|command| is_put(command)).count();
    // Puts share a job, and every other request gets its own.
    let wanted_jobs =
        (put_count.div_ceil(PUTS_PER_JOB) + batch.len() - put_count).min(JOBS_PER_ENTRY_MAX);
    let commands_per_job = batch.len().div_ceil(wanted_jobs.max(1)).max(1);
    world.measure(Measurement::EntryPrefetched);
    for first in (0..batch.len()).step_by(commands_per_job) {
        let view = view.clone();
        let batch = Arc::clone(&batch);
        let positions = first..batch.len().min(first + commands_per_job);
        world.prefetch(move || Prefetched::Entry {
            index,
            term,
            prepared: Some(prefetch_commands(&view, batch, positions)),
        });
    }
    batch.len().div_ceil(commands_per_job)
}

fn is_put(command: &Command) -> bool {
    matches!(command, Command::Put(_) | Command::CompressedPut(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_wait_in_order_until_all_their_parts_are_done() {
        let mut entries = PrefetchedEntries::default();
        let term = Term(1);
        let next = Term(2);
        assert_eq!(
            (entries.next_to_prefetch(Index(7)), entries.first_unfinished()),
            (Index(8), None)
        );
        let begun = |index, term, running_jobs| BegunEntry {
            index: Index(index),
            term,
            bytes: 100,
            running_jobs,
        };
        assert!(entries.has_room(0), "the next entry to apply never waits");
        entries.begun.extend([begun(8, term, 2), begun(9, term, 1), begun(10, term, 1)]);
        assert_eq!([4700, 4800].map(|bytes_max| entries.has_room(bytes_max)), [false, true]);
        entries.record_job_end(Index(9), term);
        entries.record_job_end(Index(8), term);
        assert_eq!(entries.first_unfinished(), Some(Index(8)), "half of it is not done");
        entries.record_job_end(Index(8), term);
        assert_eq!(entries.first_unfinished(), Some(Index(10)));

        // Another leader replaces 10, after 8 was applied.
        entries.forget_applied_or_replaced(|index| {
            [None, Some(term), Some(next)][index.0 as usize - 8]
        });
        assert_eq!((entries.next_to_prefetch(Index(8)), entries.begun.len()), (Index(10), 1));
        entries.begun.push_back(begun(10, next, 1));
        entries.record_job_end(Index(10), term);
        assert_eq!(entries.first_unfinished(), Some(Index(10)));
        entries.record_job_end(Index(10), next);
        assert_eq!(entries.first_unfinished(), None);
    }
}
