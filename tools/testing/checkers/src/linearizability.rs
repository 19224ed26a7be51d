//! Checks that the operations are linearizable: that they can have run one after the other, in an
//! order that their times allow.
//!
//! In general this needs a search over all orders, which takes exponential time. Here it takes
//! about linear time, as every response has a revision. The order of revisions *is* the order of
//! the writes, and a read follows the write of its revision. So [`check`] only verifies this order:
//!
//! 1. *Rebuild.* The events of all revisions are applied to a model. Each revision must belong to
//!    exactly one acknowledged write, whose request, run at the state before, has exactly these
//!    events and this response. A revision without an acknowledged write belongs to one without a
//!    response ([`unanswered`] finds it) or to a lease's end.
//! 2. *Real time.* An operation that starts after a response with revision r is at r or later, and
//!    a write is later. No client knows a revision before the start of its write.
//! 3. *Reads* return the state at their revision. Serializable reads only have to meet this
//!    condition, so they may be old.
//!
//! [`search`](mod@search) is the exponential search. It does not rely on revisions. Tests compare
//! both on small histories.

use urd_proto::etcdserverpb::ResponseHeader;

use self::violations::{accuse, cut};
use super::Violation;
use super::history::{
    ClientOperation, ClientOutcome, ClientRequest, ClientResponse, EventTimeline, FIRST_REVISION,
};
use super::model::StoreModel;
use unanswered::{Unanswered, same_events};

mod search;
mod unanswered;
mod violations;

pub use search::search;

/// Numbers of a history, which show whether the check was worth it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Operations with a response, refused ones, and those with an unknown outcome.
    pub done: usize,
    pub refused: usize,
    pub unknown: usize,
    /// Revisions of acknowledged writes, of writes without a response, and of leases' ends.
    pub by_answered: usize,
    pub by_unanswered: usize,
    pub by_leases: usize,
    /// Responses compared with the state at their revision: serializable ones and others.
    pub serializable_reads: usize,
    pub linearizable_reads: usize,
}

/// Checks a history of any length against all events.
pub fn check(
    operations: &[ClientOperation],
    timeline: &EventTimeline,
) -> Result<Summary, Violation> {
    let mut check = Check::new(operations, timeline);
    let (claims, model) = check.rebuild()?;
    check.real_time(&claims)?;
    check.reads(&claims, &model)?;
    Ok(check.summary)
}

/// Only a quota limits the space here. So a request that needs no space must not be refused, as
/// otherwise nobody could free any. On a full disk such requests may be refused too, because the
/// log needs space.
pub fn refusals_by_quota(operations: &[ClientOperation]) -> Result<(), Violation> {
    let wrongly = |operation: &ClientOperation| {
        operation.answer.is_refused_for_space() && !operation.request.may_grow()
    };
    match operations.iter().position(wrongly) {
        Some(nth) => Err(accuse(
            operations,
            &[nth],
            "a request that takes no space is refused for lack of space",
        )),
        None => Ok(()),
    }
}

/// By revision: the operation that made it. `None` for a lease's end.
type Claims = Vec<Option<usize>>;

struct Check<'a> {
    operations: &'a [ClientOperation],
    timeline: &'a EventTimeline,
    /// By revision: the operation whose response was the first to report this revision or a later
    /// one.
    known: Vec<Option<usize>>,
    /// Successful operations by their end, each with the operation of the highest revision so far.
    acknowledged: Vec<(u64, usize)>,
    summary: Summary,
}

