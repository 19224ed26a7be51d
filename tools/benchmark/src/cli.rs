//! The command line. It has the flags and defaults of etcd's benchmark tool, and further ones.
//!
//! A flag that the workload does not support is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::{Parser, Subcommand};

use crate::args::{CommonArgs, LoadLimits};
use crate::output::complain;
use crate::scenarios::load::flags::LoadArgs;
use crate::scenarios::load::presets::{
    DocumentsArgs, PutArgs, RangeArgs, TxnMixedArgs, TxnPutArgs,
};
use crate::scenarios::load::{Description, Load};
use crate::scenarios::{
    Scenario, connect, discovery, fairness, gateway, kubernetes, lease_keepalive, lock, queue,
    range, stm, watch, watch_get, watch_latency, watch_many, watch_resume,
};
use crate::schedule::Pace;

/// Measures an etcd-compatible server.
///
/// Without --rate, a latency is the time from sending a request to its response, and there are as
/// many requests in flight as clients. With --rate, it is the time since the request was scheduled,
/// so a server stall counts against every request scheduled during it.
#[derive(Debug, Parser)]
#[command(name = "benchmark", version, args_override_self = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(subcommand)]
    pub(crate) workload: WorkloadArgs,
    /// See [`crate::settings`].
    #[arg(skip)]
    pub(crate) settings: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum WorkloadArgs {
    /// Benchmark your own mix of operations, keys and values, or a workload of YCSB
    ///
    /// A cas reads a key and replaces it unless it has changed, which counts as a conflict. An insert
    /// adds a key after all others. Without deletes, every linearizable read must find its keys.
    Load(LoadArgs),
    /// Benchmark put
    Put(PutArgs),
    /// Benchmark range: single requests, all pages of a range, or a stream
    Range(RangeArgs),
    /// Benchmark watch: creates watchers, then puts the watched keys
    ///
    /// The report covers the watch creations, one after the other on each stream; the puts; the
    /// events, with the delay from the put's response to the event's arrival (0 if the event came
    /// first); and the events' delay from the time the put was due (event-from-put). Every watcher
    /// must get every event once, in order.
    Watch(watch::WatchArgs),
    /// Benchmark watch latency: one put at a time, until all watchers have its event
    ///
    /// The report shows the latencies of watch creations, puts and events, and from each put to its
    /// last event (all-events).
    WatchLatency(watch_latency::WatchLatencyArgs),
    /// Benchmark serializable gets while watchers catch up from an old revision
    WatchGet(watch_get::WatchGetArgs),
    /// Benchmark lease keepalives, over one stream per client
    LeaseKeepalive(lease_keepalive::LeaseKeepaliveArgs),
    /// Benchmark transactions of puts
    TxnPut(TxnPutArgs),
    /// Benchmark a mix of transactions with one range or one put each
    TxnMixed(TxnMixedArgs),
    /// Benchmark software transactional memory: reads, then a transaction that checks them
    ///
    /// An attempt whose check fails is retried. The latency includes all attempts.
    Stm(stm::StmArgs),
    /// Benchmark new connections: each request makes and closes one, with TLS if the endpoint uses
    /// it
    Connect(connect::ConnectArgs),
    /// Benchmark puts while other clients list all keys
    ///
    /// Puts at a fixed rate run alone at first, and then alongside clients that list 100 MB in a
    /// loop. The report shows the puts of both halves. Their latency is measured from their
    /// scheduled time.
    Fairness(fairness::FairnessArgs),
    /// Benchmark puts or ranges as JSON over HTTP/1.1
    Gateway(gateway::GatewayArgs),
    /// Benchmark a mix of the calls of Kubernetes' API servers
    ///
    /// Objects are created, updated and deleted by transactions that compare one mod revision, and
    /// read the object if that revision differs. A list reads all its pages at the revision of its
    /// first page. Watchers with previous values and progress notifications watch the objects. They
    /// must get every event once, in order. Event objects share one-hour leases.
    Kubernetes(kubernetes::KubernetesArgs),
    /// Benchmark watchers that resume from an old revision, as after a restart
    ///
    /// Each request opens a stream, creates its watchers one after the other, and ends when each
    /// has received the two events of its key.
    WatchResume(watch_resume::WatchResumeArgs),
    /// Benchmark one client that watches many keys on one stream
    ///
    /// Each request updates some of the keys in a transaction, and ends when their events have
    /// arrived.
    WatchMany(watch_many::WatchManyArgs),
    /// Benchmark a work queue
    ///
    /// Each request adds an item, and then claims the first one. Every item must be claimed once.
    Queue(queue::QueueArgs),
    /// Benchmark a lock that all clients compete for
    ///
    /// Each request acquires the lock, reads its key, and releases it. It must never have two
    /// holders.
    Lock(lock::LockArgs),
    /// Benchmark service discovery, with watchers of a prefix and a mass expiry
    ///
    /// Each request grants a lease, renews it, and registers an instance with it. Every watcher
    /// must see each instance appear, and disappear no sooner than its lease ends.
    Discovery(discovery::DiscoveryArgs),
    /// Benchmark puts, gets and lists of JSON documents
    ///
    /// Every document that is read must be intact, and no older than its last acknowledged put.
    Documents(DocumentsArgs),
}

