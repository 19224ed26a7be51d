//! Runs members with the server's own [transport](urd_peer) over simulated byte streams, so that a
//! seed also covers dialling, handshakes, admission, timeouts and liveness. Heartbeats and
//! elections use their default timing.
//!
//! A run bootstraps a cluster and draws a few `mishaps`: firewalls, low bandwidth, slow DNS,
//! changed addresses, missed membership changes, crashes, and `copies` of members. [`NetworkCheck`]
//! lists what must hold.
//!
//! TLS, proxies, the previous release and the requests of a first startup are left to the tests across
//! processes.

mod address;
mod checks;
mod copies;
mod host;
mod ledger;
mod mishaps;
mod operator;
mod progress;
mod server;
mod service;
mod site;
mod tcp;

pub use self::checks::{NetworkBug, NetworkCheck, NetworkViolation};
pub use self::site::NetworkCounts;
use self::site::NetworkSite;
use super::planted::PlantedBug;

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64) -> Result<NetworkCounts, NetworkViolation> {
    let mut site = NetworkSite::new(seed, None);
    mishaps::play(&mut site)?;
    let mut counts = std::mem::take(&mut site.counts);
    counts.insert("acknowledged writes", site.ledger.acknowledged.len() as u64);
    counts.insert("simulated seconds", site.elapsed().as_secs());
    Ok(counts)
}

/// Runs one seed until its end or its first violation, and returns its events, each with its time
/// in milliseconds.
#[must_use]
pub fn history(seed: u64, bug: Option<NetworkBug>) -> Vec<String> {
    let mut site = NetworkSite::new(seed, bug);
    site.history = Some(Default::default());
    let violation = mishaps::play(&mut site).err();
    let mut lines = site.history.take().unwrap_or_default().lines;
    lines.extend(violation.map(|violation| violation.to_string()));
    lines
}

impl PlantedBug for NetworkBug {
    type Violation = NetworkViolation;

    fn run(self, seed: u64, is_planted: bool) -> Result<(), NetworkViolation> {
        mishaps::play(&mut NetworkSite::new(seed, is_planted.then_some(self)))
    }

    fn is_found_by(self, violation: &NetworkViolation) -> bool {
        violation.check == self.check()
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;
    use crate::planted::assert_found;

    #[test]
    fn no_mishap_stops_or_splits_a_cluster() {
        let run = |seed| run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        let events: Vec<_> = (0..16).map(run).flat_map(NetworkCounts::into_keys).collect();
        for event in [
            "installed snapshots",
            "requests between members",
            "clones",
            "old copies",
            "forced recoveries",
        ] {
            assert!(events.contains(&event), "no {event}");
        }
    }

    /// The receiver is killed, its link is cut, and a former leader's transfer aborts the new
    /// leader's.
    #[test]
    fn a_broken_snapshot_does_not_hold_up_a_new_member() {
        for seed in [1751, 2260, 6447] {
            run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
    }

    #[test]
    fn a_member_catches_up_after_its_snapshot_although_the_disk_retains_nothing() {
        for seed in [2186, 3724] {
            run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
    }

    #[test]
    fn a_seed_gives_the_same_run_every_time() {
        assert_eq!(history(0, None), history(0, None));
    }

    #[test]
    fn each_planted_bug_is_found_by_its_check() {
        for bug in NetworkBug::value_variants() {
            // These seeds found the bugs when they were last looked up with
            // `simulate --network-bug`. They only save time.
            let first = match bug {
                NetworkBug::RefuseUnknown => 0,
                NetworkBug::NoCallbacks => 0,
                NetworkBug::TimeWholeFrames => 19,
                NetworkBug::ServeWithLeader => 0,
                NetworkBug::ConfuseClones => 15,
                NetworkBug::IgnoreRecovery => 0,
            };
            assert_found(*bug, (first..300).chain(0..first));
        }
    }
}
