//! Checks bounds and combinations of values of a [`Config`]. Errors have etcd's texts where etcd has the same check.

use std::collections::BTreeSet;

use urd_base::limits;
use urd_base::url::{Url, texts};

use super::failure::ConfigFailure;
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

    /// Checks the flags that only the first start uses: `--initial-cluster` must contain this member and, in a new cluster,
    /// the URLs that it advertises.
    ///
    /// `are_same` returns whether two lists of URLs lead to the same addresses, or an error if it cannot resolve a name.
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
        let Some(listed) = cluster.members.get(&self.name) else {
            return invalid(format!(
                "couldn't find local name {:?} in the initial cluster configuration; --name must be one \
                 of the names in --initial-cluster={cluster}",
                self.name
            ));
        };
        // Compare peer URLs only for a new cluster: an existing one knows a joining member by the URLs it was added with.
        if self.initial_cluster_state == ClusterState::New {
            let (is_same, reason) = match are_same(listed, &self.initial_advertise_peer_urls) {
                Ok(is_same) => (is_same, String::new()),
                Err(reason) => (false, format!(" ({reason})")),
            };
            if !is_same {
                return invalid(format!(
                    "{}{reason}; both flags must have the same URLs for this member",
                    self.difference(listed)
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

    /// Describes the difference between this member's URLs in `--initial-cluster` and those that it advertises.
    fn difference(&self, listed: &[Url]) -> String {
        let advertised = &self.initial_advertise_peer_urls;
        let missing = missing(listed, advertised);
        if !missing.is_empty() {
            return format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
                named(&self.name, &missing),
                joined(advertised)
            );
        }
        format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            joined(&self::missing(advertised, listed)),
            self.initial_cluster
        )
    }

    fn validate_urls(&self) -> Result<(), ConfigFailure> {
        self.validate_addresses()?;
        if let Some(url) = hostless(&self.initial_advertise_peer_urls) {
            return invalid(format!(
                "--initial-advertise-peer-urls {:?} must be \"host:port\" \
                 (unexpected empty host ({url}))",
                joined(&self.initial_advertise_peer_urls)
            ));
        }
        if let Some(url) = hostless(&self.advertise_client_urls) {
            return invalid(format!(
                "--advertise-client-urls {:?} must be in the format \"host:port\", \
                 \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" \
                 (unexpected empty host ({url}))",
                joined(&self.advertise_client_urls)
            ));
        }
        Ok(())
    }

    /// Checks that no two listeners have the same address. Client URLs may have one address with and without TLS.
    ///
    /// Without this check, the error would be that another process uses the address.
    fn validate_addresses(&self) -> Result<(), ConfigFailure> {
        let flags = [
            ("listen-client-urls", &self.listen_client_urls),
            ("listen-client-http-urls", &self.listen_client_http_urls),
            ("listen-metrics-urls", &self.listen_metrics_urls),
            ("listen-peer-urls", &self.listen_peer_urls),
        ];
        let mut seen: Vec<(&str, &ListenUrl)> = Vec::new();
        for (name, url) in
            flags.iter().flat_map(|(name, urls)| urls.iter().map(move |url| (*name, url)))
        {
            let overlaps = |(other_name, other): &&(&str, &ListenUrl)| {
                let is_shared = name.starts_with("listen-client") && name == *other_name;
                overlap(url.address(), other.address()) && !(is_shared && url.is_twin(other))
            };
            if let Some((other_name, other)) = seen.iter().find(overlaps) {
                return invalid(format!(
                    "--{other_name} has {other}, and --{name} has {url}, which is the same address: \
                     change the port of one of them, or remove one"
                ));
            }
            seen.push((name, url));
        }
        Ok(())
    }

    /// Checks the heartbeat interval and the election timeout, with etcd's bounds and error texts.
    fn validate_timing(&self) -> Result<(), ConfigFailure> {
        let heartbeat = self.heartbeat_interval.as_millis();
        let election = self.election_timeout.as_millis();
        if heartbeat == 0 {
            return invalid("--heartbeat-interval must be >0 (set to 0ms)");
        }
        if election == 0 {
            return invalid("--election-timeout must be >0 (set to 0ms)");
        }
        if 5 * heartbeat > election {
            return invalid(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as \
                 --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if election > ELECTION_TIMEOUT_MS_MAX {
            return invalid(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than \
                 {ELECTION_TIMEOUT_MS_MAX}ms"
            ));
        }
        Ok(())
    }

    /// Checks the remaining flags for contradictions and bounds: the member's role, the request size, the archive and the shards.
    fn validate_limits(&self) -> Result<(), ConfigFailure> {
        if self.is_arbiter && self.learner_serves_clients {
            return invalid(
                "an arbiter serves no clients: remove --arbiter or --learner-serves-clients",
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
        let data_dir = super::archive::Destination::Directory(self.data_dir.clone());
        if self.archive.as_ref().is_some_and(|archive| archive.place == data_dir) {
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

fn invalid(reason: impl Into<String>) -> Result<(), ConfigFailure> {
    Err(ConfigFailure::Invalid(reason.into()))
}

/// Whether two sockets cannot listen on these addresses at the same time.
fn overlap(one: &ListenAddress, other: &ListenAddress) -> bool {
    let (ListenAddress::Tcp(one), ListenAddress::Tcp(other)) = (one, other) else {
        return one == other;
    };
    let one_ip = one.ip();
    let other_ip = other.ip();
    let is_any = one_ip.is_unspecified() || other_ip.is_unspecified();
    let meets = one_ip == other_ip || is_any && one_ip.is_ipv4() == other_ip.is_ipv4();
    // Port 0 never conflicts, because the kernel chooses a free port.
    one.port() == other.port() && one.port() != 0 && meets
}

fn hostless(urls: &[Url]) -> Option<&Url> {
    urls.iter().find(|url| url.host().is_empty())
}

/// Returns the URLs that are not in `from`.
fn missing(urls: &[Url], from: &[Url]) -> Vec<Url> {
    let has = |url: &Url| from.iter().any(|other| other.normalized() == url.normalized());
    urls.iter().filter(|url| !has(url)).cloned().collect()
}

fn has_duplicate_url(cluster: &InitialCluster) -> bool {
    let mut seen = BTreeSet::new();
    cluster.members.values().flatten().any(|url| !seen.insert(url))
}

fn joined(urls: &[Url]) -> String {
    texts(urls).join(",")
}

fn named(name: &str, urls: &[Url]) -> String {
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}
