//! The command line. It has the flags and defaults of etcd's benchmark tool, and further ones.
//!
//! A flag that the workload does not support is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::args::{CommonArgs, LoadLimits, PutArgs, RangeArgs};
use crate::scenarios::{
    Scenario, connect, discovery, documents, fairness, gateway, kubernetes, lease_keepalive, lock,
    queue, range, stm, txn_mixed, txn_put, unary, watch, watch_get, watch_latency, watch_many,
    watch_resume,
};
use clap::{Parser, Subcommand};
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::tls::HTTP_2;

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
    /// The rate of the current run of a sweep.
    #[arg(skip)]
    pub(crate) swept_rate: Option<u64>,
    /// See [`crate::settings`].
    #[arg(skip)]
    pub(crate) settings: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum WorkloadArgs {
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
    TxnPut(txn_put::TxnPutArgs),
    /// Benchmark a mix of transactions with one range or one put each
    TxnMixed(txn_mixed::TxnMixedArgs),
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
    /// first page. Watchers with previous values and progress notifications watch --prefix. They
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
    Documents(documents::DocumentsArgs),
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

    pub(crate) fn limits(&self) -> LoadLimits {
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
    pub(crate) fn rate(&self) -> u64 {
        self.swept_rate.unwrap_or(self.workload.limits().rate)
    }

    /// The number of requests, or `None` if only the duration is limited.
    pub(crate) fn total_requests(&self) -> Option<u64> {
        let limits = self.workload.limits();
        if self.common.duration.is_zero() {
            limits.total.or(limits.total_default)
        } else {
            limits.total
        }
    }

    /// Returns the endpoints, or an error for an unsupported combination of flags.
    pub(crate) fn checked_endpoints(&self) -> Result<Vec<Endpoint>, String> {
        let common = &self.common;
        let supports_failover =
            self.workload.is_unary() || matches!(self.workload, WorkloadArgs::Kubernetes(_));
        if common.survive_failover && !supports_failover {
            let reason = "only for put, for range in one request, and for kubernetes";
            return Err(format!("--survive-failover: {reason}"));
        }
        self.endpoints_of("--endpoints", &common.endpoints)
    }

    /// Parses the values of `flag`.
    pub(crate) fn endpoints_of(
        &self,
        flag: &str,
        texts: &[String],
    ) -> Result<Vec<Endpoint>, String> {
        let tls = self.common.tls(HTTP_2)?;
        let endpoint =
            |text: &String| Endpoint::new(text, &tls).map_err(|error| format!("{flag}: {error}"));
        texts.iter().map(endpoint).collect()
    }
}

/// Creates the scenario of the command line. Fails for an invalid combination of flags.
pub(crate) fn new_scenario(cli: &Cli) -> Result<Arc<dyn Scenario>, String> {
    let seed = cli.common.seed;
    Ok(match &cli.workload {
        WorkloadArgs::Put(args) => Arc::new(unary::Unary::put(args, seed)?),
        WorkloadArgs::Range(args) if cli.workload.is_unary() => {
            Arc::new(unary::Unary::range(args, seed)?)
        }
        WorkloadArgs::Range(args) => Arc::new(range::Range::new(args)),
        WorkloadArgs::Watch(args) => Arc::new(watch::Watch::new(args, seed)?),
        WorkloadArgs::WatchLatency(args) => Arc::new(watch_latency::WatchLatency::new(args, seed)?),
        WorkloadArgs::WatchGet(args) => Arc::new(watch_get::WatchGet::new(args)),
        WorkloadArgs::LeaseKeepalive(args) => {
            Arc::new(lease_keepalive::LeaseKeepalive::new(args, &cli.common)?)
        }
        WorkloadArgs::TxnPut(args) => Arc::new(txn_put::TxnPut::new(args, seed)?),
        WorkloadArgs::TxnMixed(args) => Arc::new(txn_mixed::TxnMixed::new(args, seed)?),
        WorkloadArgs::Stm(args) => Arc::new(stm::Stm::new(args, seed)?),
        WorkloadArgs::Connect(args) => Arc::new(args.clone()),
        WorkloadArgs::Fairness(args) => Arc::new(fairness::Fairness::new(args, seed)),
        WorkloadArgs::Gateway(args) => Arc::new(gateway::Gateway::new(args, &cli.common)),
        WorkloadArgs::Kubernetes(args) => Arc::new(kubernetes::Kubernetes::new(args, &cli.common)?),
        WorkloadArgs::WatchResume(args) => Arc::new(watch_resume::WatchResume::new(args, seed)),
        WorkloadArgs::WatchMany(args) => Arc::new(watch_many::WatchMany::new(args, &cli.common)?),
        WorkloadArgs::Queue(args) => Arc::new(queue::Queue::new(args)),
        WorkloadArgs::Lock(args) => Arc::new(lock::Lock::new(args)),
        WorkloadArgs::Discovery(args) => Arc::new(discovery::Discovery::new(args)),
        WorkloadArgs::Documents(args) => Arc::new(documents::Documents::new(args, seed)?),
    })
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
        assert_eq!(
            (cli.common.conns, cli.common.clients, cli.total_requests()),
            (100, 1000, Some(5))
        );
        let endpoints = cli.checked_endpoints().unwrap();
        assert_eq!(endpoints[1].authority, "b:2");
    }

    #[test]
    fn defaults_equal_those_of_etcds_tool() {
        let cli = parse("benchmark put");
        assert_eq!((cli.common.conns, cli.common.clients, cli.rate()), (1, 1, 0));
        assert_eq!((cli.total_requests(), cli.common.endpoints.len()), (Some(10_000), 1));
        let WorkloadArgs::Put(put) = cli.workload else { panic!("not put") };
        assert_eq!((put.pairs.key_size, put.pairs.val_size, put.pairs.key_space_size), (8, 8, 1));
        assert_eq!((put.compact_index_delta, put.sequential_keys), (1000, false));
        assert_eq!(parse("benchmark put --duration=3s").total_requests(), None);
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
