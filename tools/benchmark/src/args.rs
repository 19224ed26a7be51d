//! The flags that several workloads share, and those of `put` and `range`.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use urd_client::tls;
use urd_tools::flags::duration;
use urd_tools::login::{ClientCredentials, Secret, ask_password};
use urd_tools::tls::ClientTls;

use crate::generate::{check_key_size, numbered_key, random_letters};
use crate::threshold::Threshold;

#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Servers, separated by commas. Connections are distributed over them
    #[arg(long, global = true, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    pub(crate) page: PageArgs,
    #[command(flatten)]
    pub(crate) rounds: RoundArgs,
    /// Total number of connections
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) conns: u32,
    /// Total number of clients, distributed over the connections. Each has one request in flight
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients: u32,
    /// Print full floating point precision
    #[arg(long, global = true)]
    pub(crate) precise: bool,
    /// Print the latencies and the throughput of every second, as comma-separated values
    #[arg(long, global = true)]
    pub(crate) sample: bool,
    /// Connect only to the leader. It is looked up in the member list, so --endpoints may name any
    /// member
    #[arg(long, global = true)]
    pub(crate) target_leader: bool,
    /// Continue when members fail. After a transient error, such as a lost connection, a request is
    /// sent again on a new connection to the next endpoint. With --target-leader, it goes to the
    /// new leader instead. These errors are counted separately. Endpoints may also be down at the
    /// start. Only for put, range and kubernetes
    #[arg(long, global = true)]
    pub(crate) survive_failover: bool,
    /// Timeout for connecting or reconnecting to an endpoint; 0 means 5s
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    dial_timeout: Duration,
    /// End the run as failed if a request has no response after this time, including its retries,
    /// or if requests only fail for this long; 0 is no limit
    #[arg(long, global = true, default_value = "60s", value_parser = duration)]
    pub(crate) request_timeout: Duration,
    /// Exit with 3 if this holds, such as 'p99>5ms', 'throughput<1000', 'errors>0.1%' or
    /// 'too-noisy'. May be repeated
    #[arg(long, global = true, value_name = "CONDITION")]
    pub(crate) fail_if: Vec<Threshold>,
    /// Output format. `etcd` is the summary of etcd's tool, with percentiles in seconds
    #[arg(long, global = true, default_value = "text")]
    pub(crate) output: ReportFormat,
    /// Threads that generate load; one suffices for several hundred thousand requests per second
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) threads: u32,
    /// Accepted but ignored; a value other than 0 prints a warning
    #[arg(long, global = true, hide = true, default_value = "0", value_parser = duration)]
    pub(crate) spin: Duration,
    /// Seed for random keys and values
    #[arg(long, global = true, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Start no requests after this time, even if --total is not reached; 0 is no limit
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    pub(crate) duration: Duration,
    /// Run the workload at each of these rates, such as 1000,2000,5000, and report latency against
    /// throughput. Each run lasts 5s unless --duration or --total is set. The sweep ends at the
    /// first rate that is missed by more than a tenth
    #[arg(long, global = true, value_name = "RATES", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) sweep: Vec<u64>,

    /// `NAME[:PASSWORD]` to authenticate with. Prompts for the password if it is omitted
    #[arg(long, global = true, value_name = "NAME")]
    user: Option<Secret>,
    /// Password for --user. If this is set, --user is taken as the name only
    #[arg(long, global = true)]
    password: Option<Secret>,
    /// TLS client certificate to present to the endpoints, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key for --cert, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Trusted CA certificates in PEM format. Defaults to the system's CAs
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Accept any server certificate
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReportFormat {
    Text,
    Json,
    Etcd,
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
    /// Interval between compactions (e.g. 30s, 5m); 0 for none
    #[arg(long, default_value = "0", value_parser = duration)]
    pub(crate) compact_interval: Duration,
    /// Number of revisions that a compaction keeps
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(i64).range(0..))]
    pub(crate) compact_index_delta: i64,
    /// After the run, print the server's hash over all keys, and how long hashing took
    #[arg(long)]
    pub(crate) check_hashkv: bool,
}

// Flags for the keys and values of puts. No doc comment: clap would make it the help text of every
// command.
#[derive(Clone, Debug, Args)]
pub(crate) struct Pairs {
    /// Key size in bytes
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) key_size: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 8)]
    pub(crate) val_size: u32,
    /// Number of different keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
    pub(crate) key_space_size: u64,
}

impl Pairs {
    pub(crate) fn check_key_size(&self) -> Result<(), String> {
        check_key_size(self.key_size, self.key_space_size)
    }

    /// The key of request `number`.
    pub(crate) fn key(&self, number: u64) -> Bytes {
        numbered_key(number % self.key_space_size, self.key_size)
    }

