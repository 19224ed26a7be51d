//! The command line. It has the flags and defaults of etcd's benchmark tool, and further ones.
//!
//! A flag that the workload does not support is refused.

use crate::report::PageArgs;
use crate::scenarios::connect::ConnectArgs;
use crate::scenarios::fairness::FairnessArgs;
use crate::scenarios::gateway::GatewayArgs;
use crate::scenarios::kubernetes::KubernetesArgs;
use crate::scenarios::lease_keepalive::LeaseKeepaliveArgs;
use crate::scenarios::stm::StmArgs;
use crate::scenarios::txn_mixed::TxnMixedArgs;
use crate::scenarios::txn_put::TxnPutArgs;
use crate::scenarios::watch::WatchArgs;
use crate::scenarios::watch_get::WatchGetArgs;
use crate::scenarios::watch_latency::WatchLatencyArgs;
use crate::workload::{check_key_size, key, value};
use bytes::Bytes;
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;
use urd_tools::flags::duration;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::login::{Credentials, Secret, ask_password};
use urd_tools::tls::{ClientTls, HTTP_2, TlsFlags};

/// Measures an etcd-compatible server.
///
/// Without --rate, a latency is the time from sending a request to its response, and there are as many open requests as
/// clients. With --rate, it is the time since the request was due. So a delay of the server counts for all requests
/// that were due meanwhile.
#[derive(Debug, Parser)]
#[command(name = "benchmark", version, args_override_self = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) workload: WorkloadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Common {
    /// Servers, separated by commas. Connections are distributed over them
    #[arg(long, global = true, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    pub(crate) page: PageArgs,
    /// Total number of connections
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) conns: u32,
    /// Total number of clients, distributed over the connections. Each has one open request
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients: u32,
    /// Print full floating point precision
    #[arg(long, global = true)]
    pub(crate) precise: bool,
    /// Print a line of comma-separated figures for every second
    #[arg(long, global = true)]
    pub(crate) sample: bool,
    /// Connect only to the leader, which any endpoint finds in the list of members
    #[arg(long, global = true)]
    pub(crate) target_leader: bool,
    /// Continue when members fail. A request whose error another member would not give is sent again on a new
    /// connection (with --target-leader to the new leader, otherwise to the next endpoint). These errors are counted
    /// separately. Endpoints may also be down at the start. Only for put, range and kubernetes
    #[arg(long, global = true)]
    pub(crate) survive_failover: bool,
    /// Timeout for connecting, also again; 0 means 5s
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    dial_timeout: Duration,
    /// Output format
    #[arg(long, global = true, default_value = "text")]
    pub(crate) output: Output,
    /// Threads that generate load; one suffices for some hundred thousand requests per second
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) threads: u32,
    /// Without effect
    #[arg(long, global = true, hide = true, default_value = "0", value_parser = duration)]
    pub(crate) spin: Duration,
    /// Seed of random keys and values
    #[arg(long, global = true, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Start no requests after this time, even if --total is not reached; 0 is no limit
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    pub(crate) duration: Duration,

    /// `NAME[:PASSWORD]` to authenticate with. Without a password the program asks for it
    #[arg(long, global = true, value_name = "NAME")]
    user: Option<Secret>,
    /// Password of --user, which then has only the name
    #[arg(long, global = true)]
    password: Option<Secret>,
    /// Client certificate, PEM
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of --cert, PEM
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Certificates of the CAs to trust, PEM. The system's by default
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Accept any server certificate
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Text,
    Json,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum WorkloadArgs {
    /// Benchmark put
    Put(PutArgs),
    /// Benchmark range: single requests, all pages of a range, or a stream
    Range(RangeArgs),
    /// Benchmark watch: creates watchers, then puts the watched keys
    ///
    /// The report has the creations, one after the other on each stream; the puts; the events, with the delay from the
    /// put's response to the event's arrival (0 if the event came first); and the same from the time the put was due
    /// (event-from-put). Every watcher must get every event once, in order.
    Watch(WatchArgs),
    /// Benchmark watch latency: one put at a time, until all watchers have its event
    ///
    /// The report is that of watch.
    WatchLatency(WatchLatencyArgs),
    /// Benchmark serializable gets while watchers catch up from an old revision
    WatchGet(WatchGetArgs),
    /// Benchmark lease keepalives, over one stream per client
    LeaseKeepalive(LeaseKeepaliveArgs),
    /// Benchmark transactions of puts
    TxnPut(TxnPutArgs),
    /// Benchmark a mix of transactions with one range or one put each
    TxnMixed(TxnMixedArgs),
    /// Benchmark software transactional memory: reads, then a transaction that checks them
    ///
    /// An attempt whose check fails is retried. The latency includes all attempts.
    Stm(StmArgs),
    /// Benchmark new connections: each request makes and closes one, with TLS if the endpoint uses it
    Connect(ConnectArgs),
    /// Benchmark puts beside clients that list everything
    ///
    /// Puts at a fixed rate run alone at first, and then beside clients that list 100 MB in a loop. The report has the puts
    /// of both halves. Their latency counts from the time when they were due.
    Fairness(FairnessArgs),
    /// Benchmark puts or ranges as JSON over HTTP/1.1
    Gateway(GatewayArgs),
    /// Benchmark a mix of the calls of Kubernetes' API servers
    ///
    /// Objects are created, updated and deleted by transactions that compare one mod revision, and read the object if
    /// it differs. Lists are pages at the revision of the first one. Watchers with previous values and progress
    /// notifications follow the prefix. They must get every event once, in order. Event objects share leases of an
    /// hour.
    Kubernetes(KubernetesArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    #[command(flatten)]
    pub(crate) pairs: Pairs,
    /// Use the keys in order instead of random ones
    #[arg(long)]
    pub(crate) sequential_keys: bool,
    /// Attach the keys to this lease, in hexadecimal as etcdctl prints it
    #[arg(long, value_name = "ID", value_parser = |text: &str| i64::from_str_radix(text, 16))]
    pub(crate) lease: Option<i64>,
    /// Interval of compactions (e.g. 30s, 5m); 0 for none
    #[arg(long, default_value = "0", value_parser = duration)]
    pub(crate) compact_interval: Duration,
    /// Number of revisions that a compaction keeps
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(i64).range(0..))]
    pub(crate) compact_index_delta: i64,
    /// Print the server's hash over all keys after the run, and its duration
    #[arg(long)]
    pub(crate) check_hashkv: bool,
}

