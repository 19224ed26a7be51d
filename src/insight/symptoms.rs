//! Finds the troubles that show only over time, such as slow writes. The limits and windows are those
//! of the bundled alerts, so a member has a symptom while its alert fires.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use prost::{Enumeration, Message};
use serde::Serialize;

/// How often the counts must be [recorded](SymptomLog::record).
pub const INTERVAL: Duration = Duration::from_secs(10);
const MINUTE: usize = 6;
const LONGEST_WINDOW: usize = 15 * MINUTE;
/// An operator should not have to wait for an alert, so this many bad intervals in a row suffice.
const ACUTE_INTERVALS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum SymptomKind {
    LeaderChanges = 1,
    LostAuditLines = 2,
    /// Of one method.
    FailedCalls = 3,
    /// In one stage.
    SlowWrites = 4,
    SlowLogWrites = 5,
    /// To one peer.
    SlowRoundTrips = 6,
}

impl SymptomKind {
    /// From when on an event is slow.
    #[must_use]
    pub fn slow_after(self) -> Duration {
        Duration::from_millis(match self {
            Self::SlowWrites => 250,
            Self::SlowLogWrites => 100,
            Self::SlowRoundTrips => 150,
            Self::LeaderChanges | Self::LostAuditLines | Self::FailedCalls => 0,
        })
    }
}

#[derive(Clone, PartialEq, Message, Serialize)]
pub struct Symptom {
    #[prost(enumeration = "SymptomKind", tag = "1")]
    pub kind: i32,
    /// A method, a stage, or the id of a peer.
    #[prost(string, tag = "2")]
    pub subject: String,
    #[prost(double, tag = "3")]
    pub bad_events: f64,
    #[prost(double, tag = "4")]
    pub events: f64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct EventCount {
    pub bad: f64,
    pub all: f64,
}

/// The events since the member's start, by kind and subject.
pub type EventCounts = BTreeMap<(SymptomKind, String), EventCount>;

/// The counts of the last minutes, the newest first.
#[derive(Debug, Default)]
pub struct SymptomLog(VecDeque<EventCounts>);

impl SymptomLog {
    pub fn record(&mut self, counts: EventCounts) {
        self.0.truncate(LONGEST_WINDOW);
        self.0.push_front(counts);
    }

    #[must_use]
    pub fn symptoms(&self, current: &EventCounts) -> Vec<Symptom> {
        let symptoms = current.iter().filter_map(|(key, now)| {
            // Before the start, all counts were 0.
            let at = |ago: usize| {
                self.0.get(ago).and_then(|it| it.get(key)).copied().unwrap_or_default()
            };
            let since = |from: EventCount, to: EventCount| EventCount {
                bad: to.bad - from.bad,
                all: to.all - from.all,
            };
            let lasting = |share_max: f64| {
                let is_bad = |it: EventCount| it.bad > share_max * it.all && it.all > 0.0;
                let recent = since(at(5 * MINUTE), *now);
                if is_bad(recent) && is_bad(since(at(10 * MINUTE), at(5 * MINUTE))) {
                    return Some(recent);
                }
                let is_acute = (0..ACUTE_INTERVALS).all(|ago| is_bad(since(at(ago + 1), at(ago))));
                is_acute.then(|| since(at(ACUTE_INTERVALS), at(0)))
            };
            let count = match key.0 {
                SymptomKind::LeaderChanges => {
                    Some(since(at(LONGEST_WINDOW), *now)).filter(|it| it.bad > 3.0)
                }
                SymptomKind::LostAuditLines => {
                    Some(since(at(10 * MINUTE), *now)).filter(|it| it.bad > 0.0)
                }
                SymptomKind::FailedCalls => lasting(0.02),
                SymptomKind::SlowWrites
                | SymptomKind::SlowLogWrites
                | SymptomKind::SlowRoundTrips => lasting(0.01),
            }?;
            Some(Symptom {
                kind: key.0.into(),
                subject: key.1.clone(),
                bad_events: count.bad,
                events: count.all,
            })
        });
        symptoms.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether there is a symptom after intervals that each have 100 events, `bad` ones among them.
    fn is_found(kind: SymptomKind, bad: impl IntoIterator<Item = u32>) -> bool {
        let mut log = SymptomLog::default();
        let mut counts = EventCounts::new();
        for bad in bad {
            let count = counts.entry((kind, String::new())).or_default();
            *count = EventCount { bad: count.bad + f64::from(bad), all: count.all + 100.0 };
            log.record(counts.clone());
        }
        !log.symptoms(&counts).is_empty()
    }

    #[test]
    fn slowness_counts_if_it_is_acute_or_lasts() {
        let is_slow = |bad: Vec<u32>| is_found(SymptomKind::SlowWrites, bad);
        assert!(is_slow(vec![0, 2, 2, 2]));
        assert!(
            !is_slow(vec![2, 2, 2, 0]) && !is_slow(vec![0, 0, 100, 100]) && !is_slow(vec![1; 100])
        );
        let spike_per_minute = [20, 0, 0, 0, 0, 0];
        assert!(!is_slow(spike_per_minute.repeat(4)) && is_slow(spike_per_minute.repeat(8)));
    }

    #[test]
    fn changes_of_the_leader_count_for_a_quarter_of_an_hour() {
        for (changes, calm_minutes, expected) in [(3, 0, false), (4, 14, true), (4, 15, false)] {
            let intervals = [vec![changes], vec![0; calm_minutes * MINUTE]].concat();
            assert_eq!(is_found(SymptomKind::LeaderChanges, intervals), expected);
        }
    }
}
