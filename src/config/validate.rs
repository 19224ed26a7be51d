//! Checks bounds and combinations of values of a [`Config`]. Errors have etcd's texts where etcd
//! has the same check.

use std::collections::HashSet;

use urd_base::limits;
use urd_base::url::{Url, texts};

use super::failure::{ConfigFailure, invalid};
use super::{ClusterState, Config, InitialCluster, ListenAddress, ListenUrl};

/// etcd's maximum of `--election-timeout`.
const ELECTION_TIMEOUT_MS_MAX: u128 = 50_000;

impl Config {
    /// Checks the configuration, except for flags that only the first start uses.
    pub fn validate(&self) -> Result<(), ConfigFailure> {
        if self.name.is_empty() {
            return invalid("--name must not be empty");
        }
        self.validate_urls()?;
        self.validate_tls()?;
        self.validate_timing()?;
        self.validate_limits()
    }

    /// Checks the flags that only the first start uses: `--initial-cluster` must contain this
    /// member and, in a new cluster, the URLs that it advertises.
    ///
    /// `are_same` returns whether two lists of URLs lead to the same addresses, or an error if it
    /// cannot resolve a name.
    pub fn validate_first_start(
        &self,
        are_same: impl FnOnce(&[Url], &[Url]) -> Result<bool, String>,
    ) -> Result<(), ConfigFailure> {
        if let Some(error) = &self.first_start_error {
            return invalid(error);
        }
        let cluster = &self.initial_cluster;
        if let Some(reason) = &cluster.malformed {
            return invalid(format!("error setting up initial cluster: {reason}"));
        }
        let Some(listed_urls) = cluster.members.get(&self.name) else {
            return invalid(format!(
                "couldn't find local name {:?} in the initial cluster configuration; --name must be one \
                 of the names in --initial-cluster={cluster}",
                self.name
            ));
        };
        // Compare peer URLs only for a new cluster: an existing one knows a joining member by the
        // URLs it was added with.
        if self.initial_cluster_state == ClusterState::New {
            let comparison = are_same(listed_urls, &self.initial_advertise_peer_urls);
            if comparison != Ok(true) {
                let reason =
                    comparison.err().map(|reason| format!(" ({reason})")).unwrap_or_default();
                return invalid(format!(
                    "{}{reason}; both flags must have the same URLs for this member",
                    self.describe_peer_url_mismatch(listed_urls)
                ));
            }
        }
        if has_duplicate_url(cluster) {
            return invalid(format!(
                "initial cluster {cluster} has duplicate url; each member needs different URLs"
            ));
        }
        Ok(())
    }

