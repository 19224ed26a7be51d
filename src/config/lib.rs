//! Reads the configuration of a member: etcd's flags, environment variables and configuration file.
//!
//! 1. `parse` (command line, environment) or `file` (YAML) finds the flag of each value in `table`.
//! 2. `settings` stores the value with its origin. `values` checks its syntax, and `hints` suggests
//!    a correction.
//! 3. `assemble` makes a [`Config`] of the settings and the defaults.
//! 4. [`Config::validate`] checks combinations of values.
//!
//! # What it may know
//!
//! `urd_base`, `urd_archive_settings`, and the settings of `urd_runtime`. It knows nothing of the
//! server that it configures.
//!
//! # What always holds
//!
//! - A flag without effect gives a warning. It is an error if ignoring the flag would cost security
//!   or data: `overridden` and `unused` find those.
//! - An unknown flag is an error that suggests a similar one.
//! - Except for reading the configuration file and listing an overridden data directory, this
//!   crate has no side effects.

pub mod archive;
mod assemble;
pub mod auth;
mod client_tls;
mod cluster_wide;
mod command;
pub mod discovery;
mod failure;
mod features;
mod file;
mod flag;
mod gates;
mod help;
mod listen_url;
mod load;
pub mod log;
mod logging;
mod login;
mod migration;
mod monitoring;
mod names;
pub mod network;
mod origin;
mod overridden;
mod parse;
mod settings;
mod table;
pub mod takeover;
#[cfg(test)]
mod tests;
mod tls;
pub mod traces;
pub mod unattended;
mod unused;
mod validate;
mod yaml;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use urd_base::identity::{self, BootstrapWith, InitialMember, MemberIdentity};
use urd_base::ids::MemberId;
use urd_base::url::{Url, texts};
use urd_settings::source::SourceCluster;

pub use self::command::command;
pub use self::discovery::Discovery;
pub use self::failure::ConfigFailure;
pub use self::listen_url::{ListenAddress, ListenUrl};
pub use self::load::LoadedCommand;
pub use self::origin::FlagOrigin;
pub use self::table::DEFAULT_PEER_URL;
pub use self::tls::Tls;

