//! Tells whether a run reached new code, in a build with `--cfg urd_coverage` (see
//! `docs/internals/testing.md`).
//!
//! The compiler adds a counter of one byte to each edge of the control flow. A run reached new code
//! if the count of an edge is in a new class: 1, 2, 3, 4 to 7, 8 to 15, 16 to 31, 32 to 127, or
//! more. A counter that overflows to 0 is missed.

use std::mem;

/// Number of counters that are compared with zero at once.
const GROUP: usize = 64;

/// The edges that all runs have reached so far.
#[derive(Debug, Default)]
pub struct Coverage {
    /// The counters of the last run.
    counts: Vec<u8>,
    /// By edge: a bit for each class.
    seen: Vec<u8>,
    edges: usize,
}

impl Coverage {
    /// Clears the counters before a run.
    pub fn begin(&self) {
        #[cfg(urd_coverage)]
        super::counters::clear();
    }

    /// Reads the counters after a run. Returns whether it reached new code.
    pub fn end(&mut self) -> bool {
        #[cfg(urd_coverage)]
        super::counters::copy(&mut self.counts);
        let counts = mem::take(&mut self.counts);
        let mut has_news = false;
        // Most counters are 0.
        let groups = counts.chunks(GROUP).enumerate().filter(|(_, group)| **group != [0; GROUP]);
        for (nth, group) in groups {
            for (at, &count) in group.iter().enumerate().filter(|(_, count)| **count != 0) {
                has_news |= self.record_edge(nth * GROUP + at, count);
            }
        }
        self.counts = counts;
        has_news
    }

    /// The number of reached edges and of all edges. `None` in a build without counters.
    #[must_use]
    pub fn edges(&self) -> Option<(usize, usize)> {
        #[cfg(urd_coverage)]
        return super::counters::count().map(|all| (self.edges, all));
        #[cfg(not(urd_coverage))]
        None
    }

    fn record_edge(&mut self, edge: usize, count: u8) -> bool {
        if edge >= self.seen.len() {
            self.seen.resize(edge + 1, 0);
        }
        let seen = &mut self.seen[edge];
        self.edges += usize::from(*seen == 0);
        let class = class(count);
        let is_new = *seen & class == 0;
        *seen |= class;
        is_new
    }
}

/// Returns the bit for the class of a count, which must not be 0.
fn class(count: u8) -> u8 {
    match count {
        0..4 => 1 << count.saturating_sub(1),
        4..8 => 1 << 3,
        8..16 => 1 << 4,
        16..32 => 1 << 5,
        32..128 => 1 << 6,
        128.. => 1 << 7,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_of_an_edge_is_new_once() {
        let mut coverage = Coverage::default();
        assert!(coverage.record_edge(7, 1));
        assert!(!coverage.record_edge(7, 1));
        assert!(coverage.record_edge(7, 5) && !coverage.record_edge(7, 4));
        assert!(coverage.record_edge(3, 255));
        assert_eq!(coverage.edges, 2);
        let classes: std::collections::BTreeSet<u8> = (1..=u8::MAX).map(class).collect();
        assert_eq!(classes.len(), 8);
        assert!(
            (1..=u8::MAX).all(|count| class(count) >= class(count - 1)),
            "classes must be in the order of their counts"
        );
    }

    #[test]
    fn edges_are_counted_in_a_build_for_coverage() {
        let mut coverage = Coverage::default();
        coverage.begin();
        let has_news = coverage.end();
        assert_eq!(has_news, cfg!(urd_coverage));
        assert_eq!(coverage.edges().is_some(), cfg!(urd_coverage));
    }
}