impl<'a> Check<'a> {
    fn new(operations: &'a [ClientOperation], timeline: &'a EventTimeline) -> Check<'a> {
        let mut by_end: Vec<(u64, usize)> = operations
            .iter()
            .enumerate()
            .filter(|(_, operation)| matches!(operation.answer, ClientOutcome::Done(_)))
            .filter_map(|(nth, operation)| Some((operation.ended?, nth)))
            .collect();
        by_end.sort_unstable();
        let revision = |nth: usize| operations[nth].revision().unwrap_or_default();
        let mut known = vec![None; index(timeline.last()) + 1];
        let mut next = 0;
        let mut acknowledged: Vec<(u64, usize)> = Vec::with_capacity(by_end.len());
        for (ended, nth) in by_end {
            while next <= index(revision(nth)) && next < known.len() {
                known[next] = Some(nth);
                next += 1;
            }
            let highest = acknowledged.last().map(|(_, highest)| *highest);
            let highest = highest.filter(|highest| revision(*highest) >= revision(nth));
            acknowledged.push((ended, highest.unwrap_or(nth)));
        }
        let mut summary = Summary::default();
        for operation in operations {
            match operation.answer {
                ClientOutcome::Done(_) => summary.done += 1,
                ClientOutcome::Refused(_) => summary.refused += 1,
                ClientOutcome::Unknown => summary.unknown += 1,
            }
        }
        Check { operations, timeline, known, acknowledged, summary }
    }

    /// Of the operations that ended before `begun`, the one with the highest revision.
    fn acknowledged_before(&self, begun: u64) -> Option<usize> {
        let later = self.acknowledged.partition_point(|(ended, _)| *ended < begun);
        later.checked_sub(1).map(|nth| self.acknowledged[nth].1)
    }

    /// Step 1 of the module's documentation.
    fn rebuild(&mut self) -> Result<(Claims, StoreModel), Violation> {
        let mut claims = self.claims()?;
        let mut unanswered = Unanswered::new(self.operations);
        let mut model = StoreModel::new();
        for (revision, events) in self.timeline.since(FIRST_REVISION) {
            match claims[index(revision)] {
                Some(nth) => {
                    self.check_write(nth, revision, &model)?;
                    self.summary.by_answered += 1;
                }
                None if ends_a_lease(&model, revision, self.timeline) => {
                    self.summary.by_leases += 1;
                }
                None => {
                    let known =
                        self.known[index(revision)].and_then(|nth| self.operations[nth].ended);
                    unanswered.explain(revision, events, known, &model)?;
                    self.summary.by_unanswered += 1;
                }
            }
            model.apply(events);
        }
        for (nth, revision) in unanswered.found() {
            claims[index(revision)] = Some(nth);
        }
        Ok((claims, model))
    }

    /// The acknowledged writes by the revisions in their responses.
    fn claims(&self) -> Result<Claims, Violation> {
        let mut claims: Claims = vec![None; index(self.timeline.last()) + 1];
        for (nth, operation) in self.operations.iter().enumerate() {
            let ClientOutcome::Done(response) = &operation.answer else { continue };
            if !response.says_it_wrote() {
                continue;
            }
            let revision = response.revision();
            match claims.get_mut(index(revision)) {
                Some(claim @ None) if revision > FIRST_REVISION => *claim = Some(nth),
                Some(Some(other)) => {
                    return Err(
                        self.accuse(&[*other, nth], "two writes were answered with one revision")
                    );
                }
                _ => {
                    let last = self.timeline.last();
                    let what = format!("a write is lost: the truth ends at revision {last}");
                    return Err(self.accuse(&[nth], &what));
                }
            }
        }
        Ok(claims)
    }

    /// Checks that an acknowledged write has the events of its revision and the right response.
    fn check_write(&self, nth: usize, revision: i64, model: &StoreModel) -> Result<(), Violation> {
        let operation = &self.operations[nth];
        let executed = model.execute_at(revision - 1, &operation.request);
        let executed = executed.map_err(|refusal| {
            self.accuse(&[nth], &format!("a write was done that had to be refused: {refusal}"))
        })?;
        if !same_events(&executed.events, self.timeline.events(revision)) {
            let what = format!(
                "a write is not what its revision holds; it makes {}, there is {}",
                cut(&format!("{:?}", executed.events)),
                cut(&format!("{:?}", self.timeline.events(revision)))
            );
            return Err(self.accuse(&[nth], &what));
        }
        self.check_response(nth, executed.response)
    }

    fn check_response(&self, nth: usize, expected: ClientResponse) -> Result<(), Violation> {
        let ClientOutcome::Done(given) = &self.operations[nth].answer else { return Ok(()) };
        if let (ClientResponse::LeaseGrant(_), ClientResponse::LeaseGrant(_)) = (&expected, given) {
            // The server chooses the id if the request has none, and may grant a longer TTL.
            return Ok(());
        }
        let expected = plain(expected);
        let given = plain(given.clone());
        if expected == given {
            return Ok(());
        }
        let what = format!(
            "the answer is wrong; expected {}, got {}",
            cut(&format!("{expected:?}")),
            cut(&format!("{given:?}"))
        );
        Err(self.accuse(&[nth], &what))
    }

    /// Step 2 of the module's documentation.
    fn real_time(&self, claims: &Claims) -> Result<(), Violation> {
        for (revision, nth) in claims.iter().enumerate().filter_map(|(at, nth)| Some((at, (*nth)?)))
        {
            let operation = &self.operations[nth];
            let known = self.known[revision];
            let ended = known.and_then(|known| self.operations[known].ended);
            if let (Some(known), Some(ended)) = (known, ended)
                && ended < operation.begun
            {
                let what =
                    format!("revision {revision} was seen before the write that made it began");
                return Err(self.accuse(&[known, nth], &what));
            }
        }
        for (nth, operation) in self.operations.iter().enumerate() {
            let ClientOutcome::Done(response) = &operation.answer else { continue };
            let Some(before) = self.acknowledged_before(operation.begun) else { continue };
            let floor = self.operations[before].revision().unwrap_or_default();
            let revision = response.revision();
            if response.says_it_wrote() && revision <= floor {
                let what = "a write went before what was answered when it began";
                return Err(self.accuse(&[before, nth], what));
            }
            if revision < floor && !operation.request.is_serializable() {
                let what = "stale: it begins after an answer that is newer than its own";
                return Err(self.accuse(&[before, nth], what));
            }
        }
        self.refusals_of_the_future()
    }

    /// A linearizable read must not refuse a revision as future if a client knew it before.
    fn refusals_of_the_future(&self) -> Result<(), Violation> {
        for (nth, operation) in self.operations.iter().enumerate() {
            let (ClientRequest::Range(range), ClientOutcome::Refused(reason)) =
                (&operation.request, &operation.answer)
            else {
                continue;
            };
            let Some(before) = self.acknowledged_before(operation.begun) else { continue };
            let floor = self.operations[before].revision().unwrap_or_default();
            if !range.serializable && reason.contains("future revision") && range.revision <= floor
            {
                let what = "stale: a revision is called a future one that was answered before";
                return Err(self.accuse(&[before, nth], what));
            }
        }
        Ok(())
    }

    /// Step 3 of the module's documentation.
    fn reads(&mut self, claims: &Claims, model: &StoreModel) -> Result<(), Violation> {
        let compactions = self.compactions();
        for (nth, operation) in self.operations.iter().enumerate() {
            let ClientOutcome::Done(response) = &operation.answer else { continue };
            let revision = response.revision();
            if revision < FIRST_REVISION || revision > self.timeline.last() {
                let last = self.timeline.last();
                let what = format!("its revision is none, the truth ends at {last}");
                return Err(self.accuse(&[nth], &what));
            }
            if claims[index(revision)] == Some(nth) {
                continue;
            }
            self.check_read(nth, revision, model)?;
            self.check_compacted(nth, &compactions)?;
            if operation.request.is_serializable() {
                self.summary.serializable_reads += 1;
            } else {
                self.summary.linearizable_reads += 1;
            }
        }
        Ok(())
    }

    /// Checks a response without changes against its revision.
    fn check_read(&self, nth: usize, revision: i64, model: &StoreModel) -> Result<(), Violation> {
        let request = &self.operations[nth].request;
        if let ClientRequest::LeaseRevoke(revoke) = request {
            // The revocation made a revision only if keys were attached.
            return if model.is_attached(revoke.id, revision) {
                Err(self.accuse(&[nth], "a lease is revoked and a key is still attached"))
            } else {
                Ok(())
            };
        }
        let executed = model.execute_at(revision, request).map_err(|refusal| {
            self.accuse(&[nth], &format!("it was answered and had to be refused: {refusal}"))
        })?;
        if !executed.events.is_empty() {
            let what = format!(
                "it says that it changed nothing; at revision {revision} it changes {}",
                cut(&format!("{:?}", executed.events))
            );
            return Err(self.accuse(&[nth], &what));
        }
        self.check_response(nth, executed.response)
    }

    /// Successful compactions by their end, each with the one to the highest revision so far.
    fn compactions(&self) -> Vec<(u64, i64, usize)> {
        let mut compactions: Vec<(u64, i64, usize)> = self
            .operations
            .iter()
            .enumerate()
            .filter_map(|(nth, operation)| match (&operation.request, &operation.answer) {
                (ClientRequest::Compaction(compaction), ClientOutcome::Done(_)) => {
                    Some((operation.ended?, compaction.revision, nth))
                }
                _ => None,
            })
            .collect();
        compactions.sort_unstable();
        let mut highest = (i64::MIN, 0);
        for (_, revision, nth) in &mut compactions {
            highest = highest.max((*revision, *nth));
            (*revision, *nth) = highest;
        }
        compactions
    }

    /// No linearizable read returns a revision that was compacted before the read started.
    fn check_compacted(
        &self,
        nth: usize,
        compactions: &[(u64, i64, usize)],
    ) -> Result<(), Violation> {
        let operation = &self.operations[nth];
        let ClientRequest::Range(range) = &operation.request else { return Ok(()) };
        let later = compactions.partition_point(|(ended, ..)| *ended < operation.begun);
        let before = later.checked_sub(1).and_then(|last| compactions.get(last));
        match before {
            Some((_, compacted, by))
                if range.revision > 0 && range.revision < *compacted && !range.serializable =>
            {
                Err(self.accuse(&[*by, nth], "stale: a revision is read that was compacted before"))
            }
            _ => Ok(()),
        }
    }

    fn accuse(&self, concerned: &[usize], what: &str) -> Violation {
        accuse(self.operations, concerned, what)
    }
}

/// A revision as an index. An invalid one is out of range.
fn index(revision: i64) -> usize {
    usize::try_from(revision).unwrap_or(usize::MAX - 1)
}

/// Whether a revision's events are all events of a lease's end.
fn ends_a_lease(model: &StoreModel, revision: i64, timeline: &EventTimeline) -> bool {
    let events = timeline.events(revision);
    let first = events.first().and_then(|event| model.lease_of(event));
    first.is_some_and(|lease| same_events(&model.end_of_lease(lease), events))
}

/// A response without the ids and the term in its headers.
fn plain(mut response: ClientResponse) -> ClientResponse {
    response.for_each_header(&mut |header| {
        *header = ResponseHeader { revision: header.revision, ..ResponseHeader::default() };
    });
    response
}