    pub(crate) fn value(&self, seed: u64) -> Bytes {
        random_letters(seed, self.val_size)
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
    /// Get random keys from those that `put` and `txn-put` create with the same --key-space-size
    /// and --key-size
    #[arg(long, conflicts_with_all = ["range-key", "paginate", "stream"], value_parser = clap::value_parser!(u64).range(1..=i64::MAX as u64))]
    pub(crate) key_space_size: Option<u64>,
    /// Size of random keys in bytes, with --key-space-size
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
    /// Use RangeStream, which requires etcd 3.7 or later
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
    /// Requests per second on a fixed schedule; with 0, each is sent when the previous one
    /// completes
    #[arg(long, default_value_t = 0)]
    pub(crate) rate: u64,
    /// Total number of requests; 10000 unless --duration ends the run
    #[arg(long)]
    pub(crate) total: Option<u64>,
}

impl Amount {
    const TOTAL_DEFAULT: u64 = 10_000;

    pub(crate) fn limits(&self) -> LoadLimits {
        LoadLimits {
            rate: self.rate,
            total: self.total,
            total_default: Some(Amount::TOTAL_DEFAULT),
        }
    }
}

/// The rate and the number of requests that a workload's flags set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadLimits {
    pub(crate) rate: u64,
    pub(crate) total: Option<u64>,
    /// The number of requests if the command line limits neither their number nor the duration.
    /// `None`: no limit.
    pub(crate) total_default: Option<u64>,
}

impl CommonArgs {
    /// Loads the certificates that the TLS flags name. `alpn_protocol` is the HTTP version to offer
    /// in the handshake.
    pub(crate) fn tls(&self, alpn_protocol: &'static [u8]) -> Result<ClientTls, String> {
        let settings = tls::Settings {
            trusted_ca_file: self.cacert.clone(),
            client_cert_file: self.cert.clone(),
            client_key_file: self.key.clone(),
            skip_server_verification: self.insecure_skip_tls_verify,
            ..tls::Settings::default()
        };
        ClientTls::load(&settings, alpn_protocol).map_err(|error| error.to_string())
    }

    /// The credentials of `--user` and `--password`. Prompts for the password if only a name is
    /// given.
    pub(crate) fn credentials(&self) -> Result<ClientCredentials, String> {
        let or_empty = |secret: &Option<Secret>| secret.clone().unwrap_or_default();
        let credentials =
            ClientCredentials::of_user(&or_empty(&self.user), &or_empty(&self.password), || {
                ask_password("Password: ")
            });
        // `if_complete` turns an empty name or password into no credentials, so that the benchmark
        // does not log in.
        Ok(credentials.map_err(|error| format!("--user: {error}"))?.if_complete())
    }

    pub(crate) fn dial_timeout(&self) -> Duration {
        const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
        if self.dial_timeout.is_zero() { DIAL_TIMEOUT_DEFAULT } else { self.dial_timeout }
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PageArgs {
    /// Also write the result as an HTML page with plots over time and by percentile, and with the
    /// servers' CPU and memory. It opens without a network
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Compare this run with an earlier --report
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) report_compare: Option<PathBuf>,
    /// Also write the latencies as an HdrHistogram log, with one interval for each round
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) histogram_log: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RoundArgs {
    /// Run the workload for this time first, without measuring it
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    pub(crate) warm_up: Duration,
    /// Run the workload this many times. --total and --duration apply to each round [default: 1,
    /// or 20 in a comparison]
    #[arg(long, global = true, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: Option<u32>,
    /// Compare with the --output=json of an earlier run, and exit with 3 if this one is worse
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,
    /// Alternate the rounds with this other cluster, and exit with 3 if --endpoints is worse
    #[arg(long, global = true, value_name = "ENDPOINTS", value_delimiter = ',')]
    pub(crate) against: Vec<String>,
    /// The difference that a comparison accepts in throughput and p50. It accepts twice as much in
    /// other latencies [default: 10%]
    #[arg(long, global = true, value_name = "PERCENT", value_parser = percentage)]
    pub(crate) tolerance: Option<f64>,
}

impl RoundArgs {
    pub(crate) fn compares(&self) -> bool {
        self.baseline.is_some() || !self.against.is_empty()
    }

    pub(crate) fn count(&self) -> u32 {
        self.rounds.unwrap_or(if self.compares() { 20 } else { 1 })
    }
}

/// Returns a fraction. The sign is required, because 0.1 could mean 10% or 0.1%.
fn percentage(text: &str) -> Result<f64, &'static str> {
    let percent = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    let percent = percent.filter(|percent| percent.is_finite() && *percent > 0.0);
    percent.map(|percent| percent / 100.0).ok_or("write a percentage above zero, such as 5%")
}