// The pairs that are put. A doc comment would become the help text of every command.
#[derive(Clone, Debug, Args)]
pub(crate) struct Pairs {
    /// Bytes of a key
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) key_size: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 8)]
    pub(crate) val_size: u32,
    /// Number of different keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
    pub(crate) key_space_size: u64,
}

impl Pairs {
    /// Fails if the keys are too short for their number.
    pub(crate) fn check(&self) -> Result<(), String> {
        check_key_size(self.key_size, self.key_space_size)
    }

    /// The key of request `number`.
    pub(crate) fn key(&self, number: u64) -> Bytes {
        key(number % self.key_space_size, self.key_size)
    }

    pub(crate) fn value(&self, seed: u64) -> Bytes {
        value(seed, self.val_size)
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RangeArgs {
    /// The key, or the first key of a range
    #[arg(id = "range-key", value_name = "KEY", required_unless_present = "key_space_size")]
    pub(crate) key: Option<String>,
    /// End of the range, exclusive
    #[arg(value_name = "END")]
    pub(crate) end: Option<String>,
    /// Get random keys of those that `put` and `txn-put` make with the same two flags
    #[arg(long, conflicts_with_all = ["range-key", "paginate", "stream"], value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
    pub(crate) key_space_size: Option<u64>,
    /// Bytes of such a key
    #[arg(long, default_value_t = 8, conflicts_with = "range-key", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) key_size: u32,
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Maximum number of keys in a response (with --paginate, in a page); 0 is no limit
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..))]
    pub(crate) limit: i64,
    /// Read all pages of --limit keys at the first page's revision. They count as one request
    #[arg(long, requires = "limit", conflicts_with = "stream")]
    pub(crate) paginate: bool,
    /// Use RangeStream, which etcd has since 3.7
    #[arg(long)]
    pub(crate) stream: bool,
    /// Linearizable (l) or serializable (s)
    #[arg(long, default_value = "l")]
    pub(crate) consistency: Consistency,
    /// Request only the number of keys
    #[arg(long)]
    pub(crate) count_only: bool,
    /// Request keys without values
    #[arg(long)]
    pub(crate) keys_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Consistency {
    #[value(name = "l")]
    Linearizable,
    #[value(name = "s")]
    Serializable,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Amount {
    /// Requests per second on a fixed schedule; 0 starts each when the previous one has its response
    #[arg(long, default_value_t = 0)]
    pub(crate) rate: u64,
    /// Total number of requests; 10000 unless --duration ends the run
    #[arg(long)]
    pub(crate) total: Option<u64>,
}

impl Amount {
    const TOTAL_DEFAULT: u64 = 10_000;

    fn limits(&self) -> Limits {
        Limits { rate: self.rate, total: self.total, total_default: Some(Amount::TOTAL_DEFAULT) }
    }
}

/// Limits of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) rate: u64,
    pub(crate) total: Option<u64>,
    /// The total if neither total nor duration is given.
    pub(crate) total_default: Option<u64>,
}

