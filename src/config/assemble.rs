//! Builds a [`Config`] from the settings and checks each value. `validate` checks combinations of
//! values.

use std::fmt::Display;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use urd_base::identity::BootstrapWith;
use urd_base::limits;
use urd_base::url::Url;
use urd_runtime::Io;
use urd_settings::values;

use super::failure::{ConfigFailure, invalid};
use super::origin::FlagOrigin;
use super::settings::FlagValues;
use super::{
    AutoCompaction, ClusterState, Config, InitialCluster, Keepalive, ListenUrl, archive, discovery,
    features, gates, logging, migration, monitoring, network, tls,
};
use crate::auth::{self, AuthOptions, BCRYPT_COST_DEFAULT, TokenOptions};
use crate::{takeover, unattended};

pub(super) fn config(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Config, ConfigFailure> {
    let initial_advertise_peer_urls = settings.read("initial-advertise-peer-urls", values::urls)?;
    let advertise_client_urls = advertise_client_urls(settings, warnings)?;
    features::warn_of_ignored_gates(settings, warnings)?;
    Ok(Config {
        data_dir: data_dir(settings),
        is_data_dir_given: settings.is_set_and_not_empty("data-dir"),
        wal_dir: settings.path("wal-dir"),
        listen_client_urls: read_listen_urls(settings, "listen-client-urls")?,
        listen_client_http_urls: read_listen_urls(settings, "listen-client-http-urls")?,
        listen_peer_urls: read_listen_urls(settings, "listen-peer-urls")?,
        listen_metrics_urls: read_listen_urls(settings, "listen-metrics-urls")?,
        tls: tls::build(settings, warnings)?,
        migrate_from: migration::build(settings, &advertise_client_urls, warnings)?,
        takeover: takeover::build(settings)?,
        advertise_client_urls,
        initial_cluster: initial_cluster(settings, &initial_advertise_peer_urls),
        discovery: discovery::build(settings, warnings)?,
        first_start_error: discovery::first_start_error(settings),
        initial_advertise_peer_urls,
        initial_cluster_token: settings.text("initial-cluster-token").to_owned(),
        initial_cluster_state: initial_cluster_state(settings),
        strict_reconfig_check: settings.read("strict-reconfig-check", values::boolean)?,
        checkpoints_leases: features::gate_value(settings, gates::LEASE_CHECKPOINT)? != Some(false),
        promotes_learners: features::is_on(settings, gates::AUTO_PROMOTE)?,
        max_learners: settings.read("max-learners", parse_not_negative)?,
        force_new_cluster: settings.read("force-new-cluster", values::boolean)?,
        corrupt_check_time: settings.read("corrupt-check-time", values::duration)?,
        initial_corrupt_check: features::is_on(settings, gates::INITIAL_CORRUPT_CHECK)?,
        compact_hash_check_time: compact_hash_check_time(settings)?,
        heartbeat_interval: read_milliseconds(settings, "heartbeat-interval")?,
        election_timeout: read_milliseconds(settings, "election-timeout")?,
        is_election_timeout_given: settings.is_set("election-timeout"),
        leader_silence_timeout: settings.read("leader-silence-timeout", values::duration)?,
        pre_vote: settings.read("pre-vote", values::boolean)?,
        max_request_bytes: max_request_bytes(settings, warnings)?,
        max_txn_ops: read_unsigned(settings, "max-txn-ops")?,
        max_concurrent_streams: max_concurrent_streams(settings, warnings)?,
        grpc_keepalive: grpc_keepalive(settings)?,
        auto_compaction: auto_compaction(settings, warnings)?,
        quota_bytes: quota_bytes(settings)?,
        auto_disarm: settings.read("auto-disarm", values::boolean)?,
        scrub_interval: settings.read("scrub-interval", values::duration_with_days)?,
        bootstrap_with: bootstrap_with(settings),
        auto_rejoin: settings.read("auto-rejoin", values::boolean)?,
        reinstate: settings.read("reinstate", values::boolean)?,
        unattended: unattended::build(settings, warnings)?,
        leader_priority: leader_priority(settings)?,
        is_arbiter: settings.read("arbiter", values::boolean)?,
        learner_serves_clients: settings.read("learner-serves-clients", values::boolean)?,
        sheds_clients: settings.read("shed-clients", values::boolean)?,
        shed_delay: settings.read("shed-clients-delay", values::duration)?,
        compress_values: settings.read("compress-values", values::boolean)?,
        snapshot_count: settings.read_zero_as_default("snapshot-count", values::unsigned)?,
        snapshot_catchup_entries: snapshot_catchup_entries(settings)?,
        snapshot_catchup_bytes: read_unsigned(settings, "snapshot-catchup-bytes")?,
        cors: settings.read("cors", values::origins)?,
        enable_grpc_gateway: settings.read("enable-grpc-gateway", values::boolean)?,
        enable_v2: serves_v2(settings)?,
        is_v2_open: settings.is_set("enable-v2") && settings.read("enable-v2", values::boolean)?,
        v2_history: v2_history(settings)?,
        watch_progress_notify_interval: watch_progress_notify_interval(settings, warnings)?,
        auth: auth(settings, warnings)?,
        shards: settings.read_optional("shards", parse_shard_count)?,
        cpus: settings.read_optional("cpus", values::cpus)?,
        io: io_interface(settings),
        memory_limit: settings.read_optional("memory-limit", parse_memory_limit)?,
        log: logging::build(settings, warnings)?,
        network: network::build(settings)?,
        monitoring: monitoring::build(settings, warnings)?,
        archive: archive::build(settings, warnings)?,
        restore: archive::read_restore(settings, warnings)?,
        name: settings.text("name").to_owned(),
    })
}

fn data_dir(settings: &FlagValues) -> PathBuf {
    if settings.is_set_and_not_empty("data-dir") {
        return settings.text("data-dir").into();
    }
    format!("{}.urd", settings.text("name")).into()
}

/// With separate URLs for HTTP and without the gateway, etcd serves only probes and metrics there.
/// Operators leave such a port open, so the v2 API must be asked for.
fn serves_v2(settings: &FlagValues) -> Result<bool, ConfigFailure> {
    let is_for_probes = settings.is_set_and_not_empty("listen-client-http-urls")
        && !settings.read("enable-grpc-gateway", values::boolean)?;
    Ok(settings.read("enable-v2", values::boolean)?
        && (settings.is_set("enable-v2") || !is_for_probes))
}

fn parse_not_negative(text: &str) -> Result<u64, String> {
    u64::try_from(values::integer(text)?).map_err(|_| "must not be negative".to_owned())
}

/// An arbiter has priority 0, so that it leads only until another member can.
fn leader_priority(settings: &FlagValues) -> Result<u32, ConfigFailure> {
    let is_arbiter = settings.read("arbiter", values::boolean)?;
    if is_arbiter && !settings.is_set("leader-priority") {
        return Ok(0);
    }
    settings.read("leader-priority", |text| match text.parse() {
        Ok(1..) if is_arbiter => Err("must be 0 with --arbiter".to_owned()),
        Ok(priority) => Ok(priority),
        Err(_) => Err(format!("must be a number from 0 to {}", u32::MAX)),
    })
}

fn grpc_keepalive(settings: &FlagValues) -> Result<Keepalive, ConfigFailure> {
    Ok(Keepalive {
        min_time: settings.read("grpc-keepalive-min-time", values::duration_or_off)?,
        interval: settings.read("grpc-keepalive-interval", values::duration_or_off)?,
        timeout: settings.read("grpc-keepalive-timeout", values::duration_or_off)?,
    })
}

/// As in etcd, zero selects the default.
fn quota_bytes(settings: &FlagValues) -> Result<i64, ConfigFailure> {
    match settings.read("quota-backend-bytes", values::integer)? {
        0 => Ok(limits::QUOTA_BYTES_DEFAULT),
        bytes => Ok(bytes),
    }
}

/// Values other than `new` and `existing` were already rejected when the flag was set.
fn initial_cluster_state(settings: &FlagValues) -> ClusterState {
    match settings.text("initial-cluster-state") {
        "existing" => ClusterState::Existing,
        _ => ClusterState::New,
    }
}

fn bootstrap_with(settings: &FlagValues) -> BootstrapWith {
    match settings.text("bootstrap-with") {
        "majority" => BootstrapWith::Majority,
        _ => BootstrapWith::All,
    }
}

/// Unlike in etcd, the flag also works without its feature gate. Zero disables the checks.
fn compact_hash_check_time(settings: &FlagValues) -> Result<Duration, ConfigFailure> {
    match features::gate_value(settings, gates::COMPACT_HASH_CHECK)? {
        Some(false) => Ok(Duration::ZERO),
        Some(true) if !settings.is_set("compact-hash-check-time") => {
            Ok(limits::COMPACT_HASH_CHECK_TIME_DEFAULT)
        }
        _ => settings.read("compact-hash-check-time", values::duration),
    }
}

/// Caps a value above Urd's maximum instead of rejecting it, because many etcd setups set it high.
fn max_request_bytes(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<usize, ConfigFailure> {
    let bytes: usize = read_unsigned(settings, "max-request-bytes")?;
    if bytes > limits::REQUEST_BYTES_MAX {
        let max = limits::REQUEST_BYTES_MAX;
        warn_that_bound_is_used(settings, "max-request-bytes", "above the maximum", max, warnings);
    }
    Ok(bytes.min(limits::REQUEST_BYTES_MAX))
}

fn warn_that_bound_is_used(
    settings: &FlagValues,
    name: &'static str,
    side: &str,
    bound: impl Display,
    warnings: &mut Vec<String>,
) {
    settings.warn_of_value(name, &format!("is {side} of {bound}, which is used instead"), warnings);
}

/// As in etcd, zero selects the default, and there is a lower bound.
fn watch_progress_notify_interval(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Duration, ConfigFailure> {
    const NAME: &str = "watch-progress-notify-interval";
    let interval = settings.read_zero_as_default(NAME, values::duration_or_off)?;
    if interval < limits::WATCH_PROGRESS_INTERVAL_MIN {
        warn_that_bound_is_used(settings, NAME, "below the minimum", "100ms", warnings);
    }
    Ok(interval.max(limits::WATCH_PROGRESS_INTERVAL_MIN))
}

/// As in etcd, a token TTL of zero selects the default.
fn auth(settings: &FlagValues, warnings: &mut Vec<String>) -> Result<AuthOptions, ConfigFailure> {
    let ttl_seconds = settings.read_zero_as_default("auth-token-ttl", values::unsigned)?;
    let tokens = settings
        .read("auth-token", |text| TokenOptions::parse(text, Duration::from_secs(ttl_seconds)))?;
    if let TokenOptions::Jwt(jwt) = &tokens {
        for option in &jwt.unknown {
            settings.warn(
                "auth-token",
                &format!("has an unknown option, which is ignored: {option}"),
                warnings,
            );
        }
    }
    Ok(AuthOptions {
        tokens,
        bcrypt_cost: bcrypt_cost(settings, warnings)?,
        root_password_file: settings.path("initial-root-password-file"),
    })
}

/// As in etcd, an out-of-range cost falls back to the default with a warning.
fn bcrypt_cost(settings: &FlagValues, warnings: &mut Vec<String>) -> Result<u32, ConfigFailure> {
    let given_cost = settings.read("bcrypt-cost", values::unsigned)?;
    if let Ok(cost) = u32::try_from(given_cost)
        && auth::BCRYPT_COSTS.contains(&cost)
    {
        return Ok(cost);
    }
    let origin = settings.origin("bcrypt-cost").message_suffix();
    warnings.push(format!(
        "--bcrypt-cost={given_cost}{origin} is not between 4 and 31, so {BCRYPT_COST_DEFAULT} is used instead"
    ));
    Ok(BCRYPT_COST_DEFAULT)
}

/// The minimum is the number of events that etcd keeps, because clients rely on it.
fn v2_history(settings: &FlagValues) -> Result<u64, ConfigFailure> {
    let bounds = limits::V2_HISTORY_EVENTS_DEFAULT..=limits::V2_HISTORY_EVENTS_MAX;
    settings.read("v2-history", |text| match values::unsigned(text)? {
        events if bounds.contains(&events) => Ok(events),
        _ => Err(format!("must be from {} to {}", bounds.start(), bounds.end())),
    })
}

/// A plain number means hours or revisions, depending on the mode.
fn auto_compaction(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<AutoCompaction, ConfigFailure> {
    const HOUR: Duration = Duration::from_secs(3600);
    let text = settings.text("auto-compaction-retention");
    let plain_number = text.parse::<i64>().ok();
    let mut turn_off_with_warning = |reason: &str| {
        settings.warn_of_value(
            "auto-compaction-retention",
            &format!("compacts nothing: {reason}"),
            warnings,
        );
        Ok(AutoCompaction::Off)
    };
    match (settings.text("auto-compaction-mode"), plain_number) {
        (_, Some(0)) => Ok(AutoCompaction::Off),
        _ if text.is_empty() => Ok(AutoCompaction::Off),
        (_, Some(..0)) => {
            invalid(format!("--auto-compaction-retention {text:?} must not be negative"))
        }
        ("revision", Some(revisions)) => Ok(AutoCompaction::Revision(revisions)),
        (_, Some(hours)) => match u32::try_from(hours) {
            Ok(hours) => Ok(AutoCompaction::Periodic(HOUR * hours)),
            Err(_) => turn_off_with_warning("it is too long"),
        },
        (mode, None) => match settings.read("auto-compaction-retention", values::nanoseconds)? {
            0 => Ok(AutoCompaction::Off),
            ..0 => turn_off_with_warning("it is negative"),
            // etcd would read the duration's nanoseconds as a number of revisions.
            _ if mode == "revision" => turn_off_with_warning(
                "write a number of revisions, or set --auto-compaction-mode=periodic",
            ),
            nanoseconds => {
                Ok(AutoCompaction::Periodic(Duration::from_nanos(nanoseconds.unsigned_abs())))
            }
        },
    }
}

fn read_listen_urls(
    settings: &FlagValues,
    name: &'static str,
) -> Result<Vec<ListenUrl>, ConfigFailure> {
    let urls = settings.read(name, values::urls)?;
    urls.into_iter()
        .map(|url| {
            url.try_into().map_err(|reason| ConfigFailure::Invalid(format!("--{name}: {reason}")))
        })
        .collect()
}

/// As in etcd, the flag is required with `--listen-client-urls`, except in a configuration file.
fn advertise_client_urls(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Vec<Url>, ConfigFailure> {
    let is_required_but_unset =
        settings.is_set("listen-client-urls") && !settings.is_set("advertise-client-urls");
    let urls = settings.read("advertise-client-urls", values::urls)?;
    if !is_required_but_unset {
        return Ok(urls);
    }
    let origin = settings.origin("listen-client-urls");
    if !matches!(origin, FlagOrigin::File { .. }) {
        return invalid(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        );
    }
    if settings.read("listen-client-urls", values::urls)? != urls {
        let default = settings.text("advertise-client-urls");
        warnings.push(format!(
            "advertise-client-urls is not set, so clients are sent to {default} instead of {}",
            settings.text("listen-client-urls")
        ));
    }
    Ok(urls)
}

fn initial_cluster(settings: &FlagValues, peer_urls: &[Url]) -> InitialCluster {
    match settings.text("initial-cluster") {
        "" => {
            let own_entry = (settings.text("name").to_owned(), peer_urls.to_vec());
            InitialCluster { members: [own_entry].into(), malformed: None }
        }
        text => InitialCluster::parse(text),
    }
}

impl InitialCluster {
    /// Parses `NAME=URL,...`. An error is kept in `malformed` and not returned, because only a
    /// first start fails with it.
    pub fn parse(text: &str) -> InitialCluster {
        let mut cluster = InitialCluster::default();
        for part in text.split(',').filter(|part| !part.trim().is_empty()) {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            match values::url(url) {
                Ok(url) => cluster.members.entry(name.trim().to_owned()).or_default().push(url),
                Err(reason) => cluster.malformed = Some(reason),
            }
        }
        for urls in cluster.members.values_mut() {
            urls.sort_unstable();
        }
        cluster
    }
}

fn read_milliseconds(settings: &FlagValues, name: &'static str) -> Result<Duration, ConfigFailure> {
    Ok(Duration::from_millis(settings.read(name, values::milliseconds)?))
}

fn read_unsigned<T: TryFrom<u64>>(
    settings: &FlagValues,
    name: &'static str,
) -> Result<T, ConfigFailure> {
    settings.read(name, |text| {
        T::try_from(values::unsigned(text)?).map_err(|_| "value out of range".to_owned())
    })
}

/// Returns `u32::MAX` for "no limit". A value above Urd's maximum is returned unchanged, because
/// connections enforce the maximum themselves.
fn max_concurrent_streams(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<u32, ConfigFailure> {
    let streams: u32 = read_unsigned(settings, "max-concurrent-streams")?;
    let bound = limits::STREAMS_PER_CONNECTION_MAX;
    if streams > bound && streams != u32::MAX {
        warn_that_bound_is_used(
            settings,
            "max-concurrent-streams",
            "above the maximum",
            bound,
            warnings,
        );
    }
    Ok(if streams == 0 { u32::MAX } else { streams })
}

fn parse_memory_limit(text: &str) -> Result<u64, String> {
    match values::bytes(text)? {
        bytes if bytes >= limits::MEMORY_LIMIT_MIN => Ok(bytes),
        _ => Err(format!("must be at least {}MiB", limits::MEMORY_LIMIT_MIN >> 20)),
    }
}

/// `None` for `auto`.
fn io_interface(settings: &FlagValues) -> Option<Io> {
    match settings.text("io") {
        "uring" => Some(Io::Uring),
        "epoll" => Some(Io::Epoll),
        _ => None,
    }
}

/// The maximum is the number of CPUs that `--cpus` can name.
fn parse_shard_count(text: &str) -> Result<NonZeroUsize, String> {
    let shards = usize::try_from(values::unsigned(text)?).unwrap_or(usize::MAX);
    if shards > values::CPUS_MAX {
        return Err(format!("must be at most {}", values::CPUS_MAX));
    }
    NonZeroUsize::new(shards).ok_or_else(|| "must be at least 1".to_owned())
}

fn snapshot_catchup_entries(settings: &FlagValues) -> Result<usize, ConfigFailure> {
    let entries: usize = read_unsigned(settings, "snapshot-catchup-entries")?;
    Ok(entries.clamp(1, limits::CATCH_UP_ENTRIES_MAX))
}
