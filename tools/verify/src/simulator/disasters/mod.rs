//! Runs clusters through disasters, with the server's own decisions of a start and a rejoin ([`urd_member::admission`]).
//!
//! Each machine has the flags of one manifest. Disks are lost and come back, old copies of directories are started, backups are
//! restored on any set of machines, members start in any order, and a process may be killed between any two steps. An operator
//! follows the manual. Half of the seeds have `--auto-rejoin`.
//!
//! [`checks`] has what must hold meanwhile. After the time with faults, all machines must be ready again. With `--auto-rejoin`
//! that needs no operator, unless a majority of the disks was lost.
//!
//! An old copy of a directory cannot be told from its original. So its timeline may lose writes, and the other checks still hold.

mod checks;
mod directory;
mod faults;
mod links;
mod operator;
mod site;
mod starts;

use std::collections::BTreeMap;

pub use self::checks::{Check, Violation};
use self::site::Site;

/// A bug to plant. Each is found by one check, which alone is active then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Bug {
    /// Members compare no cards, and one follows a leader of another history.
    FollowAnyLeader,
    /// Members compare no cards, and one installs a snapshot of another history.
    InstallAnySnapshot,
    /// Members compare no marks, and one follows a leader that has forked from an old copy.
    IgnoreMarks,
    /// Members record no disks, so an empty disk votes under a former id.
    ForgetDisks,
    /// With `--auto-rejoin`, a majority of empty founders does not wait for the others.
    TrustSilence,
}

impl Bug {
    pub const ALL: [Self; 5] = [
        Self::FollowAnyLeader,
        Self::InstallAnySnapshot,
        Self::IgnoreMarks,
        Self::ForgetDisks,
        Self::TrustSilence,
    ];

    #[must_use]
    pub fn check(self) -> Check {
        match self {
            Self::FollowAnyLeader | Self::IgnoreMarks => Check::Agreement,
            Self::InstallAnySnapshot => Check::LastCopy,
            Self::ForgetDisks | Self::TrustSilence => Check::Durability,
        }
    }
}

/// How often each kind of event has happened.
pub type Counts = BTreeMap<&'static str, u64>;

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, bug: Option<Bug>) -> Result<Counts, Violation> {
    let mut site = Site::new(seed, bug);
    for _ in 0..site.steps_with_faults() {
        faults::inject(&mut site);
        site.step()?;
        operator::act(&mut site);
    }
    if bug.is_none() {
        operator::recover(&mut site)?;
    }
    Ok(site.counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_disaster_loses_or_confuses_data() {
        let mut counts = Counts::new();
        for seed in 0..150 {
            let found =
                run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
            found.into_iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
        }
        for event in
            ["acknowledged writes", "refused messages", "replaced members", "restored clusters"]
        {
            assert!(counts.contains_key(event), "no {event} in {counts:?}");
        }
    }

    #[test]
    fn each_planted_bug_is_found_by_its_check() {
        for bug in Bug::ALL {
            let found = (0..2000).find_map(|seed| run(seed, Some(bug)).err());
            assert_eq!(found.map(|violation| violation.check), Some(bug.check()), "{bug:?}");
        }
    }
}
