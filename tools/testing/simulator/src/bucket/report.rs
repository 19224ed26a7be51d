//! Counts the events of runs, so that a test notices when its seeds no longer reach a path.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

/// How often each kind of event has happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketReport(BTreeMap<&'static str, u64>);

impl BucketReport {
    pub(super) fn add(&mut self, event: &'static str, count: u64) {
        *self.0.entry(event).or_default() += count;
    }

    pub fn count(&self, event: &str) -> u64 {
        self.0.get(event).copied().unwrap_or(0)
    }
}

impl AddAssign<&BucketReport> for BucketReport {
    fn add_assign(&mut self, other: &BucketReport) {
        other.0.iter().for_each(|(event, count)| self.add(event, *count));
    }
}

impl fmt::Display for BucketReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<_> =
            self.0.iter().map(|(event, count)| format!("{count:>9} {event}")).collect();
        f.write_str(&lines.join("\n"))
    }
}
