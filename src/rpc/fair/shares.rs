//! Divides the clients' part of the memory limit among requests, connections and watchers.
//!
//! Each may use a whole budget, which is a quarter of the limit, but not all at once. Together they
//! get seven sixteenths of the limit, and each has a minimum that the others cannot take. Decoded
//! transactions get two more sixteenths. The rest is for the store's changes, the log, the allocator,
//! and the few requests that go on while the budget is used up.

/// Bytes for each use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shares {
    pub(super) requests: usize,
    pub(super) connections: usize,
    pub(super) watchers: usize,
}

impl Shares {
    /// What each use may hold, given that the others hold what `self` says.
    pub(super) fn limits(self, budget: usize) -> Self {
        let quarter = budget / 4;
        // What each has taken of the three quarters that are nobody's minimum.
        let requests = self.requests.saturating_sub(2 * quarter);
        let connections = self.connections.saturating_sub(quarter);
        let watchers = self.watchers.saturating_sub(quarter);
        let left_by = |others: usize| (3 * quarter).saturating_sub(others);
        Self {
            requests: 2 * quarter + left_by(connections + watchers).min(2 * quarter),
            connections: quarter + left_by(requests + watchers),
            watchers: quarter + left_by(requests + connections),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares([requests, connections, watchers]: [usize; 3]) -> Shares {
        Shares { requests, connections, watchers }
    }

    #[test]
    fn each_use_gets_what_the_others_leave_and_keeps_its_minimum() {
        for (used, limits) in [
            ([0, 0, 0], [32, 32, 32]),
            ([32, 0, 0], [32, 16, 16]),
            ([0, 32, 0], [16, 32, 8]),
            ([0, 12, 20], [24, 20, 28]),
            ([99, 99, 99], [16, 8, 8]),
        ] {
            assert_eq!(shares(used).limits(32), shares(limits), "{used:?}");
        }
    }
}
