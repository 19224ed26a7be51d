//! Linearizable reads. All reads that wait share one read index request.
//!
//! raft-rs identifies a read index request by the caller's context, and matches heartbeat responses
//! by it. If a context were used twice, a delayed response to the first request could confirm the
//! second one, although it was sent before writes that the second read must see. So a context
//! contains the member, a number that differs at each start, and a counter.
//!
//! A request may stay unconfirmed: a message was lost, or leadership moved. Then
//! [`ReadIndex::expire`] or [`ReadIndex::take_unconfirmed`] returns its readers for a new request.
//! A delayed confirmation of the old request releases no reader.

use std::collections::VecDeque;

use urd_base::ids::{Index, MemberId};

/// Reads that wait for a read index, or for it to be applied. `R` is the caller's data for a read.
#[derive(Debug)]
pub(super) struct ReadIndex<R> {
    member: MemberId,
    start_id: u64,
    /// The commit index when this member started. A leader that reports a lower read index belongs
    /// to another cluster.
    commit_at_start: Index,
    last_sequence: u64,
    /// The first read index that was confirmed to this process. It covers all entries that were
    /// committed before the start.
    pub(super) startup_index: Option<Index>,
    /// The tick of the last request for `startup_index`.
    pub(super) startup_request_tick: Option<u64>,
    /// Unconfirmed read index requests, oldest first.
    unconfirmed: VecDeque<Unconfirmed<R>>,
    /// Reads whose index is confirmed, but not applied yet.
    confirmed: VecDeque<(Index, R)>,
}

#[derive(Debug)]
struct Unconfirmed<R> {
    context: Vec<u8>,
    requested_tick: u64,
    readers: Vec<R>,
}

impl<R> ReadIndex<R> {
    pub(super) fn new(member: MemberId, start_id: u64, commit_at_start: Index) -> Self {
        Self {
            member,
            start_id,
            commit_at_start,
            last_sequence: 0,
            startup_index: None,
            startup_request_tick: None,
            unconfirmed: VecDeque::new(),
            confirmed: VecDeque::new(),
        }
    }

    /// Registers one read index request for all `readers`, made at `tick`. Returns the unique
    /// context to pass to raft-rs.
    pub(super) fn request(&mut self, tick: u64, readers: Vec<R>) -> Vec<u8> {
        self.last_sequence += 1;
        let numbers = [self.member.0, self.start_id, self.last_sequence];
        let context = numbers.map(u64::to_le_bytes).concat();
        self.unconfirmed.push_back(Unconfirmed {
            context: context.clone(),
            requested_tick: tick,
            readers,
        });
        context
    }

    /// If so, the leader lacks committed entries. Only a pending request counts, because a delayed
    /// response to an earlier process may legitimately have a lower index.
    pub(super) fn is_below_commit_at_start(&self, context: &[u8], index: Index) -> bool {
        index < self.commit_at_start
            && self.unconfirmed.iter().any(|request| request.context == context)
    }

    /// Gives the read index `index` to the request with `context`, and to all earlier requests.
    /// Ignores an unknown context.
    pub(super) fn confirm(&mut self, context: &[u8], index: Index) {
        // Even a request that has timed out was made after the start, so a slow link cannot prevent
        // the startup.
        if self.startup_index.is_none()
            && index >= self.commit_at_start
            && context.starts_with(&[self.member.0, self.start_id].map(u64::to_le_bytes).concat())
        {
            self.startup_index = Some(index);
        }
        let position = self.unconfirmed.iter().position(|request| request.context == context);
        let Some(position) = position else { return };
        let readers = self.unconfirmed.drain(..=position).flat_map(|request| request.readers);
        self.confirmed.extend(readers.map(|reader| (index, reader)));
    }

    pub(super) fn oldest(&self) -> Option<&R> {
        let confirmed = self.confirmed.front().map(|(_, reader)| reader);
        confirmed.or_else(|| self.unconfirmed.iter().find_map(|it| it.readers.first()))
    }

    /// The tick of the newest request, if any reader waits for a confirmation.
    pub(super) fn awaited_since(&self) -> Option<u64> {
        let newest = self.unconfirmed.back()?;
        let has_readers = self.unconfirmed.iter().any(|it| !it.readers.is_empty());
        has_readers.then_some(newest.requested_tick)
    }

