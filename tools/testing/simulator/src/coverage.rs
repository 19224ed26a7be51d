//! Counts of the product's [coverage marks](urd_base::coverage), in one run or in many.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use urd_base::coverage::RarePath;

/// How often runs have taken a rare path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathCount {
    /// The runs that have taken it at least once.
    pub runs: u64,
    pub times: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathCoverage(BTreeMap<RarePath, PathCount>);

impl PathCoverage {
    /// The paths that this thread has taken since the last call, as one run.
    pub(super) fn take() -> Self {
        let mut counts = BTreeMap::new();
        for &path in RarePath::ALL {
            let times = path.take_count();
            if times > 0 {
                counts.insert(path, PathCount { runs: 1, times });
            }
        }
        Self(counts)
    }

    #[must_use]
    pub fn count(&self, path: RarePath) -> PathCount {
        self.0.get(&path).copied().unwrap_or_default()
    }

    /// All paths, beginning with those that the fewest runs have taken.
    #[must_use]
    pub fn rarest_first(&self) -> Vec<RarePath> {
        let mut paths = RarePath::ALL.to_vec();
        paths.sort_by_key(|path| self.count(*path));
        paths
    }

    /// The paths that no run has taken.
    #[must_use]
    pub fn missed(&self) -> Vec<RarePath> {
        // Only the disasters start members on new directories.
        let paths = RarePath::ALL.iter().filter(|path| path.folder() != "src/member/admission");
        paths.copied().filter(|path| !self.0.contains_key(path)).collect()
    }
}

impl AddAssign<&PathCoverage> for PathCoverage {
    fn add_assign(&mut self, other: &PathCoverage) {
        for (path, count) in &other.0 {
            let sum = self.0.entry(*path).or_default();
            sum.runs += count.runs;
            sum.times += count.times;
        }
    }
}