impl WorkloadArgs {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            WorkloadArgs::Put(_) => "put",
            WorkloadArgs::Range(_) => "range",
            WorkloadArgs::Watch(_) => "watch",
            WorkloadArgs::WatchLatency(_) => "watch-latency",
            WorkloadArgs::WatchGet(_) => "watch-get",
            WorkloadArgs::LeaseKeepalive(_) => "lease-keepalive",
            WorkloadArgs::TxnPut(_) => "txn-put",
            WorkloadArgs::TxnMixed(_) => "txn-mixed",
            WorkloadArgs::Stm(_) => "stm",
            WorkloadArgs::Connect(_) => "connect",
            WorkloadArgs::Fairness(_) => "fairness",
            WorkloadArgs::Gateway(_) => "gateway",
            WorkloadArgs::Kubernetes(_) => "kubernetes",
        }
    }

    /// Whether all requests are alike and complete by themselves.
    pub(crate) fn is_alike(&self) -> bool {
        match self {
            WorkloadArgs::Put(_) => true,
            WorkloadArgs::Range(range) => !range.paginate && !range.stream,
            _ => false,
        }
    }

    fn limits(&self) -> Limits {
        match self {
            WorkloadArgs::Put(put) => put.amount.limits(),
            WorkloadArgs::Range(range) => range.amount.limits(),
            WorkloadArgs::Watch(watch) => watch.limits(),
            WorkloadArgs::WatchLatency(watch) => watch.limits(),
            WorkloadArgs::WatchGet(watch) => watch.limits(),
            WorkloadArgs::LeaseKeepalive(lease) => lease.amount.limits(),
            WorkloadArgs::TxnPut(txn) => txn.amount.limits(),
            WorkloadArgs::TxnMixed(txn) => txn.amount.limits(),
            WorkloadArgs::Stm(stm) => stm.amount.limits(),
            WorkloadArgs::Connect(connect) => connect.amount.limits(),
            WorkloadArgs::Fairness(fairness) => fairness.limits(),
            WorkloadArgs::Gateway(gateway) => gateway.amount.limits(),
            WorkloadArgs::Kubernetes(kubernetes) => kubernetes.amount.limits(),
        }
    }
}

impl Cli {
    pub(crate) fn rate(&self) -> u64 {
        self.workload.limits().rate
    }

