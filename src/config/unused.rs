//! Refuses flags that promise to protect data, but cannot work with the rest of the configuration.

use urd_base::url::Url;
use urd_settings::source::SourceCluster;

use super::failure::{ConfigFailure, invalid};
use super::settings::FlagValues;
use super::tls::{CLIENT_FLAGS, PEER_FLAGS, TlsFlagNames};
use super::{Config, Discovery, ListenUrl};

/// Returns the error for a first start, if only that would suffer.
pub(super) fn check(
    settings: &FlagValues,
    config: &Config,
) -> Result<Option<String>, ConfigFailure> {
    let clients = &CLIENT_FLAGS;
    if !config.has_encrypted_clients() {
        let flags =
            [clients.cert_file, clients.key_file, clients.auto_tls, clients.trusted_ca_file];
        let flags = [&flags[..], &clients.restricting()].concat();
        refuse(settings, &flags, "an https:// URL in --listen-client-urls")?;
    }
    let has_encrypted_peers = config.listen_peer_urls.iter().any(ListenUrl::is_encrypted);
    if !has_encrypted_peers {
        refuse(settings, &PEER_FLAGS.restricting(), PEER_URL)?;
    }
    for side in [clients, &PEER_FLAGS] {
        check_verification(settings, side)?;
    }
    if let Some(source) = &config.migrate_from {
        check_cluster(
            settings,
            source,
            "migrate-from",
            ["migrate-from-cacert", "migrate-from-cert"],
        )?;
    }
    if config.archive.is_none() {
        refuse(settings, &["archive-recipient"], "--archive-url")?;
    }
    Ok(check_first_start(settings, config, has_encrypted_peers).err().map(|it| it.to_string()))
}

const PEER_URL: &str = "an https:// URL in --listen-peer-urls";

fn check_first_start(
    settings: &FlagValues,
    config: &Config,
    has_encrypted_peers: bool,
) -> Result<(), ConfigFailure> {
    // While a running cluster moves to TLS, members with plain URLs need these to reach the others.
    let mut peer_urls = config.initial_cluster.members.values().flatten();
    if !has_encrypted_peers && !peer_urls.any(Url::is_encrypted) {
        let TlsFlagNames { cert_file, key_file, auto_tls, trusted_ca_file, .. } = PEER_FLAGS;
        refuse(settings, &[cert_file, key_file, auto_tls, trusted_ca_file], PEER_URL)?;
    }
    if let Some(Discovery::Registry(registry)) = &config.discovery {
        let flags = ["discovery-cacert", "discovery-cert"];
        check_cluster(settings, &registry.cluster, "discovery-endpoints", flags)?;
    }
    if config.restore.is_none() {
        refuse(
            settings,
            &["restore-identity", "restore-timeline", "restore-to"],
            "--restore-from",
        )?;
    }
    Ok(())
}

/// Fails for flags that verify the other side's certificate, if none is verified.
fn check_verification(settings: &FlagValues, side: &TlsFlagNames) -> Result<(), ConfigFailure> {
    let TlsFlagNames { cert_file, key_file, auto_tls, trusted_ca_file, client_cert_auth, .. } =
        *side;
    if is_on(settings, auto_tls) && !is_on(settings, cert_file) {
        let flags = [&side.restricting()[..], &[trusted_ca_file]].concat();
        let need = format!("--{cert_file} and --{key_file} instead of --{auto_tls}");
        refuse(settings, &flags, &need)?;
    }
    if !is_on(settings, client_cert_auth) && !is_on(settings, trusted_ca_file) {
        refuse(settings, &side.restricting(), &format!("--{trusted_ca_file}"))?;
    }
    Ok(())
}

fn check_cluster(
    settings: &FlagValues,
    cluster: &SourceCluster,
    urls_flag: &str,
    tls_flags: [&'static str; 2],
) -> Result<(), ConfigFailure> {
    if cluster.endpoints.iter().any(Url::is_encrypted) {
        return Ok(());
    }
    refuse(settings, &tls_flags, &format!("an https:// URL in --{urls_flag}"))
}

fn is_on(settings: &FlagValues, name: &'static str) -> bool {
    !["", "false"].contains(&settings.text(name))
}

/// Fails if any of `flags` is set. Call it only if they lack what they `need`.
fn refuse(settings: &FlagValues, flags: &[&'static str], need: &str) -> Result<(), ConfigFailure> {
    let given = flags.iter().filter(|name| is_on(settings, name));
    let given: Vec<String> = given.map(|name| format!("--{name}")).collect();
    if given.is_empty() {
        return Ok(());
    }
    let given = given.join(", ");
    invalid(format!("{given} would have no effect: set {need}, or remove {given}"))
}
