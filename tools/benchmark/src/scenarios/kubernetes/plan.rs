//! The plan that all threads share: the flags, the operation of each request, and how objects are
//! listed.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use clap::Args;
use urd_base::error::Rejected;
use urd_proto::etcdserverpb::RangeRequest;
use urd_proto::keys::prefix_end;
use urd_proto::mvccpb::KeyValue;
use urd_tools::flags::duration;
use urd_tools::grpc::channel::Channel;

use super::values::Values;
use crate::args::{Amount, CommonArgs};
use crate::generate::{scale_below, seeded_random};
use crate::scenarios::messages::get;
use crate::scenarios::range::{RangeError, RangeTotals, read_pages, read_stream};
use crate::scenarios::thread::ScenarioThread;
use crate::scenarios::watching::{Measure, WatchedWrites, WatchingArgs};

#[derive(Clone, Debug, Args)]
pub(crate) struct KubernetesArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Relative share of requests that create an object
    #[arg(long, default_value_t = 10)]
    create_weight: u32,
    /// Relative share of requests that update an object
    #[arg(long, default_value_t = 60)]
    update_weight: u32,
    /// Relative share of requests that delete an object
    #[arg(long, default_value_t = 10)]
    delete_weight: u32,
    /// Relative share of requests that read one object
    #[arg(long, default_value_t = 9)]
    get_weight: u32,
    /// Relative share of requests that list all objects
    #[arg(long, default_value_t = 1)]
    list_weight: u32,
    /// Relative share of requests that create an Event object, which has a lease; with 0 no lease
    /// is granted
    #[arg(long, default_value_t = 10)]
    event_weight: u32,
    /// Percentage of updates whose first attempt uses an outdated revision, to simulate a conflict
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(..=100))]
    pub(super) conflict_percent: u64,
    /// Number of objects to create before the measured load begins
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) objects: u64,
    /// Object size in bytes. By default 1 to 20 KB, mostly small
    #[arg(long)]
    val_size: Option<u32>,
    /// Prefix of the Event objects, if they are to be apart from the workload's other keys
    #[arg(long)]
    event_prefix: Option<String>,
    /// Number of simulated API server caches that list and watch the objects, each over its own
    /// connection
    #[arg(long, default_value_t = 3)]
    pub(super) watchers: u64,
    /// How often each of the --watchers requests a progress notification; 0 for never. etcd before
    /// 3.4.25 and 3.5.8 may send one before events that it covers, which the benchmark treats as an
    /// error
    #[arg(long, default_value = "100ms", value_parser = duration)]
    pub(super) progress_interval: Duration,
    /// Interval between compactions, each up to the revision that was current one interval earlier;
    /// 0 for none. They discard the history of all keys in the cluster
    #[arg(long, default_value = "0", value_parser = duration)]
    pub(crate) compaction_interval: Duration,
    /// Maximum number of objects in a page of a list
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(i64).range(1..))]
    page: i64,
    /// List only over RangeStream, which requires etcd 3.7 or later. By default lists are
    /// paginated, except that half of the --watchers use RangeStream if the server has it
    #[arg(long)]
    list_stream: bool,
    #[command(flatten)]
    pub(super) watching: WatchingArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Create,
    Update,
    Delete,
    Get,
    List,
    CreateEvent,
}

