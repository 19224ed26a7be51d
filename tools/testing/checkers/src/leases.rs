//! Checks that a lease's keys exist as long as its holder may rely on them.
//!
//! The response to a renewal gives a TTL. The TTL begins at *some* time after the request was sent.
//! So the keys must not vanish before the request's start plus the TTL, unless the lease is
//! revoked. They may vanish later.

use std::collections::BTreeMap;
use std::time::Duration;

use urd_proto::mvccpb::event::EventType;

use super::Violation;
use super::execute::ModelState;
use super::history::{EventTimeline, FIRST_REVISION, key_of, shown};
use super::model::StoreModel;

/// The requests of one lease's holder. Only the end of the lease may delete the attached keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LeaseRecord {
    pub id: i64,
    /// Successful grants and renewals: start time in nanoseconds, and TTL in seconds.
    pub renewals: Vec<(u64, i64)>,
    /// A revocation was sent, with any outcome.
    pub revoked: bool,
}

/// Checks that no lease ended too early. `seen`: when the events of a revision were first known to
/// a client.
pub fn check(
    records: &[LeaseRecord],
    timeline: &EventTimeline,
    seen: impl Fn(i64) -> Option<u64>,
) -> Result<(), Violation> {
    let leases: BTreeMap<i64, &LeaseRecord> =
        records.iter().map(|record| (record.id, record)).collect();
    let mut model = StoreModel::new();
    for (revision, events) in timeline.since(FIRST_REVISION) {
        for event in events.iter().filter(|event| event.r#type() == EventType::Delete) {
            let before = model.find(key_of(event), revision - 1).map_or(0, |kv| kv.lease);
            let Some(lease) = leases.get(&before).filter(|lease| !lease.revoked) else { continue };
            let lives = |(asked, seconds): &(u64, i64)| {
                let seconds = Duration::from_secs(u64::try_from(*seconds).unwrap_or(0));
                asked + u64::try_from(seconds.as_nanos()).unwrap_or(u64::MAX / 2)
            };
            let due = lease.renewals.iter().map(lives).max().unwrap_or(0);
            if let Some(seen) = seen(revision).filter(|seen| *seen < due) {
                return Err(Violation::new(format!(
                    "lease {:x} ended too early: {} was deleted at revision {revision}, seen at {} ms, \
                     due not before {} ms",
                    lease.id,
                    shown(key_of(event)),
                    seen / 1_000_000,
                    due / 1_000_000
                )));
            }
        }
        model.apply(events);
    }
    Ok(())
}
