//! Writes a leader's [mark](crate::admission::TermNonces) into the first entry of its term.

use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};
use urd_base::random::SplitMix64;
use urd_base::version::Feature;
use urd_store::command::{BatchBuilder, Command};
use urd_store::history::{Identify, TermNonce};
use urd_wal::disk::Disk;

use super::super::options::DriverOptions;
use super::Driver;

pub(super) struct NonceSource {
    random: SplitMix64,
    /// The last term that this member has marked.
    last_term_with_nonce: u64,
}

impl NonceSource {
    /// Creates the source of marks: the random number that a leader puts into its term's first entry, by which peers notice
    /// forked logs.
    pub(super) fn new(options: &DriverOptions) -> Self {
        // `start_id` differs at each start of the process. Hash it first: a plain XOR could give two members the same seed.
        let seed = SplitMix64::new(options.start_id).draw() ^ options.member.0;
        Self { random: SplitMix64::new(seed), last_term_with_nonce: 0 }
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Gives a leader's term its mark, unless it has one: a random number by which members notice that their logs have forked.
    /// Call it after each step of raft-rs that can win an election.
    ///
    /// raft-rs begins a term with an empty entry, and has queued the appends for it. The mark becomes the data of that entry, so
    /// no log has an entry of the term without the mark.
    pub(super) fn write_term_nonce(&mut self) {
        let raft = &self.node.raw.raft;
        let term = raft.term;
        if raft.state != StateRole::Leader
            || self.nonce_source.last_term_with_nonce == term
            || !self.members().version().has(Feature::Histories)
        {
            return;
        }
        let is_empty_entry_of_term = |entry: &Entry| {
            entry.term == term
                && entry.data.is_empty()
                && entry.entry_type == EntryType::EntryNormal
        };
        let ends_with_empty_entry =
            raft.raft_log.unstable.entries.last().is_some_and(is_empty_entry_of_term);
        // If the feature was enabled in mid-term, the mark needs a new entry. If none can be appended now, as with a full log or
        // during a leadership transfer, a later call tries again.
        if !ends_with_empty_entry && self.append_empty_entry().is_none() {
            return;
        }
        let index = self.node.last_index().0;
        let nonce = TermNonce { index, term, number: self.nonce_source.random.draw() };
        let data = BatchBuilder::of_command(&Command::Identify(Identify::of_nonce(nonce))).finish();
        let raft = &mut self.node.raw.raft;
        let unstable = &mut raft.r.raft_log.unstable;
        // The entry is changed in place, so raft-rs' count of its unstable bytes must follow.
        unstable.entries_size += data.len();
        let in_queued_appends =
            raft.msgs.iter_mut().filter_map(|message| message.entries.last_mut());
        for entry in unstable.entries.last_mut().into_iter().chain(in_queued_appends) {
            if entry.index == index && entry.term == term {
                entry.data = data.clone();
            }
        }
        self.nonce_source.last_term_with_nonce = term;
    }
}
