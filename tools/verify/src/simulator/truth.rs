//! The events of every revision, as the first member has published them, and the data that every member must have at equal
//! indexes.

use std::collections::{BTreeMap, BTreeSet};

use urd_base::ids::{Index, Revision};
use urd_proto::mvccpb::Event;
use urd_store::watch::{event, for_each_change};
use urd_store::{View, v2};

/// The data of members are compared at indexes that are multiples of this.
const COMPARE_EVERY: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct ObservedHistory {
    /// From revision 2 on, without gaps.
    pub(super) events: Vec<(i64, Vec<Event>)>,
    /// By index: the first member that applied it, with its revision and hashes.
    states: BTreeMap<Index, (u64, Revision, [u32; 2])>,
    /// Events of v2 that were acknowledged.
    pub(super) v2_answered: Vec<v2::V2Event>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The terms whose leader has served requests.
    served: BTreeSet<u64>,
}

impl ObservedHistory {
    /// A member has published a view.
    pub(super) fn observe(&mut self, member: u64, view: &View) -> Result<(), String> {
        self.extend(view)?;
        let index = view.applied();
        if !index.0.is_multiple_of(COMPARE_EVERY) {
            return Ok(());
        }
        let hash = view
            .hash_kv(Revision(0))
            .expect("the files are sound")
            .map_err(|error| format!("member {member}: {error}"))?
            .hash;
        let hash = [hash, view.v2_hash().expect("the files are sound")];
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

    fn extend(&mut self, view: &View) -> Result<(), String> {
        let next = self.newest() + 1;
        if view.revision().0 < next {
            return Ok(());
        }
        let mut events: BTreeMap<i64, Vec<Event>> = BTreeMap::new();
        for_each_change(view, Revision(next)..view.revision().next(), usize::MAX, |change| {
            events
                .entry(change.revision().0)
                .or_default()
                .push(event(view, change, true).expect("the files are sound"));
            Ok(0)
        })
        .expect("the files are sound");
        for revision in next..=view.revision().0 {
            let of_revision = events.remove(&revision);
            let of_revision =
                of_revision.ok_or_else(|| format!("nothing happened at revision {revision}"))?;
            self.events.push((revision, of_revision));
        }
        Ok(())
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
        match leader == member {
            true => Ok(()),
            false => Err(format!("members {leader} and {member} both lead in term {term}")),
        }
    }
}
