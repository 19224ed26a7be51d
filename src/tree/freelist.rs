//! The free page ids.
//!
//! Searches go round: each begins where the last one ended. So pages that are made one after the other are neighbours in the
//! file, mostly, and a checkpoint writes them together: a disk takes several times as long for as many scattered pages. The
//! pages that lie ahead were written the longest ago, so most of them are free again. [`Freelist::rewind`] lets the next search
//! begin at the front, for a dense file.
//!
//! A single page takes the next free id, and a run the next stretch that is long enough. After a bounded number of stretches
//! the search for a run gives up, and it comes from the end. Runs that must not keep the file long use a search
//! without that bound ([`Freelist::seek_run`]). All decisions depend on the calls alone.
//!
//! `retired` decides when a page is free.

use super::layout::PAGES_MAX;
use crate::ids::PageId;

/// The first two pages of a file are meta pages.
pub(super) const FIRST_PAGE: PageId = PageId(2);

/// Stretches of free pages that one search for a run examines.
const RUN_SEARCH_STRETCHES_MAX: usize = 64;

pub(super) struct Freelist {
    free: BitSet,
    /// Number of ids in `free`.
    count: u64,
    /// Ids from here on were never used.
    end: u64,
    /// Where the next search for a page begins.
    page_hint: usize,
    /// Where the next search for a run begins.
    run_hint: usize,
}

impl Freelist {
    pub(super) fn new() -> Freelist {
        Freelist { free: BitSet::default(), count: 0, end: FIRST_PAGE.0, page_hint: 0, run_hint: 0 }
    }

    /// Reads what [`words`](Freelist::words) returned, for ids before `end`; `None` if others are set.
    pub(super) fn from_words(words: Vec<u64>, end: PageId) -> Option<Freelist> {
        let count = words.iter().map(|word| u64::from(word.count_ones())).sum();
        let free = BitSet::from_words(words);
        let is_outside = free.first_from(index(end)).is_some()
            || free.first_from(0).is_some_and(|first| first < index(FIRST_PAGE));
        (!is_outside).then_some(Freelist { free, count, end: end.0, page_hint: 0, run_hint: 0 })
    }

    /// The free ids, a bit each; id 0 is the lowest bit of the first word.
    pub(super) fn words(&self) -> &[u64] {
        &self.free.levels[0]
    }

    /// Allocates `pages` consecutive ids and returns the first.
    pub(super) fn allocate(&mut self, pages: usize) -> PageId {
        let found = if pages == 1 { self.find_page() } else { self.find_run(pages) };
        self.take(found, pages)
    }

    /// Allocates the lowest `pages` consecutive ids and returns the first. It may read the whole set.
    pub(super) fn allocate_lowest(&mut self, pages: usize) -> PageId {
        self.take(self.free.first_stretch(0, pages), pages)
    }

    /// Lets the next search for a run find the first stretch of `pages` ids from where it would begin, however far that is.
    pub(super) fn seek_run(&mut self, pages: usize) {
        self.run_hint = self.free.first_stretch(self.run_hint, pages).unwrap_or(self.run_hint);
    }

    /// Allocates the free ids from `found` on, or new ones at the end.
    fn take(&mut self, found: Option<usize>, pages: usize) -> PageId {
        let Some(start) = found else {
            let start = self.end;
            self.end += pages as u64;
            assert!(self.end <= PAGES_MAX, "the tree is full: {PAGES_MAX} pages are in use");
            return PageId(start);
        };
        for id in start..start + pages {
            self.free.remove(id);
        }
        self.count -= pages as u64;
        PageId(start as u64)
    }

    /// Frees `pages` ids from `start` on.
    pub(super) fn release(&mut self, start: PageId, pages: usize) {
        debug_assert!(start >= FIRST_PAGE && start.0 + pages as u64 <= self.end);
        let start = index(start);
        for id in start..start + pages {
            let was_used = self.free.insert(id);
            assert!(was_used, "invariant: page {id} is freed once");
        }
        self.count += pages as u64;
    }

    /// Lets the next searches begin at the front.
    pub(super) fn rewind(&mut self) {
        (self.page_hint, self.run_hint) = (0, 0);
    }

    /// The same for single pages only.
    pub(super) fn rewind_pages(&mut self) {
        self.page_hint = 0;
    }

    /// Drops the free ids at the end, as if they had never been used. Returns the new end.
    pub(super) fn cut_end(&mut self) -> PageId {
        while self.end > FIRST_PAGE.0 && self.is_free(PageId(self.end - 1)) {
            self.end -= 1;
            self.free.remove(index(PageId(self.end)));
            self.count -= 1;
        }
        self.rewind();
        self.end()
    }

    /// Number of free ids.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// The first id never used: the length of the file in pages.
    pub(super) fn end(&self) -> PageId {
        PageId(self.end)
    }