    fn describe_peer_url_mismatch(&self, listed_urls: &[Url]) -> String {
        let advertised = &self.initial_advertise_peer_urls;
        let missing = urls_not_in(listed_urls, advertised);
        if !missing.is_empty() {
            return format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
                as_initial_cluster(&self.name, &missing),
                comma_separated(advertised)
            );
        }
        format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            comma_separated(&urls_not_in(advertised, listed_urls)),
            self.initial_cluster
        )
    }

    fn validate_urls(&self) -> Result<(), ConfigFailure> {
        self.validate_listen_addresses()?;
        if let Some(url) = first_without_host(&self.initial_advertise_peer_urls) {
            return invalid(format!(
                "--initial-advertise-peer-urls {:?} must be \"host:port\" \
                 (unexpected empty host ({url}))",
                comma_separated(&self.initial_advertise_peer_urls)
            ));
        }
        if let Some(url) = first_without_host(&self.advertise_client_urls) {
            return invalid(format!(
                "--advertise-client-urls {:?} must be in the format \"host:port\", \
                 \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" \
                 (unexpected empty host ({url}))",
                comma_separated(&self.advertise_client_urls)
            ));
        }
        Ok(())
    }

    /// Checks that no two listeners have the same address. Client URLs may have one address with
    /// and without TLS.
    ///
    /// Without this check, the error would be that another process uses the address.
    fn validate_listen_addresses(&self) -> Result<(), ConfigFailure> {
        let flags = [
            ("listen-client-urls", &self.listen_client_urls),
            ("listen-client-http-urls", &self.listen_client_http_urls),
            ("listen-metrics-urls", &self.listen_metrics_urls),
            ("listen-peer-urls", &self.listen_peer_urls),
        ];
        let mut seen: Vec<(&str, &ListenUrl)> = Vec::new();
        for (flag, url) in
            flags.iter().flat_map(|(flag, urls)| urls.iter().map(move |url| (*flag, url)))
        {
            let conflicts = |(other_flag, other): &&(&str, &ListenUrl)| {
                let is_same_client_flag = flag.starts_with("listen-client") && flag == *other_flag;
                addresses_conflict(url.address(), other.address())
                    && !(is_same_client_flag && url.is_twin(other))
            };
            if let Some((other_flag, other)) = seen.iter().find(conflicts) {
                return invalid(format!(
                    "--{other_flag} has {other}, and --{flag} has {url}, which is the same address: \
                     change the port of one of them, or remove one"
                ));
            }
            seen.push((flag, url));
        }
        Ok(())
    }

    fn validate_timing(&self) -> Result<(), ConfigFailure> {
        let heartbeat_ms = self.heartbeat_interval.as_millis();
        let election_ms = self.election_timeout.as_millis();
        if heartbeat_ms == 0 {
            return invalid("--heartbeat-interval must be >0 (set to 0ms)");
        }
        if election_ms == 0 {
            return invalid("--election-timeout must be >0 (set to 0ms)");
        }
        if 5 * heartbeat_ms > election_ms {
            return invalid(format!(
                "--election-timeout[{election_ms}ms] should be at least as 5 times as \
                 --heartbeat-interval[{heartbeat_ms}ms]"
            ));
        }
        let silence = self.leader_silence_timeout;
        if !silence.is_zero() && !(2 * heartbeat_ms..=election_ms).contains(&silence.as_millis()) {
            return invalid(format!(
                "--leader-silence-timeout[{silence:?}] must be between twice \
                 --heartbeat-interval[{heartbeat_ms}ms] and --election-timeout[{election_ms}ms]"
            ));
        }
        if election_ms > ELECTION_TIMEOUT_MS_MAX {
            return invalid(format!(
                "--election-timeout[{election_ms}ms] is too long, and should be set less than \
                 {ELECTION_TIMEOUT_MS_MAX}ms"
            ));
        }
        Ok(())
    }

    fn validate_limits(&self) -> Result<(), ConfigFailure> {
        if self.is_arbiter && self.learner_serves_clients {
            return invalid(
                "an arbiter is not meant for clients: remove --arbiter or --learner-serves-clients",
            );
        }
        let bytes = self.max_request_bytes;
        let bytes_max = limits::REQUEST_BYTES_MAX;
        if bytes == 0 || bytes > bytes_max {
            return invalid(format!(
                "--max-request-bytes must be 1 to {bytes_max} (set to {bytes}): a request must fit \
                 in the log several times"
            ));
        }
        let archive_in_data_dir = super::archive::Destination::Directory(self.data_dir.clone());
        if self.archive.as_ref().is_some_and(|archive| archive.destination == archive_in_data_dir) {
            return invalid(
                "--archive-dir must not be --data-dir: use a directory on another disk",
            );
        }
        if let (Some(shards), Some(cpus)) = (self.shards, &self.cpus)
            && shards.get() > cpus.len()
        {
            return invalid(format!(
                "--shards={shards} is more than the {} CPUs of --cpus: each shard needs one",
                cpus.len()
            ));
        }
        Ok(())
    }
}

/// Whether two sockets cannot listen on these addresses at the same time.
fn addresses_conflict(one: &ListenAddress, other: &ListenAddress) -> bool {
    let (ListenAddress::Tcp(one), ListenAddress::Tcp(other)) = (one, other) else {
        return one == other;
    };
    let has_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    // IPv4 and IPv6 never conflict: if both have a URL with one port, the member binds `[::]` with
    // `IPV6_V6ONLY`.
    let ips_overlap = one.ip() == other.ip() || has_wildcard && one.is_ipv4() == other.is_ipv4();
    // Port 0 never conflicts, because the kernel chooses a free port.
    one.port() == other.port() && one.port() != 0 && ips_overlap
}

fn first_without_host(urls: &[Url]) -> Option<&Url> {
    urls.iter().find(|url| url.host().is_empty())
}

/// Returns those of `urls` that have no equivalent in `others`.
fn urls_not_in(urls: &[Url], others: &[Url]) -> Vec<Url> {
    let is_in_others =
        |url: &Url| others.iter().any(|other| other.normalized() == url.normalized());
    urls.iter().filter(|url| !is_in_others(url)).cloned().collect()
}

fn has_duplicate_url(cluster: &InitialCluster) -> bool {
    let mut seen = HashSet::new();
    cluster.members.values().flatten().any(|url| !seen.insert(url))
}

fn comma_separated(urls: &[Url]) -> String {
    texts(urls).join(",")
}

/// Formats a member's URLs as in `--initial-cluster`: `name=url,name=url`.
fn as_initial_cluster(name: &str, urls: &[Url]) -> String {
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}