    /// The number of requests, or `None` if only the duration is limited.
    pub(crate) fn total(&self) -> Option<u64> {
        let limits = self.workload.limits();
        let unlimited = self.common.duration.is_zero();
        limits.total.or(limits.total_default.filter(|_| unlimited))
    }

    /// Returns the endpoints, or an error for an unsupported combination of flags.
    pub(crate) fn checked_endpoints(&self) -> Result<Vec<Endpoint>, String> {
        let common = &self.common;
        let survives =
            self.workload.is_alike() || matches!(self.workload, WorkloadArgs::Kubernetes(_));
        if common.survive_failover && !survives {
            let only = "only for put, for range in one request, and for kubernetes";
            return Err(format!("--survive-failover: {only}"));
        }
        let tls = common.tls(HTTP_2)?;
        let endpoint = |text: &String| {
            Endpoint::new(text, &tls).map_err(|error| format!("--endpoints: {error}"))
        };
        common.endpoints.iter().map(endpoint).collect()
    }
}

impl Common {
    pub(crate) fn tls(&self, protocol: &'static [u8]) -> Result<ClientTls, String> {
        let flags = TlsFlags {
            ca_file: self.cacert.clone(),
            cert_file: self.cert.clone(),
            key_file: self.key.clone(),
            skip_verification: self.insecure_skip_tls_verify,
            ..TlsFlags::default()
        };
        flags.load(protocol).map_err(|error| error.to_string())
    }

    /// The user. Asks for a password if there is none.
    pub(crate) fn credentials(&self) -> Result<Credentials, String> {
        let given = |secret: &Option<Secret>| secret.clone().unwrap_or_default();
        let credentials = Credentials::of_user(&given(&self.user), &given(&self.password), || {
            ask_password("Password: ")
        });
        Ok(credentials.map_err(|error| format!("--user: {error}"))?.if_complete())
    }

    pub(crate) fn dial_timeout(&self) -> Duration {
        const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
        if self.dial_timeout.is_zero() { DIAL_TIMEOUT_DEFAULT } else { self.dial_timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse(line: &str) -> Cli {
        Cli::try_parse_from(line.split_whitespace()).unwrap()
    }

    #[test]
    fn command_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_may_precede_or_follow_the_subcommand() {
        let cli =
            parse("benchmark --conns=100 --clients 1000 put --total=5 --endpoints=a:1,http://b:2");
        assert_eq!((cli.common.conns, cli.common.clients, cli.total()), (100, 1000, Some(5)));
        let endpoints = cli.checked_endpoints().unwrap();
        assert_eq!(endpoints[1].authority, "b:2");
    }

    #[test]
    fn defaults_equal_those_of_etcds_tool() {
        let cli = parse("benchmark put");
        assert_eq!((cli.common.conns, cli.common.clients, cli.rate()), (1, 1, 0));
        assert_eq!((cli.total(), cli.common.endpoints.len()), (Some(10_000), 1));
        let WorkloadArgs::Put(put) = cli.workload else { panic!("not put") };
        assert_eq!((put.pairs.key_size, put.pairs.val_size, put.pairs.key_space_size), (8, 8, 1));
        assert_eq!((put.compact_index_delta, put.sequential_keys), (1000, false));
        assert_eq!(parse("benchmark put --duration=3s").total(), None);
    }

    #[test]
    fn unsupported_flags_are_refused_by_name() {
        let refusal = |line| parse(line).checked_endpoints().unwrap_err();
        assert!(refusal("benchmark put --cacert=/no/such").contains("/no/such"));
        assert!(refusal("benchmark --survive-failover stm").contains("--survive-failover"));
        assert!(refusal("benchmark range a z --stream --survive-failover").contains("only"));
        assert!(refusal("benchmark --endpoints=ftp://a:1 put").contains("ftp://"));
        assert!(refusal("benchmark --key=k range a").contains("must both be present"));
        assert!(
            parse("benchmark range a b").checked_endpoints().is_ok(),
            "a range's key is another"
        );
    }
}
