//! A set of changes, which takes a few bits for each if their revisions are close together.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::keys::ChangeId;
use crate::ids::Revision;

const WORD_BITS: i64 = u64::BITS as i64;

/// A word has a bit for each of 64 consecutive revisions, for changes with the same number in their revision.
#[derive(Debug, Default)]
pub(super) struct ChangeSet {
    /// By the change of the lowest bit. Invariant: no word is 0.
    words: BTreeMap<ChangeId, u64>,
}

impl ChangeSet {
    pub(super) fn insert(&mut self, change: ChangeId) {
        let (first, bit) = position(change);
        *self.words.entry(first).or_default() |= bit;
    }

    pub(super) fn remove(&mut self, change: ChangeId) {
        let (first, bit) = position(change);
        if let Entry::Occupied(mut word) = self.words.entry(first) {
            *word.get_mut() &= !bit;
            if *word.get() == 0 {
                word.remove();
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// A measure of the memory: each word takes some 40 bytes.
    pub(super) fn words(&self) -> usize {
        self.words.len()
    }

    /// The changes, word by word. So they are in their order, except within 64 revisions.
    pub(super) fn iter(&self) -> impl Iterator<Item = ChangeId> + '_ {
        self.words.iter().flat_map(|(first, &word)| {
            let bits = (0..WORD_BITS).filter(move |bit| word >> bit & 1 == 1);
            bits.map(|bit| ChangeId { main: Revision(first.main.0 + bit), sub: first.sub })
        })
    }
}

/// The word of a change, and its bit.
fn position(change: ChangeId) -> (ChangeId, u64) {
    let bit = change.main.0.rem_euclid(WORD_BITS);
    (ChangeId { main: Revision(change.main.0 - bit), ..change }, 1 << bit)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_has_the_same_members_as_a_plain_set() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut set, mut model) = (ChangeSet::default(), BTreeSet::new());
        for _ in 0..2000 {
            let change = ChangeId { main: Revision(rng.i64(0..300)), sub: rng.u32(0..3) };
            if rng.bool() {
                set.insert(change);
                model.insert(change);
            } else {
                set.remove(change);
                model.remove(&change);
            }
        }
        assert_eq!(set.iter().count(), model.len());
        assert_eq!(set.iter().collect::<BTreeSet<_>>(), model);
        assert_eq!(set.words(), 5 * 3);
        model.into_iter().for_each(|change| set.remove(change));
        assert!(set.is_empty());
    }
}
