//! The flags that several workloads share.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use urd_tools::flags::duration;

use crate::access::{Access, AgainstArgs};
use crate::stages::Stages;
use crate::threshold::Threshold;

/// Of a comparison.
pub(crate) const ROUNDS_DEFAULT: u32 = 20;
/// Without `--rounds`, an undecided comparison may take this many times its rounds.
pub(crate) const EXTENSION_MAX: u32 = 3;

const LOAD: &str = "Any workload";
const VERDICT: &str = "Rounds and verdict";
const OUTPUT: &str = "Output";

#[derive(Debug, Args)]
#[command(next_help_heading = LOAD)]
pub(crate) struct CommonArgs {
    /// Total number of connections, rounded up so that each endpoint gets as many
    #[arg(long, global = true, default_value_t = 1, default_value_if("capacity", "true", "10"), value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) conns: u32,
    /// Total number of clients, distributed over the connections. Each has one request in flight
    #[arg(long, global = true, default_value_t = 1, default_value_if("capacity", "true", "1000"), value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients: u32,
    /// Threads that generate load; one suffices for several hundred thousand requests per second
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) threads: u32,
    /// Start no requests after this time, even if --total is not reached; 0 is no limit
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    pub(crate) duration: Duration,
    /// Durations with their rates, in place of --rate and --duration. 10s:500,1m:500..5000 holds a
    /// rate and then raises it
    #[arg(long, global = true)]
    pub(crate) stages: Option<Stages>,
    /// Use only keys under this prefix. Without a value, it makes `range` and `watch` cover all keys
    /// that begin with their key
    #[arg(long = "prefix", global = true, value_name = "PREFIX", num_args = 0..=1, default_missing_value = "true")]
    prefixes: Vec<String>,
    /// Delete the workload's keys and revoke its leases at the end
    #[arg(long, global = true)]
    pub(crate) clean_up: bool,
    /// Read flags from a TOML file, with lines such as `clients = 50`. The command line overrides it
    #[arg(long, global = true)]
    file: Vec<PathBuf>,
    /// Seed for random keys and values
    #[arg(long, global = true, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Send requests only to the leader, and follow it if it changes. It is looked up in the member
    /// list, so --endpoints may name any member
    #[arg(long, global = true)]
    pub(crate) target_leader: bool,
    /// With any interval but 0, each round uses the voters in the member list instead of --endpoints
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    pub(crate) auto_sync_interval: Duration,
    /// Continue when members fail. After a transient error, such as a lost connection, a request is
    /// sent again on a new connection to the next endpoint. With --target-leader, it goes to the
    /// new leader instead. These errors are counted separately. Endpoints may also be down at the
    /// start. Only for put, range, load and kubernetes
    #[arg(long, global = true)]
    pub(crate) survive_failover: bool,
    /// Timeout for connecting or reconnecting to an endpoint; 0 means 5s
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    dial_timeout: Duration,
    /// End the run as failed if a request has no response after this time, including its retries,
    /// or if requests only fail for this long; 0 is no limit
    #[arg(long, global = true, default_value = "60s", value_parser = duration)]
    pub(crate) request_timeout: Duration,
    #[command(flatten)]
    pub(crate) rounds: RoundArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) access: Access,
    #[command(flatten)]
    pub(crate) against: AgainstArgs,
}

impl CommonArgs {
    pub(crate) fn dial_timeout(&self) -> Duration {
        const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
        if self.dial_timeout.is_zero() { DIAL_TIMEOUT_DEFAULT } else { self.dial_timeout }
    }

    /// The value of `--prefix`. In etcd's tool that flag is a switch, so two values are taken.
    pub(crate) fn prefix(&self) -> Option<&str> {
        let mut values = self.prefixes.iter().map(String::as_str);
        values.rfind(|value| !["", "true", "false"].contains(value))
    }

    /// Whether `--prefix` was given without a value.
    pub(crate) fn has_prefix_switch(&self) -> bool {
        self.prefixes.iter().any(|value| value.is_empty() || value == "true")
    }

    pub(crate) fn compares(&self) -> bool {
        self.rounds.baseline.is_some() || !self.against.against.is_empty()
    }

    pub(crate) fn round_count(&self) -> u32 {
        self.rounds.rounds.unwrap_or(if self.compares() { ROUNDS_DEFAULT } else { 1 })
    }
}

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = VERDICT)]
pub(crate) struct RoundArgs {
    /// Exit with 3 if this holds, such as 'p99>5ms', 'get.p50>1ms', 'throughput<1000', 'errors>0.1%',
    /// 'misses>1%' or 'too-noisy'. May be repeated
    #[arg(long, global = true, value_name = "CONDITION")]
    pub(crate) fail_if: Vec<Threshold>,
    /// Run the workload for this time first, without measuring it
    #[arg(long, global = true, default_value = "0", value_parser = duration)]
    pub(crate) warm_up: Duration,
    /// Run the workload this many times. --total and --duration apply to each round [default: 1,
    /// or 20 in a comparison, which adds up to 40 if it sees stalls]
    #[arg(long, global = true, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: Option<u32>,
    /// Compare with the --output=json of an earlier run, and exit with 3 if this one is worse
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,
    /// The difference that a comparison accepts in throughput and p50. It accepts twice as much in
    /// other latencies [default: 10%]
    #[arg(long, global = true, value_name = "PERCENT", value_parser = percentage)]
    pub(crate) tolerance: Option<f64>,
    /// Run the workload at each of these rates, such as 1000,2000,5000, and report latency against
    /// throughput. Each run lasts 5s unless --duration or --total is set. The sweep ends at the
    /// first rate that is missed by more than a tenth
    #[arg(long, global = true, value_name = "RATES", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) sweep: Vec<u64>,
    /// Find the highest rate at which the --fail-if limits hold. The search begins at --rate or 1000,
    /// and its defaults are --duration=5s, --clients=1000 and --conns=10
    #[arg(long, global = true)]
    pub(crate) capacity: bool,
}

impl RoundArgs {
    pub(crate) fn tolerance(&self) -> f64 {
        self.tolerance.unwrap_or(0.1)
    }
}

/// Returns a fraction. The sign is required, because 0.1 could mean 10% or 0.1%.
fn percentage(text: &str) -> Result<f64, &'static str> {
    let percent = text.strip_suffix('%').and_then(|number| number.trim().parse::<f64>().ok());
    let percent = percent.filter(|percent| percent.is_finite() && *percent > 0.0);
    percent.map(|percent| percent / 100.0).ok_or("write a percentage above zero, such as 5%")
}

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = OUTPUT)]
pub(crate) struct OutputArgs {
    /// Output format. `etcd` has the summaries of etcd's tool, with percentiles in seconds
    #[arg(long = "output", global = true, default_value = "text")]
    pub(crate) format: ReportFormat,
    /// Print full floating point precision
    #[arg(long, global = true)]
    pub(crate) precise: bool,
    /// Print the latencies and the throughput of every second, as comma-separated values
    #[arg(long, global = true)]
    pub(crate) sample: bool,
    /// Also write the result as an HTML page with plots over time and by percentile, and with the
    /// servers' CPU and memory. It opens without a network
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Compare this run with an earlier --report
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) report_compare: Option<PathBuf>,
    /// Also write the latencies of each second as an HdrHistogram log
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) histogram_log: Option<PathBuf>,
    /// Also write percentiles for Kubernetes' perfdash, into $ARTIFACTS or ./_artifacts
    #[arg(long, global = true)]
    pub(crate) report_perfdash: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReportFormat {
    Text,
    Json,
    Etcd,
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
