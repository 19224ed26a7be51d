//! The events of every revision, as the first member has published them, and the data that every
//! member must have at equal indexes.

use std::collections::{BTreeMap, BTreeSet};

use urd_base::error::Rejected;
use urd_base::ids::{Index, Revision};
use urd_proto::etcdserverpb::HashKvResponse;
use urd_proto::mvccpb::event::EventType;
use urd_proto::mvccpb::{Event, KeyValue};
use urd_store::watch::{event, for_each_change};
use urd_store::{Checked, View};

use super::probes::ProbeResult;
use super::v2::AcknowledgedChange;

/// The data of members are compared at indexes that are multiples of this.
const COMPARE_EVERY: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct ObservedHistory {
    /// From revision 2 on, without gaps.
    pub(super) events: Vec<(i64, Vec<Event>)>,
    /// By index: the first member that applied it, with its revision and hashes.
    states: BTreeMap<Index, (u64, Revision, [u32; 2])>,
    /// Events of v2 that were acknowledged.
    pub(super) v2_answered: Vec<AcknowledgedChange>,
    /// The first response to `HashKV`, by its compacted and its hashed revision.
    pub(super) hashes: BTreeMap<(i64, i64), HashKvResponse>,
    pub(super) probes: Vec<ProbeResult>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The terms whose leader has served requests.
    served: BTreeSet<u64>,
}

impl ObservedHistory {
    /// A member has published a view. If its files `may_be_damaged`, unreadable data are skipped.
    /// The member is not notified.
    pub(super) fn observe(
        &mut self,
        member: u64,
        view: &View,
        may_be_damaged: bool,
    ) -> Result<(), String> {
        match self.new_events(view, may_be_damaged) {
            Ok(events) => self.extend(view, events)?,
            // A long entry has written its changes to a file. Another member will show them.
            Err(_) if may_be_damaged => return Ok(()),
            Err(damage) => return Err(format!("member {member}: {damage}")),
        }
        let index = view.applied();
        if !index.0.is_multiple_of(COMPARE_EVERY) {
            return Ok(());
        }
        let hash = match hashes(view) {
            Ok(hash) => hash.map_err(|error| format!("member {member}: {error}"))?,
            Err(_) if may_be_damaged => return Ok(()),
            Err(damage) => return Err(format!("member {member}: {damage}")),
        };
        let found = (member, view.revision(), hash);
        let (other, revision, expected) = *self.states.entry(index).or_insert(found);
        if (revision, expected) != (view.revision(), hash) {
            return Err(format!(
                "after entry {index} member {member} is at revision {} with hashes {hash:?}, and member {other} was at {revision} \
                 with {expected:?}",
                view.revision()
            ));
        }
        Ok(())
    }

    /// The events of the revisions that no member has published before.
    fn new_events(&self, view: &View, may_be_damaged: bool) -> Checked<BTreeMap<i64, Vec<Event>>> {
        let mut events: BTreeMap<i64, Vec<Event>> = BTreeMap::new();
        let next = Revision(self.newest() + 1);
        if view.revision() < next {
            return Ok(events);
        }
        for_each_change(view, next..view.revision().next(), usize::MAX, |change| {
            let revision = change.revision().0;
            let found = match event(view, change, true) {
                // The change itself is usually in the heap, and the version before it in a file.
                Err(_) if may_be_damaged => {
                    let known = self.events.iter().map(|(_, events)| events);
                    let earlier = known.chain(events.range(..revision).map(|(_, events)| events));
                    let prev_kv = last_version(earlier.flatten(), change.key);
                    Event { prev_kv, ..event(view, change, false)? }
                }
                read => read?,
            };
            events.entry(revision).or_default().push(found);
            Ok(0)
        })?;
        Ok(events)
    }

    fn extend(&mut self, view: &View, mut events: BTreeMap<i64, Vec<Event>>) -> Result<(), String> {
        for revision in self.newest() + 1..=view.revision().0 {
            let of_revision = events.remove(&revision);
            let of_revision =
                of_revision.ok_or_else(|| format!("nothing happened at revision {revision}"))?;
            self.events.push((revision, of_revision));
        }
        Ok(())
    }

    /// A member has responded to `HashKV`.
    pub(super) fn observe_hash(&mut self, response: HashKvResponse) -> Result<(), String> {
        let revisions = (response.compact_revision, response.hash_revision);
        let first = self.hashes.entry(revisions).or_insert(response);
        if first.hash == response.hash {
            Ok(())
        } else {
            Err(format!("two hashes of the same revisions differ: {first:?}, {response:?}"))
        }
    }

    /// The newest published revision.
    pub(super) fn newest(&self) -> i64 {
        self.events.last().map_or(1, |(revision, _)| *revision)
    }

    /// Number of terms whose leader has served requests.
    pub(super) fn leaders(&self) -> u64 {
        self.served.len() as u64
    }

    /// A member has won the election of a term. It `serves` once it has committed an entry.
    pub(super) fn observe_leader(
        &mut self,
        term: u64,
        member: u64,
        serves: bool,
    ) -> Result<(), String> {
        if serves {
            self.served.insert(term);
        }
        let leader = *self.leaders.entry(term).or_insert(member);
        if leader == member {
            Ok(())
        } else {
            Err(format!("members {leader} and {member} both lead in term {term}"))
        }
    }
}

/// The hashes of v3's keys and of v2's.
pub(super) fn hashes(view: &View) -> Checked<Result<[u32; 2], Rejected>> {
    let of_v2 = view.v2_hash()?;
    Ok(view.hash_kv(Revision(0))?.map(|of_v3| [of_v3.hash, of_v2]))
}

/// The version of `key` after `events`. `None` if the key does not exist then.
fn last_version<'a>(
    events: impl DoubleEndedIterator<Item = &'a Event>,
    key: &[u8],
) -> Option<KeyValue> {
    let last = events.rev().find(|event| event.kv.as_ref().is_some_and(|kv| kv.key == key))?;
    if last.r#type() == EventType::Put { last.kv.clone() } else { None }
}