impl Operation {
    pub(super) fn kind(self) -> &'static str {
        match self {
            Operation::Create => "create",
            Operation::Update => "update",
            Operation::Delete => "delete",
            Operation::Get => "get",
            Operation::List => "list",
            Operation::CreateEvent => "record",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listing {
    Pages,
    Stream,
}

pub(crate) struct Kubernetes {
    pub(super) args: KubernetesArgs,
    pub(super) object_prefix: String,
    pub(super) event_prefix: String,
    /// Stands for the key on which API servers agree about compactions.
    pub(super) compaction_key: Bytes,
    pub(super) clients: usize,
    pub(super) seed: u64,
    pub(super) values: Values,
    /// The start time in Unix nanoseconds. It is part of the keys of Event objects, which therefore
    /// differ between runs.
    pub(super) run_id: u128,
    pub(super) writes: Arc<WatchedWrites>,
    /// The store's revision after the initial objects were created, before the load.
    pub(super) revision_before_load: AtomicI64,
    /// The last revision that changed an object.
    pub(super) last_write_revision: AtomicI64,
}

impl Kubernetes {
    pub(crate) fn new(
        args: &KubernetesArgs,
        prefix: &str,
        common: &CommonArgs,
    ) -> Result<Kubernetes, String> {
        let object_prefix = format!("{prefix}pods/");
        let event_prefix = args.event_prefix.clone().unwrap_or(format!("{prefix}events/"));
        if event_prefix.starts_with(&object_prefix) {
            return Err(format!("--event-prefix must lie outside of the watched {object_prefix}"));
        }
        let kubernetes = Kubernetes {
            args: args.clone(),
            object_prefix,
            event_prefix,
            compaction_key: format!("{prefix}compact_rev_key").into(),
            clients: common.clients as usize,
            seed: common.seed,
            values: Values::new(common.seed, args.val_size),
            run_id: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos(),
            writes: Arc::new(WatchedWrites::new(1, Measure::FromAcknowledgement)),
            revision_before_load: AtomicI64::new(0),
            last_write_revision: AtomicI64::new(0),
        };
        if kubernetes.weights().iter().all(|(weight, _)| *weight == 0) {
            Err("all weights of the mix are 0".into())
        } else {
            Ok(kubernetes)
        }
    }

    fn weights(&self) -> [(u32, Operation); 6] {
        let args = &self.args;
        [
            (args.create_weight, Operation::Create),
            (args.update_weight, Operation::Update),
            (args.delete_weight, Operation::Delete),
            (args.get_weight, Operation::Get),
            (args.list_weight, Operation::List),
            (args.event_weight, Operation::CreateEvent),
        ]
    }

    /// The operation of request `number`. It does not depend on timing or threads.
    pub(super) fn operation(&self, number: u64) -> Operation {
        let weights = self.weights();
        let total_weight = weights.iter().map(|(weight, _)| u64::from(*weight)).sum();
        let mut drawn = scale_below(seeded_random(self.seed, number), total_weight);
        for (weight, operation) in weights {
            match drawn.checked_sub(weight.into()) {
                Some(rest) => drawn = rest,
                None => return operation,
            }
        }
        unreachable!("invariant: what is drawn is below the sum of the weights")
    }

    pub(super) fn key(&self, number: u64) -> Bytes {
        format!("{}object-{number:09}", self.object_prefix).into()
    }

    pub(super) fn listing(&self) -> Listing {
        if self.args.list_stream { Listing::Stream } else { Listing::Pages }
    }

    pub(super) fn list_request(&self, listing: Listing) -> RangeRequest {
        let range_end = prefix_end(self.object_prefix.as_bytes());
        let limit = if listing == Listing::Stream { 0 } else { self.args.page };
        RangeRequest { range_end, limit, ..get(self.object_prefix.clone().into()) }
    }

    pub(super) fn is_compacted(error: &str) -> bool {
        error.ends_with(Rejected::Compacted.text())
    }

    /// Lists all objects over `channel`, and folds them into a `T` with `fold`. Returns it with the
    /// list's revision and counts. Begins again after a failover or a compaction, and uses pages if
    /// the server lacks RangeStream, unless `--list-stream` is set.
    pub(super) async fn list_with<T: Default>(
        &self,
        thread: &ScenarioThread,
        channel: &Channel,
        mut listing: Listing,
        fold: impl Fn(&mut T, KeyValue),
    ) -> Result<(T, RangeTotals), String> {
        let mut request = self.list_request(listing);
        loop {
            let mut folded = T::default();
            let mut on_pair = |pair| fold(&mut folded, pair);
            let outcome = match listing {
                Listing::Stream => read_stream(thread, channel, &request, &mut on_pair).await,
                Listing::Pages => read_pages(thread, channel, &request, &mut on_pair).await,
            };
            match outcome {
                Ok(totals) => return Ok((folded, totals)),
                Err(RangeError::Interrupted) => {}
                // The list's revision was compacted meanwhile. Retry with all objects in one
                // response, as Kubernetes' clients do.
                Err(RangeError::Failed(error)) if Self::is_compacted(&error) => {
                    listing = Listing::Pages;
                    // The request for a stream has no limit, so its first page has all objects.
                    request = self.list_request(Listing::Stream);
                }
                Err(RangeError::NoRangeStream(_)) if !self.args.list_stream => {
                    listing = Listing::Pages;
                    request = self.list_request(Listing::Pages);
                    continue;
                }
                Err(error) => return Err(error.to_string()),
            }
            thread.add_to_counter("lists-begun-anew", 1);
        }
    }
}
