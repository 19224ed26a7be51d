//! Finds the writes without a response that made the remaining revisions.
//!
//! A write without a response may be applied at any time after its start, at most once, or never.
//! Several writes may match the events of a revision, such as two deletions of one key. So this is
//! a bipartite matching of revisions and writes (Kuhn's algorithm): a revision whose writes are all
//! taken tries to move another revision to another write. The result of a request at a revision
//! depends only on the events, not on the matching.

use std::collections::BTreeMap;

use urd_proto::mvccpb::Event;

use super::violations::{accuse, cut};
use crate::Violation;
use crate::history::{ClientOperation, ClientOutcome, ClientRequest, key_of};
use crate::model::StoreModel;

pub(super) struct Unanswered<'a> {
    operations: &'a [ClientOperation],
    /// The writes without a response by their start.
    writes: Vec<usize>,
    /// By revision: the writes that match it.
    candidates: BTreeMap<i64, Vec<usize>>,
    /// By write: its revision in the matching.
    taken: BTreeMap<usize, i64>,
}

impl<'a> Unanswered<'a> {
    pub(super) fn new(operations: &'a [ClientOperation]) -> Unanswered<'a> {
        let mut writes: Vec<usize> = (0..operations.len())
            .filter(|nth| {
                let ClientOperation { request, answer, .. } = &operations[*nth];
                *answer == ClientOutcome::Unknown && request.may_write()
            })
            .collect();
        writes.sort_by_key(|nth| operations[*nth].begun);
        Unanswered { operations, writes, candidates: BTreeMap::new(), taken: BTreeMap::new() }
    }

    /// Finds a write for the next revision. `known`: when a client first knew the revision.
    pub(super) fn explain(
        &mut self,
        revision: i64,
        events: &[Event],
        known: Option<u64>,
        model: &StoreModel,
    ) -> Result<(), Violation> {
        let in_time = |nth: usize| known.is_none_or(|known| self.operations[nth].begun <= known);
        let candidates: Vec<usize> = self
            .writes
            .iter()
            .copied()
            .take_while(|nth| in_time(*nth))
            .filter(|nth| makes(&self.operations[*nth], revision, events, model))
            .collect();
        self.candidates.insert(revision, candidates);
        if self.assign(revision, &mut Vec::new()) {
            return Ok(());
        }
        Err(self.unexplained(revision, events, model))
    }

    /// Matches a revision with a write. Moves other revisions if necessary.
    fn assign(&mut self, revision: i64, asked: &mut Vec<usize>) -> bool {
        let candidates = self.candidates.get(&revision).cloned().unwrap_or_default();
        for nth in candidates {
            if asked.contains(&nth) {
                continue;
            }
            asked.push(nth);
            let free = match self.taken.get(&nth).copied() {
                None => true,
                Some(other) => self.assign(other, asked),
            };
            if free {
                self.taken.insert(nth, revision);
                return true;
            }
        }
        false
    }

    /// An error for a revision without a write, with the most similar one.
    fn unexplained(&self, revision: i64, events: &[Event], model: &StoreModel) -> Violation {
        let all = 0..self.operations.len();
        let alike: Vec<usize> = all
            .filter(|nth| makes(&self.operations[*nth], revision, events, model))
            .take(2)
            .collect();
        let why = alike.first().map(|nth| match &self.operations[*nth].answer {
            ClientOutcome::Refused(_) => "; a refused request was carried out",
            ClientOutcome::Done(_) => "; a write was carried out twice",
            ClientOutcome::Unknown => "; too often, or too early, for these",
        });
        let what = format!(
            "revision {revision} was made by nobody: {}{}",
            cut(&format!("{events:?}")),
            why.unwrap_or_default()
        );
        accuse(self.operations, &alike, &what)
    }

    /// The matched writes with their revisions.
    pub(super) fn found(&self) -> impl Iterator<Item = (usize, i64)> {
        self.taken.iter().map(|(nth, revision)| (*nth, *revision))
    }
}

/// Whether a request has exactly these events at the state before `revision`.
fn makes(operation: &ClientOperation, revision: i64, events: &[Event], model: &StoreModel) -> bool {
    let request = &operation.request;
    // Most requests are puts of another key and need no test.
    if let ClientRequest::Put(put) = request
        && (events.len() != 1 || events.iter().any(|event| key_of(event) != put.key))
    {
        return false;
    }
    if !request.may_write() {
        return false;
    }
    model
        .execute_at(revision - 1, request)
        .is_ok_and(|executed| same_events(&executed.events, events))
}

/// Whether events are equal. Previous values are compared only if both have them, as a watch may
/// omit them.
pub(super) fn same_events(
    expected: &[urd_proto::mvccpb::Event],
    given: &[urd_proto::mvccpb::Event],
) -> bool {
    expected.len() == given.len()
        && expected.iter().zip(given).all(|(expected, given)| {
            let before = given.prev_kv.is_none() || given.prev_kv == expected.prev_kv;
            expected.r#type == given.r#type && expected.kv == given.kv && before
        })
}
