//! Finds out at their peer URLs which program the members run. That needs no login and no leader.

use urd_base::takeover::MemberProgram::{self, Etcd, Urd};
use urd_base::url::Url;
use urd_config::Config;
use urd_proto::etcdserverpb::Member;

use crate::discovery::etcd::ask_versions;
use crate::member_list::peer_urls;

/// Whether etcd or Urd runs at the first of the peer URLs `urls` that responds, or why none does.
pub(super) fn ask_program(config: &Config, urls: Vec<Url>) -> Result<MemberProgram, String> {
    let mut tls = config.tls.peer.clone();
    // With `--peer-auto-tls`, certificates are self-signed and cannot be verified.
    tls.skip_server_verification |= config.tls.peer_auto && !tls.has_certificate();
    let mut reasons = Vec::new();
    for (url, versions) in ask_versions(urls, tls)? {
        match versions {
            Ok(versions) if versions.is_urd() => return Ok(Urd),
            Ok(_) => return Ok(Etcd),
            Err(reason) => reasons.push(format!("{url}: {reason}")),
        }
    }
    Err(reasons.join("; "))
}

/// Whether a member without data runs etcd or Urd: as most other members do, and Urd at a tie. If
/// none responds, as in a new cluster, it runs etcd, unless a flag for the first start needs Urd.
pub(super) fn program_of_newcomer(config: &Config) -> MemberProgram {
    let other_members =
        config.initial_cluster.members.iter().filter(|(name, _)| **name != config.name);
    let others = MemberPrograms::of(config, other_members.map(|(_, urls)| urls.clone()));
    let needs_urd = config.auth.root_password_file.is_some()
        || config.restore.is_some()
        || config.migrate_from.is_some();
    let prefers_urd = others.count(Urd) > 0 || needs_urd;
    if prefers_urd && others.count(Urd) >= others.count(Etcd) { Urd } else { Etcd }
}

/// Whether a member that runs etcd should change to Urd without waiting for `urdctl takeover`: a
/// voter runs Urd, and too few run etcd for a majority.
pub(super) fn is_urd_needed(config: &Config, members: &[Member]) -> bool {
    let voters = MemberPrograms::of_voters(config, members);
    voters.count(Urd) > 0 && !voters.has_majority(Etcd)
}

pub(super) fn is_run_by_majority(
    config: &Config,
    members: &[Member],
    program: MemberProgram,
) -> bool {
    MemberPrograms::of_voters(config, members).has_majority(program)
}

/// The program of each member that was asked. `None` for a member that does not respond.
struct MemberPrograms(Vec<Option<MemberProgram>>);

impl MemberPrograms {
    fn of_voters(config: &Config, members: &[Member]) -> Self {
        Self::of(config, members.iter().filter(|member| !member.is_learner).map(peer_urls))
    }

    fn of(config: &Config, members: impl Iterator<Item = Vec<Url>>) -> Self {
        Self(members.map(|urls| ask_program(config, urls).ok()).collect())
    }

    fn count(&self, program: MemberProgram) -> usize {
        self.0.iter().filter(|runs| **runs == Some(program)).count()
    }

    fn has_majority(&self, program: MemberProgram) -> bool {
        self.count(program) > self.0.len() / 2
    }
}
