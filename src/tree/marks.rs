//! A set of page ids, a bit each. Fast to change, and to walk if it is sparse.

use crate::ids::PageId;

const WORD_BITS: usize = u64::BITS as usize;

#[derive(Default)]
pub(super) struct Marks {
    words: Vec<u64>,
    len: u64,
}

impl Marks {
    #[inline]
    pub(super) fn insert(&mut self, id: PageId) {
        let (word, bit) = position(id);
        if self.words.len() <= word {
            self.words.resize(word + 1, 0);
        }
        self.len += u64::from(self.words[word] & bit == 0);
        self.words[word] |= bit;
    }

    #[inline]
    pub(super) fn remove(&mut self, id: PageId) {
        let (word, bit) = position(id);
        if let Some(word) = self.words.get_mut(word) {
            self.len -= u64::from(*word & bit != 0);
            *word &= !bit;
        }
    }

    pub(super) fn contains(&self, id: PageId) -> bool {
        let (word, bit) = position(id);
        self.words.get(word).is_some_and(|word| word & bit != 0)
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// A bit for each id; id 0 is the lowest bit of the first word.
    pub(super) fn words(&self) -> &[u64] {
        &self.words
    }

    /// The members from `first` on, ascending.
    pub(super) fn iter_from(&self, first: PageId) -> impl Iterator<Item = PageId> + '_ {
        let (first_word, first_bit) = position(first);
        self.words.iter().enumerate().skip(first_word).flat_map(move |(nth, &word)| {
            let mut rest = if nth == first_word { word & !(first_bit - 1) } else { word };
            std::iter::from_fn(move || {
                let bit = (rest != 0).then(|| rest.trailing_zeros() as usize)?;
                rest &= rest - 1;
                Some(PageId((nth * WORD_BITS + bit) as u64))
            })
        })
    }
}

#[expect(clippy::cast_possible_truncation, reason = "an id is below PAGES_MAX")]
fn position(id: PageId) -> (usize, u64) {
    (id.0 as usize / WORD_BITS, 1 << (id.0 as usize % WORD_BITS))
}
