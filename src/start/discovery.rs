//! Finds the other members of the cluster at a first start: by `--initial-cluster`, by DNS
//! ([`dns`]), or by a token with which they register at another cluster ([`token`]). Running
//! members send the list of members.

mod dns;
pub(crate) mod error;
pub(crate) mod etcd;
mod token;

use std::sync::Arc;
use std::time::Duration;

use urd_base::throttle::Throttle;
use urd_base::url::Url;
use urd_client::tls::TlsIdentity;
use urd_config::{Config, Discovery};
use urd_runtime as runtime;
use urd_system::stop::Stop;

use crate::admission_io::wire;
use crate::error::RunError;
use crate::member_list::{MemberList, peer_address};
use crate::resolver::CachingResolver;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A copy of `config` whose initial cluster is found by DNS or at a discovery cluster. An exact
/// copy without discovery.
///
/// # Errors
/// The members cannot be found, or a signal ended the start.
pub fn with_discovered_cluster(
    config: &Config,
    resolver: &CachingResolver,
    stop: &Stop,
) -> Result<Config, RunError> {
    match &config.discovery {
        None => Ok(config.clone()),
        Some(Discovery::Dns(domain)) => Ok(Config {
            initial_cluster: dns::members(config, domain, resolver, stop)?,
            ..config.clone()
        }),
        Some(Discovery::Registry(registry)) => Ok(Config {
            initial_cluster: token::register_and_await_members(config, registry, stop)?,
            initial_cluster_token: registry.token.clone(),
            ..config.clone()
        }),
    }
}

/// Requests the list of members from the other members in `--initial-cluster`, until one responds.
///
/// # Errors
/// No member responds, the members are etcd, or a signal ended the start.
pub fn request_members(
    config: &Config,
    certificate: &Arc<TlsIdentity>,
    stop: &Stop,
) -> Result<MemberList, RunError> {
    if other_peer_urls(config).next().is_some() {
        tracing::info!("asking the other members for the member list");
    }
    ask_each_peer(config, certificate, stop)
}

/// Requests the member list from the peers, when this member has joined a cluster but has no data
/// yet. Retries until a peer responds, since all members may be starting at the same time.
///
/// # Errors
/// `--initial-cluster` has no other member, or a signal ended the start.
pub fn await_members(
    config: &Config,
    certificate: &Arc<TlsIdentity>,
    stop: &Stop,
) -> Result<MemberList, RunError> {
    let mut found = request_members(config, certificate, stop);
    let mut warnings = Throttle::new(WARNING_INTERVAL);
    while let Err(error @ (RunError::NothingToJoin { .. } | RunError::MemberIsEtcd { .. })) = &found
        && other_peer_urls(config).next().is_some()
    {
        if warnings.admit() {
            let reason = match error {
                RunError::NothingToJoin { reasons } => reasons.clone(),
                error => error.to_string(),
            };
            tracing::warn!(
                "this member has no data yet, and is waiting for another member: {reason}"
            );
        }
        stop.sleep(RETRY_INTERVAL)?;
        // This is `request_members` without its log line.
        found = ask_each_peer(config, certificate, stop);
    }
    found
}

fn other_peer_urls(config: &Config) -> impl Iterator<Item = &Url> {
    let others = config.initial_cluster.members.iter().filter(|(name, _)| **name != config.name);
    others.flat_map(|(_, urls)| urls)
}

/// Sends the request for the list of members to one address after another, until one responds.
fn ask_each_peer(
    config: &Config,
    certificate: &Arc<TlsIdentity>,
    stop: &Stop,
) -> Result<MemberList, RunError> {
    let mut reasons = Vec::new();
    for url in other_peer_urls(config) {
        let address_text = peer_address(url).to_string();
        let url = url.to_string();
        // The request runs on a thread that can be abandoned, because a signal cannot interrupt a
        // DNS lookup.
        let certificate = Arc::clone(certificate);
        let responded = stop.run_until_stopped(wire::REQUEST_TIMEOUT, move || {
            request_members_at(url, &certificate)
        })?;
        match responded.unwrap_or_else(|| Err("no answer in time".to_owned())) {
            Ok(members) => return Ok(members),
            Err(reason) if reason.starts_with(&address_text) => reasons.push(reason),
            Err(reason) => reasons.push(format!("{address_text}: {reason}")),
        }
    }
    refuse_etcd_peers(config, certificate, stop)?;
    Err(RunError::NothingToJoin { reasons: reasons.join("; ") })
}

/// Asks the other members in `--initial-cluster` whether they run etcd, which would explain why
/// none responds as a member.
///
/// # Errors
/// One of them runs etcd, or a signal ended the start.
pub fn refuse_etcd_peers(
    config: &Config,
    certificate: &Arc<TlsIdentity>,
    stop: &Stop,
) -> Result<(), RunError> {
    let urls = other_peer_urls(config).cloned().collect();
    let tls = certificate.settings().clone();
    let asked =
        stop.run_until_stopped(2 * etcd::DIAL_TIMEOUT, move || etcd::ask_versions(urls, tls))?;
    for (url, versions) in asked.and_then(Result::ok).unwrap_or_default() {
        if let Ok(versions) = versions
            && !versions.is_urd()
        {
            return Err(RunError::MemberIsEtcd { url, version: versions.etcdserver });
        }
    }
    Ok(())
}

fn request_members_at(url: String, certificate: &Arc<TlsIdentity>) -> Result<MemberList, String> {
    let executor = runtime::Executor::new().map_err(|error| error.to_string())?;
    executor.run(wire::ask_members(&[url], certificate))
}
