//! Writes a leader's [nonce](crate::admission::TermNonces) into the first entry of its term.
//! After a recovery, that entry also has the leader's time, which closes the [gap](urd_store::gaps).

use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};
use urd_base::random::SplitMix64;
use urd_store::command::{BatchBuilder, Command};
use urd_store::history::{Identify, TermNonce};
use urd_wal::disk::Disk;

use super::super::options::DriverOptions;
use super::Driver;

pub(super) struct NonceSource {
    random: SplitMix64,
    last_term_with_nonce: u64,
    unix_time: Duration,
}

impl NonceSource {
    pub(super) fn new(options: &DriverOptions) -> Self {
        // Hash `start_id` first: a plain XOR could give two members the same seed.
        let seed = SplitMix64::new(options.start_id).draw() ^ options.member.0;
        Self { random: SplitMix64::new(seed), last_term_with_nonce: 0, unix_time: Duration::ZERO }
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Reads the wall clock if a gap is open. Call this before anything that can win an election.
    #[inline]
    pub(crate) fn read_clock_for_gap(&mut self, unix_nanoseconds: impl FnOnce() -> i64) {
        if self.store().gaps().is_open() {
            let nanoseconds = u64::try_from(unix_nanoseconds()).unwrap_or_default();
            self.nonce_source.unix_time = Duration::from_nanos(nanoseconds);
        }
    }

    /// Gives a leader's term its nonce, unless it has one. Call this after each step of raft-rs
    /// that can win an election.
    ///
    /// raft-rs begins a term with an empty entry, and has already queued the appends for it. The
    /// nonce becomes the data of that entry, so no log has an entry of the term without the nonce.
    ///
    /// A log without an id gets no nonces, because it may have lost earlier ones in a revert. A
    /// member that has missed the revert would take the gap for a fork.
    pub(super) fn write_term_nonce(&mut self) {
        let raft = &self.node.raw.raft;
        let term = raft.term;
        if raft.state != StateRole::Leader
            || self.nonce_source.last_term_with_nonce == term
            || self.members().log().is_none()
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
        // If the log got its id in mid-term, the nonce needs a new entry. If none can be
        // appended now, a later call retries.
        if !ends_with_empty_entry && self.append_empty_entry().is_none() {
            return;
        }
        let index = self.node.last_index().0;
        let nonce = TermNonce { index, term, number: self.nonce_source.random.draw() };
        let mut request = Identify::of_nonce(nonce);
        if self.store().gaps().is_open() {
            request = request.with_time(self.nonce_source.unix_time);
        }
        let data = BatchBuilder::of_command(&Command::Identify(request)).finish();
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
