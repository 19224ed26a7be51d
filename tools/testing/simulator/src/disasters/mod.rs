//! Runs clusters through disasters, with the server's own decisions of a start and a rejoin
//! ([`urd_member::admission`]).
//!
//! Disks are lost, unmounted and come back, old copies of directories are started, one backup is
//! restored again and again on any set of machines, and survivors are forced. Clusters grow and
//! shrink while the flags of their first start stay, and so may the flags of a recovery. Members
//! start late and in any order, and a process may be killed between any two steps. Watchers and
//! compare-and-swap clients run through all of this, and an operator follows the manual.
//!
//! [`checks`] has what must hold meanwhile. After the time with faults, all machines must be ready
//! again. With `--auto-rejoin` that needs no operator if only single disks were lost.
//!
//! Only these excuse a loss:
//!
//! - A member runs on an old copy of its directory, or on a former directory after another one has
//!   taken its id. That timeline may fork, and lose the writes since the copy was made or the
//!   directory was detached.
//! - No initial member has a log, or with `--bootstrap-with=majority` most have none. They may
//!   bootstrap a new cluster.
//!
//! Members are never superseded here, which [`crate::transport`] covers. So a cluster that a
//! recovery has left behind keeps serving, and a client that goes back to it starts over.

mod checks;
mod clients;
pub(super) mod directory;
mod faults;
mod flags;
pub(super) mod history;
mod links;
mod network;
mod operator;
mod requests;
mod site;
mod starts;
mod steps;
mod timelines;
mod watchers;

use urd_base::coverage::RarePath;

pub use self::checks::{Bug, Check, Violation};
use self::history::DisasterLog;
pub use self::site::DisasterCounts;
use self::site::DisasterSite;
use super::coverage::PathCoverage;
use super::planted::PlantedBug;

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64) -> Result<DisasterCounts, Violation> {
    let mut site = DisasterSite::new(seed, None);
    // An earlier run of this thread may have left marks.
    PathCoverage::take();
    play(&mut site)?;
    let coverage = PathCoverage::take();
    let paths = admission_paths().map(|path| (path.sentence(), coverage.count(path).times));
    site.counts.extend(paths.filter(|(_, times)| *times > 0));
    Ok(site.counts)
}

/// The marked proofs and waits of newcomers. [`run`] counts each under its sentence.
fn admission_paths() -> impl Iterator<Item = RarePath> {
    RarePath::ALL.iter().copied().filter(|path| path.folder() == "src/member/admission")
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
    let faults = faults::choose(site);
    for _ in 0..site.steps_with_faults() {
        faults::inject(site, &faults);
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
        for seed in 0..110 {
            let found = run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
            found.into_iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
        }
        let events = [
            "acknowledged writes",
            "refused messages",
            "replaced members",
            "restored clusters",
            "backups that were restored again",
            "restores by --restore-from",
            "added machines",
            "retired machines",
            "unmounted volumes",
            "watchers that resumed after a recovery",
            "watchers that were told \"compacted\"",
            "compares with a revision of another timeline",
        ];
        for event in events.into_iter().chain(admission_paths().map(RarePath::sentence)) {
            assert!(counts.contains_key(event), "no {event} in {counts:?}");
        }
    }

    #[test]
    fn each_planted_bug_is_found_by_its_check() {
        for bug in Bug::ALL {
            // These seeds found the bugs when they were last looked up with `simulate --bug`. They
            // only save time.
            let first = match bug {
                Bug::FollowAnyLeader => 54,
                Bug::InstallAnySnapshot => 161,
                Bug::IgnoreNonces | Bug::ReuseRevisions | Bug::SkipEvents => 7,
                Bug::ForgetDisks => 13,
                Bug::TrustSilence => 28,
                Bug::SkipProof => 8,
                Bug::ForceAgain => 0,
                Bug::MatchLostWrite => 118,
            };
            assert_found(bug, (first..2000).chain(0..first));
        }
    }
}