/// The configuration of a member. Each field is a flag or a group of flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Name of this member in the initial cluster.
    pub name: String,
    pub data_dir: PathBuf,
    /// Whether `--data-dir` is set. Otherwise the data directory is named after the member.
    pub is_data_dir_given: bool,
    /// `--wal-dir`: the directory of the write-ahead log. `None` puts the log inside the data
    /// directory.
    pub wal_dir: Option<PathBuf>,

    /// Addresses for clients: gRPC, and HTTP unless `listen_client_http_urls` is set. Not empty.
    pub listen_client_urls: Vec<ListenUrl>,
    /// Addresses that serve only HTTP to clients. If there are any, `listen_client_urls` serve only
    /// gRPC.
    pub listen_client_http_urls: Vec<ListenUrl>,
    /// Addresses at which this member listens for its peers. Not empty.
    pub listen_peer_urls: Vec<ListenUrl>,
    /// Additional addresses for metrics and health checks.
    pub listen_metrics_urls: Vec<ListenUrl>,
    /// URLs at which clients reach this member.
    pub advertise_client_urls: Vec<Url>,
    /// URLs at which other members reach this one. In a new cluster, `initial_cluster` has the same
    /// ones.
    pub initial_advertise_peer_urls: Vec<Url>,

    pub tls: Tls,

    /// The initial members, this one included.
    pub initial_cluster: InitialCluster,
    /// How the first start finds the other members. If set, `initial_cluster` has only this member.
    pub discovery: Option<Discovery>,
    /// The error for unusable discovery flags. Only a first start fails with it: a member with data
    /// needs no discovery.
    pub first_start_error: Option<String>,
    /// `--initial-cluster-token`: an input of the ids of the cluster and its members, see
    /// [`urd_base::identity`].
    pub initial_cluster_token: String,
    pub initial_cluster_state: ClusterState,
    /// Whether to reject membership changes that would leave too few started members for a quorum.
    pub strict_reconfig_check: bool,
    /// Whether learners become voters once they have caught up.
    pub promotes_learners: bool,
    /// The feature gate `LeaseCheckpoint`.
    pub checkpoints_leases: bool,
    pub max_learners: u64,
    /// Whether this member removes all other members at startup.
    pub force_new_cluster: bool,

    /// The feature gate `InitialCorruptCheck`: compare data with the other members at startup.
    pub initial_corrupt_check: bool,
    /// How often the members' hashes of the key history are compared; zero means never.
    pub corrupt_check_time: Duration,
    /// How often the members' hashes of the last compaction are compared; zero means never.
    pub compact_hash_check_time: Duration,

    /// Duration of a raft tick.
    pub heartbeat_interval: Duration,
    /// Raft's election timeout; at least five heartbeat intervals.
    pub election_timeout: Duration,
    /// Whether `--election-timeout` was set explicitly.
    pub is_election_timeout_given: bool,
    /// `--leader-silence-timeout`. Zero selects the default of [`Config::silence_min`].
    pub leader_silence_timeout: Duration,
    pub pre_vote: bool,

    /// `--max-request-bytes`; at most [`urd_base::limits::REQUEST_BYTES_MAX`].
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    /// Per client connection. [`urd_base::limits::STREAMS_PER_CONNECTION_MAX`] also applies.
    pub max_concurrent_streams: u32,
    pub grpc_keepalive: Keepalive,

    pub auto_compaction: AutoCompaction,
    /// `--quota-backend-bytes`; negative means no quota.
    pub quota_bytes: i64,
    /// `--auto-disarm`: whether the NOSPACE alarm is disarmed once there is free space.
    pub auto_disarm: bool,
    /// `--scrub-interval`: how often all files are read to find damage; zero means only on request.
    pub scrub_interval: Duration,
    pub bootstrap_with: BootstrapWith,
    /// `--auto-rejoin`: whether a member that starts with an empty data directory replaces its
    /// former membership.
    pub auto_rejoin: bool,
    /// `--reinstate`: whether the member forgets at startup that it was superseded.
    pub reinstate: bool,
    pub unattended: unattended::Unattended,
    /// `--leader-priority`: the healthy member with the highest priority leads.
    pub leader_priority: u32,
    /// `--arbiter`: the member votes, but avoids leadership and the traffic of load balancers.
    pub is_arbiter: bool,
    pub learner_serves_clients: bool,
    /// `--shed-clients`: whether a member that cannot keep up sends its clients to the others.
    pub sheds_clients: bool,
    /// `--shed-clients-delay`: how long such a member holds back a new gRPC connection.
    pub shed_delay: Duration,
    pub compress_values: bool,
    /// `--snapshot-count`: log entries after which a checkpoint begins.
    pub snapshot_count: u64,
    /// `--snapshot-catchup-entries`: applied entries that stay for lagging members; 1 to
    /// [`urd_base::limits::CATCH_UP_ENTRIES_MAX`].
    pub snapshot_catchup_entries: usize,
    /// `--snapshot-catchup-bytes`: the disk space for those entries.
    pub snapshot_catchup_bytes: u64,
    /// Foreign origins whose web pages may use this member, or `*` for all.
    pub cors: Vec<String>,
    pub enable_grpc_gateway: bool,
    pub enable_v2: bool,
    /// Whether `--enable-v2=true` was set explicitly. The v2 API then admits anonymous callers
    /// despite v3's authentication.
    pub is_v2_open: bool,
    /// Number of v2 events that are kept; at most [`urd_base::limits::V2_HISTORY_EVENTS_MAX`].
    pub v2_history: u64,
    /// Interval of progress notifications for watchers without events.
    pub watch_progress_notify_interval: Duration,

    pub auth: auth::AuthOptions,

    /// The etcd to migrate from.
    pub migrate_from: Option<SourceCluster>,
    /// The settings of a member that carries etcd.
    pub takeover: takeover::Takeover,

    /// `--shards`: the number of shards. `None` means one for each CPU.
    pub shards: Option<NonZeroUsize>,
    /// CPUs to use, in ascending order. `None` means all that the process may use.
    pub cpus: Option<Vec<usize>>,
    /// The kernel's I/O interface. `None` means io_uring if it is available.
    pub io: Option<urd_runtime::Io>,

    /// Memory that the member may use, in bytes. `None` means the limit of its cgroup, or what the
    /// machine has.
    pub memory_limit: Option<u64>,

    /// Settings of logging (not of the write-ahead log).
    pub log: log::LoggingOptions,

    pub network: network::NetworkConfig,

    pub monitoring: monitoring::Monitoring,

    pub archive: Option<archive::Archive>,
    pub restore: Option<archive::Restore>,
}

/// Whether the first start creates the cluster or joins it. It has no effect on later starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// The initial members create the cluster.
    New,
    /// The cluster is running, and this member was added to it.
    Existing,
}

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// Compacts the revisions that are older than the duration.
    Periodic(Duration),
    /// Keeps this many revisions.
    Revision(i64),
}