    /// Moves the reads whose read index is applied to `released`.
    pub(super) fn release(&mut self, applied: Index, released: &mut Vec<R>) {
        while let Some((_, reader)) = self.confirmed.pop_front_if(|(index, _)| *index <= applied) {
            released.push(reader);
        }
    }

    /// Drops the unconfirmed read index requests made before `cutoff_tick`. Returns their readers,
    /// which need a new request.
    pub(super) fn expire(&mut self, cutoff_tick: u64) -> Vec<R> {
        let expired =
            self.unconfirmed.iter().take_while(|it| it.requested_tick < cutoff_tick).count();
        self.unconfirmed.drain(..expired).flat_map(|request| request.readers).collect()
    }

    /// Removes some readers from the unconfirmed requests, which stay valid for the others.
    pub(super) fn take_unconfirmed_if(&mut self, is_taken: impl Fn(&R) -> bool) -> Vec<R> {
        let mut taken = Vec::new();
        for request in &mut self.unconfirmed {
            taken.extend(request.readers.extract_if(.., |reader| is_taken(reader)));
        }
        taken
    }

    /// Returns the readers of all unconfirmed requests, for a new request: the leader has changed.
    pub(super) fn take_unconfirmed(&mut self) -> Vec<R> {
        self.unconfirmed.drain(..).flat_map(|request| request.readers).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn released(reads: &mut ReadIndex<&'static str>, applied: u64) -> Vec<&'static str> {
        let mut released = Vec::new();
        reads.release(Index(applied), &mut released);
        released
    }

    #[test]
    fn contexts_are_never_reused() {
        let mut reads = ReadIndex::new(MemberId(1), 7, Index(0));
        let mut seen = Vec::new();
        for reader in 0..100 {
            let context = reads.request(1, vec![reader]);
            assert!(!seen.contains(&context));
            seen.push(context);
        }
        let other_start = ReadIndex::new(MemberId(1), 8, Index(0)).request(1, vec![0]);
        assert!(!seen.contains(&other_start));
    }

    #[test]
    fn the_startup_index_is_the_first_one_for_this_process() {
        let mut reads = ReadIndex::new(MemberId(1), 7, Index(0));
        reads.confirm(&ReadIndex::new(MemberId(1), 6, Index(0)).request(1, vec!["a"]), Index(3));
        let late = reads.request(1, vec!["a"]);
        reads.expire(5);
        reads.confirm(&late, Index(5));
        reads.confirm(&late, Index(9));
        assert_eq!(reads.startup_index, Some(Index(5)));
    }

    #[test]
    fn a_read_is_released_once_its_index_is_applied() {
        let mut reads = ReadIndex::new(MemberId(1), 7, Index(0));
        let context = reads.request(1, vec!["a"]);
        reads.confirm(&context, Index(5));
        assert!(released(&mut reads, 4).is_empty());
        assert_eq!(released(&mut reads, 5), ["a"]);
        assert!(released(&mut reads, 6).is_empty());
    }

    #[test]
    fn a_repeated_confirmation_releases_no_reader() {
        let mut reads = ReadIndex::new(MemberId(1), 7, Index(0));
        let first = reads.request(1, vec!["a"]);
        reads.confirm(&first, Index(5));
        assert_eq!(released(&mut reads, 5), ["a"]);
        reads.request(1, vec!["b"]);
        reads.confirm(&first, Index(5));
        assert!(released(&mut reads, 5).is_empty());
        assert_eq!(reads.take_unconfirmed(), ["b"]);
    }

    #[test]
    fn a_confirmation_covers_earlier_requests() {
        let mut reads = ReadIndex::new(MemberId(1), 7, Index(0));
        reads.request(1, vec!["a"]);
        let second = reads.request(1, vec!["b"]);
        reads.request(1, vec!["c"]);
        reads.confirm(&second, Index(9));
        assert_eq!(released(&mut reads, 9), ["a", "b"]);
    }

    #[test]
    fn a_confirmation_after_the_timeout_releases_no_reader() {
        let mut reads = ReadIndex::new(MemberId(1), 7, Index(0));
        let first = reads.request(1, vec!["a"]);
        reads.request(5, vec!["b"]);
        assert_eq!(reads.expire(5), ["a"]);
        let again = reads.request(6, vec!["a"]);
        reads.confirm(&first, Index(5));
        assert!(released(&mut reads, 9).is_empty());
        reads.confirm(&again, Index(7));
        assert_eq!(released(&mut reads, 9), ["b", "a"]);
    }
}