    pub(super) fn is_free(&self, id: PageId) -> bool {
        self.free.contains(index(id))
    }

    fn find_page(&mut self) -> Option<usize> {
        let ahead = self.free.first_from(self.page_hint);
        let found = ahead.or_else(|| self.free.first_from(0))?;
        self.page_hint = found + 1;
        Some(found)
    }

    fn find_run(&mut self, pages: usize) -> Option<usize> {
        let mut at = self.run_hint;
        let mut wrapped = at == 0;
        for _ in 0..RUN_SEARCH_STRETCHES_MAX {
            let Some(start) = self.free.first_from(at) else {
                at = 0;
                if std::mem::replace(&mut wrapped, true) {
                    break;
                }
                continue;
            };
            let len = (start..start + pages).take_while(|&id| self.free.contains(id)).count();
            if len == pages {
                self.run_hint = start + pages;
                return Some(start);
            }
            at = start + len;
        }
        self.run_hint = at;
        None
    }
}

#[expect(clippy::cast_possible_truncation, reason = "an id is below PAGES_MAX")]
fn index(id: PageId) -> usize {
    id.0 as usize
}

const WORD_BITS: usize = u64::BITS as usize;

/// A set of small numbers that finds its least member in one step per level: a bit in level n + 1 is set if a word of
/// level n is not zero.
#[derive(Default)]
struct BitSet {
    levels: [Vec<u64>; LEVELS],
}

/// Enough levels for one word at the top.
const LEVELS: usize = 5;

const _: () = assert!(PAGES_MAX <= 1 << (6 * LEVELS) && WORD_BITS == 1 << 6);

impl BitSet {
    /// Returns whether `bit` was absent.
    fn insert(&mut self, bit: usize) -> bool {
        self.grow(bit);
        let absent = !self.contains(bit);
        let mut bit = bit;
        for level in &mut self.levels {
            level[bit / WORD_BITS] |= 1 << (bit % WORD_BITS);
            bit /= WORD_BITS;
        }
        absent
    }

    fn from_words(words: Vec<u64>) -> BitSet {
        let mut set = BitSet { levels: [words, vec![], vec![], vec![], vec![]] };
        for height in 1..LEVELS {
            let below = &set.levels[height - 1];
            let any = |words: &[u64]| {
                let bits = words.iter().enumerate().map(|(nth, word)| u64::from(*word != 0) << nth);
                bits.fold(0, |word, bit| word | bit)
            };
            set.levels[height] = below.chunks(WORD_BITS).map(any).collect();
        }
        set
    }

    fn remove(&mut self, bit: usize) {
        let mut bit = bit;
        for level in &mut self.levels {
            let word = &mut level[bit / WORD_BITS];
            *word &= !(1 << (bit % WORD_BITS));
            if *word != 0 {
                break;
            }
            bit /= WORD_BITS;
        }
    }

    fn contains(&self, bit: usize) -> bool {
        let word = self.levels[0].get(bit / WORD_BITS);
        word.is_some_and(|word| word & (1 << (bit % WORD_BITS)) != 0)
    }

    /// The least member that is not below `from`.
    fn first_from(&self, from: usize) -> Option<usize> {
        let mut at = from;
        let mut height = 0;
        // Go up until a word has a member at or after `at`. The next level starts after this word.
        loop {
            let level = self.levels.get(height)?;
            let word = level.get(at / WORD_BITS).map_or(0, |word| word & (!0 << (at % WORD_BITS)));
            if word != 0 {
                at = at / WORD_BITS * WORD_BITS + word.trailing_zeros() as usize;
                break;
            }
            at = at / WORD_BITS + 1;
            height += 1;
        }
        // Go down to the least member beneath.
        for level in self.levels[..height].iter().rev() {
            at = at * WORD_BITS + level[at].trailing_zeros() as usize;
        }
        Some(at)
    }

    /// The least of `len` consecutive members, in the word of `from` or after it.
    fn first_stretch(&self, from: usize, len: usize) -> Option<usize> {
        // Consecutive members up to the beginning of the word.
        let mut before = 0;
        for (nth, &word) in self.levels[0].iter().enumerate().skip(from / WORD_BITS) {
            if before + word.trailing_ones() as usize >= len {
                return Some(nth * WORD_BITS - before);
            }
            if word.count_ones() as usize >= len {
                let starts = (1..len).fold(word, |starts, _| starts & starts >> 1);
                if starts != 0 {
                    return Some(nth * WORD_BITS + starts.trailing_zeros() as usize);
                }
            }
            before = word.leading_ones() as usize + if word == u64::MAX { before } else { 0 };
        }
        None
    }

    fn grow(&mut self, bit: usize) {
        let mut words = bit / WORD_BITS + 1;
        for level in &mut self.levels {
            if level.len() < words {
                level.resize(words, 0);
            }
            words = words.div_ceil(WORD_BITS);
        }
    }
}