/// Settings of HTTP/2 pings on client connections. As in etcd, a duration of zero turns its check
/// off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// Minimum time between a client's pings. A client that pings more often is disconnected.
    pub min_time: Duration,
    /// The server pings a client that sends nothing for this long.
    pub interval: Duration,
    /// How long the server waits for the acknowledgement of its ping.
    pub timeout: Duration,
}

/// `--initial-cluster`: names of members and their peer URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster {
    /// The sorted peer URLs of each member, by name. Duplicates are kept, so that they can be
    /// reported.
    pub members: BTreeMap<String, Vec<Url>>,
    /// The parse error of `--initial-cluster`, if any. Only a first start fails with it: see
    /// [`Config::validate_first_start`].
    pub malformed: Option<String>,
}

impl Config {
    pub fn election_ticks(&self) -> u128 {
        self.election_timeout.as_millis() / self.heartbeat_interval.as_millis().max(1)
    }

    /// The shortest time without a message from the leader after which a follower suspects that the
    /// leader is lost. Without `--leader-silence-timeout`, an explicit `--election-timeout` sets
    /// it.
    pub fn silence_min(&self) -> Duration {
        if !self.leader_silence_timeout.is_zero() {
            return self.leader_silence_timeout;
        }
        if self.is_election_timeout_given {
            return self.election_timeout;
        }
        urd_base::limits::LEADER_SILENCE_DEFAULT.max(3 * self.heartbeat_interval)
    }

    /// The minimum TTL of a lease in seconds: as in etcd, one and a half election timeouts.
    pub fn lease_ttl_min(&self) -> i64 {
        let milliseconds = 3 * self.election_ticks() / 2 * self.heartbeat_interval.as_millis();
        i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(i64::MAX)
    }

    /// The subdirectory `member/snap/urd` of the data directory, which has the member's files
    /// except its log.
    pub fn state_dir(&self) -> PathBuf {
        state_dir(&self.data_dir)
    }

    /// The directory of the write-ahead log.
    pub fn log_dir(&self) -> PathBuf {
        log_dir(&self.data_dir, self.wal_dir.as_deref())
    }

    pub fn engine_dir(&self) -> PathBuf {
        engine_dir(&self.state_dir())
    }

    /// Computes the ids of this member and its cluster for the first start.
    pub fn identity(&self) -> MemberIdentity {
        let member_ids: Vec<_> =
            self.initial_members().iter().map(|member| MemberId(member.id)).collect();
        let urls_by_name = &self.initial_cluster.members;
        let own_peer_urls =
            urls_by_name.get(&self.name).unwrap_or(&self.initial_advertise_peer_urls);
        let member = identity::member_id(own_peer_urls, &self.initial_cluster_token);
        MemberIdentity { member, cluster: identity::cluster_id(&member_ids) }
    }

    /// The position of this member, in the order of peer ports, among the initial members with the
    /// same peer host. `None` if it is the only one. By this position, members on one host choose
    /// different CPUs.
    pub fn index_on_host(&self) -> Option<usize> {
        let (_, own_host, own_port) =
            self.initial_cluster.members.get(&self.name)?.first()?.normalized();
        let first_peer_urls = self.initial_cluster.members.values().filter_map(|urls| urls.first());
        let ports: Vec<u16> = first_peer_urls
            .map(Url::normalized)
            .filter(|(_, host, _)| *host == own_host)
            .map(|(_, _, port)| port)
            .collect();
        if ports.len() <= 1 {
            return None;
        }
        Some(ports.iter().filter(|port| **port < own_port).count())
    }

    /// The initial members, sorted by their ids.
    pub fn initial_members(&self) -> Vec<InitialMember> {
        let token = &self.initial_cluster_token;
        let members = self.initial_cluster.members.iter();
        let mut members: Vec<InitialMember> = members
            .map(|(name, urls)| InitialMember {
                id: identity::member_id(urls, token).0,
                name: name.clone(),
                peer_urls: texts(urls),
            })
            .collect();
        members.sort_unstable_by_key(|member| member.id);
        members
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self
            .members
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
        f.write_str(&Vec::from_iter(entries).join(","))
    }
}

/// The directory in `--data-dir` with the whole state of a member, as in etcd.
pub const MEMBER: &str = "member";

/// Holds everything except the log, as in etcd.
pub fn snap_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBER).join("snap")
}

/// Holds Urd's own files, inside the [`snap_dir`].
pub fn state_dir(data_dir: &Path) -> PathBuf {
    snap_dir(data_dir).join("urd")
}

/// The directory of the write-ahead log.
pub fn log_dir(data_dir: &Path, wal_dir: Option<&Path>) -> PathBuf {
    wal_dir.map_or_else(|| data_dir.join(MEMBER).join("wal"), Path::to_owned)
}

pub fn engine_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("tree")
}
