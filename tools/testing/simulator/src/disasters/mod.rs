//! Runs clusters through disasters, with the server's own decisions of a start and a rejoin
//! ([`urd_member::admission`]).
//!
//! Each machine has the flags of one manifest. Disks are lost and come back, old copies of
//! directories are started, backups are restored on any set of machines, members start in any
//! order, and a process may be killed between any two steps. An operator follows the manual. Half
//! of the seeds have `--auto-rejoin`.
//!
//! [`checks`] has what must hold meanwhile. After the time with faults, all machines must be ready
//! again. With `--auto-rejoin` that needs no operator, unless a majority of the disks was lost.
//!
//! An old copy of a directory looks like its original. So its timeline may lose writes, and the
//! other checks still hold.

mod checks;
pub(super) mod directory;
mod faults;
pub(super) mod history;
mod links;
mod network;
mod operator;
mod site;
mod starts;
mod steps;

pub use self::checks::{Bug, Check, Violation};
use self::history::DisasterLog;
pub use self::site::DisasterCounts;
use self::site::DisasterSite;
use super::planted::PlantedBug;

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64) -> Result<DisasterCounts, Violation> {
    let mut site = DisasterSite::new(seed, None);
    play(&mut site)?;
    Ok(site.counts)
}

impl PlantedBug for Bug {
    type Violation = Violation;

    fn run(self, seed: u64, is_planted: bool) -> Result<(), Violation> {
        let mut site = DisasterSite::new(seed, Some(self));
        if !is_planted {
            site.bug = None;
        }
        play(&mut site)
    }

    fn is_found_by(self, violation: &Violation) -> bool {
        violation.check == self.check()
    }
}

/// Runs one seed until its end or its first violation, and returns what has happened, one event a
/// line.
#[must_use]
pub fn history(seed: u64, bug: Option<Bug>) -> Vec<String> {
    let mut site = DisasterSite::new(seed, bug);
    site.history = Some(DisasterLog::default());
    let violation = play(&mut site).err();
    let mut lines = site.history.unwrap_or_default().lines;
    lines.extend(violation.map(|violation| violation.to_string()));
    lines
}

fn play(site: &mut DisasterSite) -> Result<(), Violation> {
    for _ in 0..site.steps_with_faults() {
        faults::inject(site);
        steps::step(site)?;
        operator::act(site);
    }
    if site.checks.target.is_none() {
        operator::recover(site)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planted::assert_found;

    #[test]
    fn no_disaster_loses_or_confuses_data() {
        let mut counts = DisasterCounts::new();
        for seed in (0..100).chain([148, 974, 3313, 5648]) {
            let found = run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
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
            // These seeds found the bugs when they were last looked up with `simulate --bug`. They
            // only save time.
            let first = match bug {
                Bug::FollowAnyLeader => 13,
                Bug::InstallAnySnapshot => 12,
                Bug::IgnoreNonces => 70,
                Bug::ForgetDisks => 9,
                Bug::TrustSilence => 22,
            };
            assert_found(bug, (first..2000).chain(0..first));
        }
    }
}