impl WorkloadArgs {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            WorkloadArgs::Load(_) => "load",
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
            WorkloadArgs::WatchResume(_) => "watch-resume",
            WorkloadArgs::WatchMany(_) => "watch-many",
            WorkloadArgs::Queue(_) => "queue",
            WorkloadArgs::Lock(_) => "lock",
            WorkloadArgs::Discovery(_) => "discovery",
            WorkloadArgs::Documents(_) => "documents",
        }
    }

    /// Whether all requests of the workload are independent unary calls of one kind: puts, or
    /// ranges without pages or streaming.
    pub(crate) fn is_unary(&self) -> bool {
        match self {
            WorkloadArgs::Put(_) => true,
            WorkloadArgs::Range(range) => !range.paginate && !range.stream,
            _ => false,
        }
    }

    pub(crate) fn writes_keys(&self) -> bool {
        match self {
            WorkloadArgs::Range(_) | WorkloadArgs::LeaseKeepalive(_) | WorkloadArgs::Connect(_) => {
                false
            }
            WorkloadArgs::Gateway(gateway) => gateway.writes_keys(),
            _ => true,
        }
    }

    /// The flag that makes the workload compact, if it is set.
    pub(crate) fn compaction_flag(&self) -> Option<&'static str> {
        let (flag, interval) = match self {
            WorkloadArgs::Load(load) => ("--compact-interval", load.compaction.compact_interval),
            WorkloadArgs::Put(put) => ("--compact-interval", put.compaction.compact_interval),
            WorkloadArgs::Kubernetes(it) => ("--compaction-interval", it.compaction_interval),
            _ => return None,
        };
        (!interval.is_zero()).then_some(flag)
    }

    pub(crate) fn limits(&self) -> LoadLimits {
        match self {
            WorkloadArgs::Load(load) => load.amount.limits(),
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
            WorkloadArgs::WatchResume(watch) => watch.limits(),
            WorkloadArgs::WatchMany(watch) => watch.limits(),
            WorkloadArgs::Queue(queue) => queue.amount.limits(),
            WorkloadArgs::Lock(lock) => lock.amount.limits(),
            WorkloadArgs::Discovery(discovery) => discovery.amount.limits(),
            WorkloadArgs::Documents(documents) => documents.amount.limits(),
        }
    }
}

impl Cli {
    pub(crate) fn pace(&self) -> Pace {
        let LoadLimits { rate, total, total_default } = self.workload.limits();
        let duration = self.common.duration;
        match self.common.stages.clone() {
            Some(it) => Pace {
                rate: it.average_rate(),
                duration: it.duration(),
                stages: Some(it),
                ..Pace::default()
            },
            None if duration.is_zero() => {
                Pace { rate, total: total.or(total_default), ..Pace::default() }
            }
            None => Pace { rate, total, duration, ..Pace::default() },
        }
    }

