//! Tracks three kinds of log entries: unapplied membership changes, raises of the cluster version,
//! and unapplied term nonces.
//!
//! A membership change is applied, and its commit reported to other members, only once the commit
//! is durable here; see "Membership" in [`crate::raft`]. A leader requires a new cluster version of
//! the other members as soon as the entry that raises it is in its log.

use std::collections::VecDeque;
use std::sync::Arc;

use raft::eraftpb::Entry;
use urd_base::ids::Index;
use urd_base::version::Version;
use urd_store::command::{nonce_of, raised_version};
use urd_store::history::TermNonce;
use urd_wal::WriteNumber;

use super::replay;

/// Each list is in log order.
#[derive(Debug, Default)]
pub(super) struct ClusterChanges {
    membership_changes: VecDeque<UnappliedChange>,
    /// Includes applied entries.
    version_raises: Vec<(Index, Version)>,
    unapplied_nonces: Arc<[TermNonce]>,
}

#[derive(Debug)]
struct UnappliedChange {
    index: Index,
    /// The log write that records the change's commit, once there is one.
    commit_write: Option<WriteNumber>,
}

impl ClusterChanges {
    /// Tracks new `entries`, and forgets those that they replace.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.membership_changes.retain(|change| change.index.0 < first.index);
        let new_changes = entries.iter().filter(|entry| replay::is_conf_change(entry));
        self.membership_changes.extend(
            new_changes
                .map(|entry| UnappliedChange { index: Index(entry.index), commit_write: None }),
        );
        self.version_raises.retain(|(index, _)| index.0 < first.index);
        let version_raise =
            |entry: &Entry| Some((Index(entry.index), raised_version(&entry.data)?));
        self.version_raises.extend(entries.iter().filter_map(version_raise));
        let mut new_nonces = entries.iter().filter_map(|entry| nonce_of(&entry.data)).peekable();
        // Readers share the list, so it is rebuilt only if it changes.
        if new_nonces.peek().is_some()
            || self.unapplied_nonces.last().is_some_and(|last| last.index >= first.index)
        {
            let kept = self.unapplied_nonces.iter().filter(|nonce| nonce.index < first.index);
            self.unapplied_nonces = kept.copied().chain(new_nonces).collect();
        }
    }

    pub(super) fn nonces(&self) -> Arc<[TermNonce]> {
        Arc::clone(&self.unapplied_nonces)
    }

    pub(super) fn forget_applied_nonces(&mut self, applied: Index) {
        if self.unapplied_nonces.first().is_some_and(|first| first.index <= applied.0) {
            self.unapplied_nonces = self
                .unapplied_nonces
                .iter()
                .filter(|nonce| nonce.index > applied.0)
                .copied()
                .collect();
        }
    }

    /// The highest cluster version that a log entry sets, whether or not that entry is committed.
    pub(super) fn highest_raised_version(&self) -> Version {
        self.version_raises.iter().map(|(_, version)| *version).max().unwrap_or_default()
    }

    /// Whether a membership change is committed, but no log write contains a commit index that
    /// covers it.
    pub(super) fn needs_commit_write(&self, committed: Index) -> bool {
        self.membership_changes.iter().any(|it| it.index <= committed && it.commit_write.is_none())
    }

    /// Records that `write`, or an earlier one, contains the commit index `committed`.
    pub(super) fn record_commit_write(&mut self, committed: Index, write: WriteNumber) {
        for UnappliedChange { index, commit_write } in &mut self.membership_changes {
            if *index <= committed {
                commit_write.get_or_insert(write);
            }
        }
    }

    /// The index of the first membership change whose commit is still being written to the log, and
    /// the number of that write.
    pub(super) fn first_with_undurable_commit(
        &self,
        last_durable_write: WriteNumber,
    ) -> Option<(Index, WriteNumber)> {
        let mut with_commit_write =
            self.membership_changes.iter().filter_map(|it| Some((it.index, it.commit_write?)));
        with_commit_write.find(|(_, write)| *write > last_durable_write)
    }

    /// Whether the committed entry at `index` may be applied. Only a membership change must wait,
    /// until its commit is durable.
    pub(super) fn may_apply(&self, index: Index, durable: WriteNumber) -> bool {
        match self.membership_changes.front() {
            Some(change) if change.index == index => {
                change.commit_write.is_some_and(|write| write <= durable)
            }
            _ => true,
        }
    }

    pub(super) fn pop_applied(&mut self) -> Option<Index> {
        self.membership_changes.pop_front().map(|change| change.index)
    }

    /// Forgets all entries: the log restarts after a snapshot.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::EntryType;
    use urd_store::command::{BatchBuilder, ClusterVersion, Command};

    use super::*;

    fn write(number: u64) -> WriteNumber {
        WriteNumber(number)
    }

    fn entry(index: u64, is_change: bool) -> Entry {
        let mut entry = Entry { index, ..Entry::default() };
        if is_change {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
        }
        entry
    }

    fn changes(entries: &[Entry]) -> ClusterChanges {
        let mut changes = ClusterChanges::default();
        changes.append(entries);
        changes
    }

    #[test]
    fn a_membership_change_is_applied_once_its_commit_is_durable() {
        let mut changes = changes(&[entry(4, false), entry(5, true)]);
        assert!(!changes.needs_commit_write(Index(4)) && changes.needs_commit_write(Index(5)));
        assert!(changes.may_apply(Index(4), write(0)) && !changes.may_apply(Index(5), write(9)));
        changes.record_commit_write(Index(4), write(1));
        assert_eq!(changes.first_with_undurable_commit(write(0)), None);
        changes.record_commit_write(Index(6), write(2));
        changes.record_commit_write(Index(7), write(3));
        assert!(!changes.needs_commit_write(Index(7)));
        assert_eq!(changes.first_with_undurable_commit(write(1)), Some((Index(5), write(2))));
        assert!(!changes.may_apply(Index(5), write(1)) && changes.may_apply(Index(5), write(2)));
        assert_eq!(changes.first_with_undurable_commit(write(2)), None);
        changes.pop_applied();
        assert!(changes.may_apply(Index(5), write(0)));
    }

    #[test]
    fn a_raised_version_counts_while_its_entry_is_in_the_log() {
        let raise = |index, version| {
            let mut batch = BatchBuilder::default();
            batch.append_command(&Command::ClusterVersion(ClusterVersion::new(Version(version))));
            Entry { data: batch.finish(), ..entry(index, false) }
        };
        let mut changes = changes(&[entry(4, false), raise(5, 3)]);
        assert_eq!(changes.highest_raised_version(), Version(3));
        changes.append(&[raise(6, 4)]);
        assert_eq!(changes.highest_raised_version(), Version(4));
        changes.append(&[entry(6, false)]);
        assert_eq!(changes.highest_raised_version(), Version(3));
        changes.append(&[entry(5, false)]);
        assert_eq!(changes.highest_raised_version(), Version::default());
    }

    #[test]
    fn new_entries_replace_those_from_the_same_index_on() {
        let mut changes = changes(&[entry(4, true), entry(5, true), entry(6, false)]);
        changes.append(&[entry(5, false), entry(6, true)]);
        changes.record_commit_write(Index(4), write(1));
        changes.pop_applied();
        assert!(changes.may_apply(Index(5), write(0)) && !changes.may_apply(Index(6), write(9)));
        changes.append(&[]);
        assert!(changes.needs_commit_write(Index(6)));
        changes.clear();
        assert!(!changes.needs_commit_write(Index(6)));
    }
}
