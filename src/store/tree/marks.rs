//! A set of page ids, a bit each.

use urd_base::ids::PageId;

const WORD_BITS: usize = u64::BITS as usize;

#[derive(Default)]
pub(super) struct Marks {
    words: Vec<u64>,
}

impl Marks {
    #[inline]
    pub(super) fn insert(&mut self, id: PageId) {
        let (word, bit) = position(id);
        if self.words.len() <= word {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= bit;
    }

    pub(super) fn contains(&self, id: PageId) -> bool {
        let (word, bit) = position(id);
        self.words.get(word).is_some_and(|word| word & bit != 0)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "an id is below PAGES_MAX")]
fn position(id: PageId) -> (usize, u64) {
    (id.0 as usize / WORD_BITS, 1 << (id.0 as usize % WORD_BITS))
}