    /// The prefix of all keys that the workload writes or deletes. It has a name of the tool's even
    /// within `--prefix`, under which users may have keys too.
    pub(crate) fn own_prefix(&self) -> &'static str {
        let within = self.common.prefix();
        let name = match &self.workload {
            WorkloadArgs::Kubernetes(_) if within.is_none() => return "/registry/benchmark/",
            // These read and write each other's keys.
            WorkloadArgs::Put(_)
            | WorkloadArgs::Range(_)
            | WorkloadArgs::TxnPut(_)
            | WorkloadArgs::TxnMixed(_) => "keys",
            other => other.name(),
        };
        // Scenarios pass it to many tasks, and a process makes at most a few thousand.
        format!("{}benchmark-{name}/", within.unwrap_or_default()).leak()
    }

    /// Refuses unsupported combinations of flags.
    pub(crate) fn check(&self) -> Result<(), String> {
        let (common, workload) = (&self.common, &self.workload);
        let supports_failover = match workload {
            WorkloadArgs::Load(load) => load.watchers == 0,
            _ => workload.is_unary() || matches!(workload, WorkloadArgs::Kubernetes(_)),
        };
        if common.survive_failover && !supports_failover {
            let reason =
                "only for put, range in one request, load without watchers, and kubernetes";
            return Err(format!("--survive-failover: {reason}"));
        }
        let LoadLimits { rate, total, .. } = workload.limits();
        if common.stages.is_some() && (rate > 0 || total.is_some() || !common.duration.is_zero()) {
            return Err(
                "--stages replaces --duration and the workload's total and rate, which must be 0"
                    .into(),
            );
        }
        if common.has_prefix_switch()
            && !matches!(workload, WorkloadArgs::Range(_) | WorkloadArgs::Watch(_))
        {
            return Err(format!("--prefix needs a value with {}", workload.name()));
        }
        if matches!(workload, WorkloadArgs::TxnMixed(it) if it.has_bounds()) {
            complain(
                "like etcd's tool, txn-mixed ignores its range: use --prefix to limit the reads",
            );
        }
        let kinds = new_scenario(self)?.kinds();
        common.rounds.fail_if.iter().try_for_each(|threshold| threshold.check_kind(&kinds))
    }
}

/// Creates the scenario of the command line. Fails for an invalid combination of flags.
pub(crate) fn new_scenario(cli: &Cli) -> Result<Arc<dyn Scenario>, String> {
    let (common, prefix, seed) = (&cli.common, cli.own_prefix(), cli.common.seed);
    let load = |description: Description| Arc::new(Load::new(description));
    Ok(match &cli.workload {
        WorkloadArgs::Load(args) => load(args.describe(prefix, seed)?),
        WorkloadArgs::Put(args) => load(args.describe(prefix, seed)?),
        WorkloadArgs::Range(args) if cli.workload.is_unary() => {
            load(args.describe(prefix, common)?)
        }
        WorkloadArgs::TxnPut(args) => load(args.describe(prefix, seed)?),
        WorkloadArgs::TxnMixed(args) => load(args.describe(prefix, common)?),
        WorkloadArgs::Documents(args) => load(args.describe(prefix, seed)?),
        WorkloadArgs::Range(args) => {
            Arc::new(range::Range { request: args.request(common)?, stream: args.stream })
        }
        WorkloadArgs::Watch(args) => Arc::new(watch::Watch::new(args, prefix, common)?),
        WorkloadArgs::WatchLatency(args) => {
            Arc::new(watch_latency::WatchLatency::new(args, prefix, seed)?)
        }
        WorkloadArgs::WatchGet(args) => Arc::new(watch_get::WatchGet::new(args, prefix, common)),
        WorkloadArgs::LeaseKeepalive(args) => {
            Arc::new(lease_keepalive::LeaseKeepalive::new(args, common)?)
        }
        WorkloadArgs::Stm(args) => Arc::new(stm::Stm::new(args, prefix, seed)?),
        WorkloadArgs::Connect(args) => Arc::new(args.clone()),
        WorkloadArgs::Fairness(args) => Arc::new(fairness::Fairness::new(args, prefix, seed)),
        WorkloadArgs::Gateway(args) => Arc::new(gateway::Gateway::new(args, prefix)),
        WorkloadArgs::Kubernetes(args) => {
            Arc::new(kubernetes::Kubernetes::new(args, prefix, common)?)
        }
        WorkloadArgs::WatchResume(args) => {
            Arc::new(watch_resume::WatchResume::new(args, prefix, seed))
        }
        WorkloadArgs::WatchMany(args) => {
            Arc::new(watch_many::WatchMany::new(args, prefix, common)?)
        }
        WorkloadArgs::Queue(args) => Arc::new(queue::Queue::new(args, prefix)),
        WorkloadArgs::Lock(args) => Arc::new(lock::Lock::new(args, prefix)),
        WorkloadArgs::Discovery(args) => Arc::new(discovery::Discovery::new(args, prefix)),
    })
}

