//! Sends entries from the log on disk to followers that lag behind the window in memory.

use std::collections::BTreeSet;

use raft::eraftpb::Entry;
use raft::{Progress, StateRole, Storage};
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId};
use urd_wal::disk::Disk;

use super::super::entry;
use super::Driver;

/// The followers for which a read is under way.
pub(super) type LogReaders = BTreeSet<MemberId>;

/// The entries from `first` on, or why they cannot be read.
pub struct EntriesFromDisk {
    follower: MemberId,
    first: u64,
    entries: Result<Vec<Entry>, String>,
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// The followers whose next append would have to come from disk.
    fn lagging_followers(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        let raft = &self.node.raw.raft;
        let window = self.node.raw.store();
        let on_disk = window.last_unavailable().0 + 1..=window.index_before_first().0;
        let leads = raft.state == StateRole::Leader && !self.node.has_stopped();
        raft.prs().iter().filter_map(move |(&id, progress)| {
            let lags = leads && id != raft.id && on_disk.contains(&progress.next_idx);
            (lags && !progress.is_paused()).then_some((MemberId(id), progress))
        })
    }

    /// A read that a follower waits for. Run it, and pass its result to [`Driver::send_from_disk`].
    pub(crate) fn next_log_read(
        &mut self,
    ) -> Option<impl Future<Output = EntriesFromDisk> + use<D, P, R>> {
        let (follower, progress) = self.lagging_followers().find(|(id, progress)| {
            progress.ins.count() < self.appends_from_disk && !self.log_readers.contains(id)
        })?;
        let first = progress.next_idx;
        self.log_readers.insert(follower);
        let indexes = first..self.node.raw.store().index_before_first().0 + 1;
        let read = self.writer.log.read_in_background(indexes, self.node.raw.raft.max_msg_size);
        Some(async move {
            let entries = read.await.map_err(|error| error.to_string()).and_then(|payloads| {
                let entries = (first..).zip(payloads).map(|(index, it)| entry::decode(index, it));
                entries.collect::<Result<_, _>>().map_err(|error| error.to_string())
            });
            EntriesFromDisk { follower, first, entries }
        })
    }

    pub(crate) fn send_from_disk(&mut self, read: EntriesFromDisk) {
        let EntriesFromDisk { follower, first, entries } = read;
        self.log_readers.remove(&follower);
        if !self.lagging_followers().any(|(id, it)| id == follower && it.next_idx == first) {
            return;
        }
        match entries {
            Ok(entries) => {
                assert!(
                    entries.iter().all(|it| self.node.raw.store().term(it.index) == Ok(it.term)),
                    "invariant: the log has the entries that were applied"
                );
                RarePath::EntriesFromDisk.mark_test_coverage();
                self.send_append_with(follower, first, entries);
            }
            Err(reason) => {
                tracing::warn!(%follower, "a member needs a snapshot, because its entries cannot be read: {reason}");
                self.node.raw.mut_store().forget_on_disk(Index(first));
            }
        }
    }

    /// Sends an empty append to each follower that has too many in flight. Otherwise nothing would
    /// reveal that they, or their acknowledgements, were lost.
    pub(super) fn probe_lagging_followers(&mut self) {
        let blocked =
            self.lagging_followers().filter(|(_, it)| it.ins.count() >= self.appends_from_disk);
        let blocked: Vec<_> = blocked.map(|(id, progress)| (id, progress.next_idx)).collect();
        for (follower, next_index) in blocked {
            self.send_append_with(follower, next_index, Vec::new());
        }
    }

    fn send_append_with(&mut self, follower: MemberId, first: u64, entries: Vec<Entry>) {
        self.node.raw.mut_store().from_disk = Some((first, entries));
        self.node.raw.raft.send_append(follower.0);
        self.node.raw.mut_store().from_disk = None;
    }
}
