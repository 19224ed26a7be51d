//! Compares the freelist with a set of numbers.

use std::collections::BTreeSet;

use crate::ids::PageId;
use crate::tree::freelist::{FIRST_PAGE, Freelist};

#[test]
fn allocates_free_pages_once() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut freelist = Freelist::new();
        let mut free: BTreeSet<u64> = BTreeSet::new();
        let mut used: Vec<(u64, usize)> = Vec::new();
        let (mut end, mut next) = (FIRST_PAGE.0, 0);
        for _ in 0..3000 {
            if rng.u32(0..5) < 3 {
                let pages = if rng.bool() { 1 } else { rng.usize(1..200) };
                let start = freelist.allocate(pages).0;
                if pages == 1 {
                    let ahead = free.range(next..).next().or(free.first()).copied();
                    assert_eq!(start, ahead.unwrap_or(end), "the next free page, going round");
                    next = ahead.map_or(next, |page| page + 1);
                }
                let fresh = start == end;
                for id in start..start + pages as u64 {
                    assert!(free.remove(&id) || fresh, "page {id} was free");
                }
                end = end.max(start + pages as u64);
                used.push((start, pages));
            } else if !used.is_empty() {
                let (start, pages) = used.swap_remove(rng.usize(0..used.len()));
                freelist.release(PageId(start), pages);
                free.extend(start..start + pages as u64);
            }
            assert_eq!(freelist.count(), free.len() as u64);
            assert_eq!(freelist.end(), PageId(end));
        }
        for id in 0..end + 10 {
            assert_eq!(freelist.is_free(PageId(id)), free.contains(&id));
        }
    }
}

#[test]
fn runs_take_the_first_long_enough_stretch() {
    let mut freelist = Freelist::new();
    let pages: Vec<PageId> = (0..1000).map(|_| freelist.allocate(1)).collect();
    for &page in &pages[100..110] {
        freelist.release(page, 1);
    }
    for &page in &pages[500..520] {
        freelist.release(page, 1);
    }
    assert_eq!(freelist.allocate(15), pages[500]);
    assert_eq!(freelist.allocate(8), pages[100]);
    assert_eq!(freelist.allocate(6).0, pages[999].0 + 1, "no stretch is left: from the end");
    assert_eq!(freelist.allocate(5), pages[515]);
}

#[test]
#[should_panic(expected = "freed once")]
fn freeing_twice_is_a_bug() {
    let mut freelist = Freelist::new();
    let page = freelist.allocate(1);
    freelist.release(page, 1);
    freelist.release(page, 1);
}

#[test]
fn invalid_sets_are_refused() {
    let set = |words: &[u64]| Freelist::from_words(words.to_vec(), PageId(70));
    assert_eq!(set(&[0b1100, 0b10_0000]).unwrap().count(), 3);
    assert!(set(&[]).unwrap().count() == 0);
    assert!(set(&[0b0001]).is_none() && set(&[0b0010]).is_none(), "meta pages");
    assert!(set(&[0b1100, 0b100_0000]).is_none(), "page 70 of 70");
    assert!(set(&[0, 0, 1]).is_none());
}

/// A list of 5,000 ids in which `is_free` ones are free.
fn with_free(mut is_free: impl FnMut(u64) -> bool) -> Freelist {
    let mut freelist = Freelist::new();
    let pages: Vec<PageId> = (0..5000).map(|_| freelist.allocate(1)).collect();
    pages.into_iter().filter(|page| is_free(page.0)).for_each(|page| freelist.release(page, 1));
    freelist
}

#[test]
fn the_lowest_stretch_is_found() {
    for seed in 0..200 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let odds = rng.u32(2..80);
        let mut freelist = with_free(|_| rng.u32(..odds) > 0);
        let (pages, end) = (rng.u64(1..200), freelist.end().0);
        let fits = |&first: &u64| (first..first + pages).all(|id| freelist.is_free(PageId(id)));
        let expected = (0..end).find(fits).unwrap_or(end);
        assert_eq!(freelist.allocate_lowest(pages as usize), PageId(expected), "seed {seed}");
    }
}

#[test]
fn runs_get_past_many_short_stretches() {
    let is_free = |id| id < 1000 && id % 2 == 0 || (3000..3100).contains(&id);
    let mut freelist = with_free(is_free);
    freelist.seek_run(3);
    assert_eq!(freelist.allocate(3), PageId(3000));

    // A bounded search goes on where the last one gave up.
    let mut freelist = with_free(is_free);
    assert!((0..10).any(|_| freelist.allocate(3) == PageId(3000)));
}