/// Parses the valid command line `benchmark LINE`.
#[cfg(test)]
pub(crate) fn parsed(line: &str) -> Cli {
    Cli::try_parse_from(format!("benchmark {line}").split_whitespace()).unwrap()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn each_workloads_help_begins_with_its_own_flags() {
        let mut command = Cli::command();
        command.clone().debug_assert();
        command.build();
        for workload in command.get_subcommands_mut().filter(|it| it.get_name() != "help") {
            let help = workload.render_help().to_string();
            let (own, _) = help.split_once("Any workload:").unwrap();
            for flag in workload.get_arguments() {
                let Some(name) = flag.get_long() else { continue };
                let is_first = own.lines().any(|line| {
                    let rest = line
                        .trim_start()
                        .trim_start_matches("-h, ")
                        .strip_prefix(&format!("--{name}"));
                    line.find("--") < Some(8)
                        && rest.is_some_and(|it| it.is_empty() || it.starts_with(' '))
                });
                assert_eq!(is_first, !flag.is_global_set(), "{name}: {help}");
            }
        }
    }

    #[test]
    fn defaults_equal_those_of_etcds_tool_but_suffice_for_a_capacity() {
        let cli = parsed("put");
        assert_eq!((cli.common.conns, cli.common.clients, cli.pace().rate), (1, 1, 0));
        assert_eq!(
            (cli.pace().total, parsed("put --duration=3s").pace().total),
            (Some(10_000), None)
        );
        assert_eq!(parsed("put --capacity").common.clients, 1000);
    }

    #[test]
    fn every_workload_has_a_prefix_of_its_own() {
        for (line, prefix) in [
            ("put", "benchmark-keys/"),
            ("txn-put --clean-up", "benchmark-keys/"),
            ("range --key-space-size=9", "benchmark-keys/"),
            ("queue --prefix=/app/", "/app/benchmark-queue/"),
            ("watch --prefix", "benchmark-watch/"),
            ("kubernetes", "/registry/benchmark/"),
            ("kubernetes --prefix /registry/", "/registry/benchmark-kubernetes/"),
        ] {
            assert_eq!(parsed(line).own_prefix(), prefix, "{line}");
        }
    }

    #[test]
    fn unsupported_flags_are_refused_by_name() {
        for (line, complaint) in [
            ("--survive-failover stm", "--survive-failover"),
            ("range a z --stream --survive-failover", "only"),
            ("put --stages=1s:5 --total=3", "--stages"),
            ("put --prefix", "--prefix"),
            ("load --fail-if=list.p99>1s", "only get, put"),
            ("put --key-size=1 --key-space-size=65", "--key-size=1"),
        ] {
            let error = parsed(line).check().unwrap_err();
            assert!(error.contains(complaint), "{line}: {error}");
        }
    }
}
