//! Finds out at their peer URLs which program the members run. That needs no login and no leader.

use urd_base::url::Url;
use urd_config::Config;
use urd_documents::takeover::MemberProgram::{self, Etcd, Urd};
use urd_settings::tls;

use super::own_address::{expecting_name_of, local_url};
use crate::discovery::etcd::ask_versions;

fn tls_settings(config: &Config) -> tls::Settings {
    let mut tls = config.tls.peer.clone();
    // With `--peer-auto-tls`, certificates are self-signed and cannot be verified.
    tls.skip_server_verification |= config.tls.peer_auto && !tls.has_certificate();
    tls
}

/// Calls `ask` with the addresses at which this member listens for peers, and if that fails, with
/// its `advertised` URLs. etcd rejects a connection from the loopback address if it checks peer
/// certificates, and ours does not name that address.
pub(super) fn ask_own_member<T>(
    config: &Config,
    advertised: Vec<Url>,
    ask: impl Fn(Vec<Url>, tls::Settings) -> Result<T, String>,
) -> Result<T, String> {
    let local_urls = config.listen_peer_urls.iter().filter_map(local_url).collect();
    let local_tls =
        expecting_name_of(&advertised, /* is_required */ true, tls_settings(config));
    ask(local_urls, local_tls).or_else(|local_reason| {
        ask(advertised, tls_settings(config)).map_err(|reason| format!("{local_reason}; {reason}"))
    })
}

/// Whether etcd or Urd runs at the first of the peer URLs `urls` that responds, or why none does.
pub(super) fn ask_program(config: &Config, urls: Vec<Url>) -> Result<MemberProgram, String> {
    program_at(urls, tls_settings(config))
}

/// Like [`ask_program`], for this member.
pub(super) fn ask_own_program(config: &Config, urls: Vec<Url>) -> Result<MemberProgram, String> {
    ask_own_member(config, urls, program_at)
}

fn program_at(urls: Vec<Url>, tls: tls::Settings) -> Result<MemberProgram, String> {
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
    let others: Vec<_> =
        other_members.flat_map(|(_, urls)| ask_program(config, urls.clone())).collect();
    let count = |program| others.iter().filter(|runs| **runs == program).count();
    let needs_urd = config.auth.root_password_file.is_some()
        || config.restore.is_some()
        || config.migrate_from.is_some();
    let prefers_urd = count(Urd) > 0 || needs_urd;
    if prefers_urd && count(Urd) >= count(Etcd) { Urd } else { Etcd }
}
