//! `kubernetes`: a mix of the calls of Kubernetes' API servers, and their [caches](cache).
//!
//! - `create`: Txn: if the key does not exist, put; else get.
//! - `update`, `delete`: Txn: if the mod revision is the known one, put or delete; else get.
//! - `get`: Range of one key.
//! - `list`: Ranges of the prefix in pages at the first one's revision (or RangeStream). If that
//!   revision is compacted meanwhile, one Range.
//! - `record`: an Event object: Txn as `create`, with a shared lease of about an hour.
//! - `lease-grant`: the leases of Event objects.
//! - `event`: events of the caches' watches, with previous pairs and progress notifications.
//!
//! All objects are created before the clock starts. Each belongs to one thread, and only one client
//! works on it at a time. So conditions fail only as often as `--conflict-percent` says: the update
//! first has an outdated revision, is refused, and is retried with the revision from the failure
//! branch. That counts as a conflict, not as an error.
//!
//! In the end a list must equal the caches and all acknowledged writes.

mod cache;
mod compactor;
mod manifests;
mod objects;
mod plan;
mod values;

pub(crate) use self::plan::{Kubernetes, KubernetesArgs};

use self::plan::Operation;
use super::leases::{KIND_GRANT, SharedLease};
use super::messages::{
    delete_op, first_pair_of_range, get, mod_revision_equals, put, put_op, range_op,
};
use super::thread::{LoadClient, Method, ScenarioThread};
use super::watching::{KIND_EVENT, KIND_WATCH_CREATE, POLL_INTERVAL};
use super::{Scenario, ScenarioFuture};
use crate::generate::seeded_random;
use crate::schedule::ScheduledRequest;
use crate::start::try_join;
use bytes::Bytes;
use cache::Cache;
use objects::{Object, Objects};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use urd_tools::runtime::{self, Timer};

/// TTL of the leases of Event objects: an hour, plus the time during which new objects share a
/// lease.
const LEASE_TTL_SECONDS: i64 = 60 * 60 + LEASE_SHARED_FOR.as_secs() as i64;
const LEASE_SHARED_FOR: Duration = Duration::from_secs(60);
/// Maximum number of attempts at one conditional write. The second should succeed, as each object
/// has one writer at a time.
const ATTEMPTS_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Put,
    Delete,
}

/// The result of an [`optimistic_txn`].
enum TxnOutcome {
    Applied {
        revision: i64,
    },
    /// The key has another mod revision than expected: 0 if it does not exist.
    Conflict {
        mod_revision: i64,
    },
}

/// One thread's part of the Kubernetes scenario.
struct KubernetesThread {
    plan: Arc<Kubernetes>,
    thread: Rc<ScenarioThread>,
    objects: RefCell<Objects>,
    event_lease: SharedLease,
}

/// A transaction that runs `operation` if the mod revision of `key` is `revision`, and else reads
/// the key.
fn optimistic_txn(key: Bytes, revision: i64, operation: RequestOp) -> TxnRequest {
    TxnRequest {
        compare: vec![mod_revision_equals(key.clone(), revision)],
        success: vec![operation],
        failure: vec![range_op(get(key))],
    }
}

impl KubernetesThread {
    async fn transact(
        &self,
        client: &LoadClient,
        transaction: &TxnRequest,
    ) -> Result<(TxnOutcome, Instant), String> {
        let (response, at): (TxnResponse, _) =
            self.thread.call(&client.channel, Method::Txn, transaction).await?;
        if response.succeeded {
            return Ok((
                TxnOutcome::Applied {
                    revision: response.header.map_or(0, |header| header.revision),
                },
                at,
            ));
        }
        let read = response.responses.first().ok_or("the failure branch read nothing")?;
        let mod_revision = first_pair_of_range(read)?.map_or(0, |pair| pair.mod_revision);
        Ok((TxnOutcome::Conflict { mod_revision }, at))
    }

    /// Puts or deletes `object` if its key has `expected_revision` (0: does not exist), and sets
    /// the object's new revision. After a conflict, retries with the key's current revision.
    /// Returns the time of the response.
    async fn write_object(
        &self,
        client: &LoadClient,
        object: &mut Object,
        mut expected_revision: i64,
        change: Change,
    ) -> Result<Instant, String> {
        let key = self.plan.key(object.number);
        for _ in 0..ATTEMPTS_MAX {
            let operation = match change {
                Change::Put => put_op(put(
                    key.clone(),
                    self.plan.values.object_value(object.number, expected_revision),
                )),
                Change::Delete => delete_op(key.clone()),
            };
            let transaction = optimistic_txn(key.clone(), expected_revision, operation);
            let (outcome, at) = self.transact(client, &transaction).await?;
            let found_revision = match outcome {
                TxnOutcome::Applied { .. } => expected_revision,
                TxnOutcome::Conflict { mod_revision } => mod_revision,
            };
            if change == Change::Delete && found_revision == 0 && !self.thread.survives_failover() {
                return Err("an object to delete does not exist".into());
            }
            match outcome {
                TxnOutcome::Applied { revision: new_revision } => {
                    object.revision = new_revision;
                    self.plan.last_write_revision.fetch_max(new_revision, Ordering::SeqCst);
                    return Ok(at);
                }
                // With `--survive-failover`, a missing object counts as deleted by an attempt whose
                // response was lost.
                TxnOutcome::Conflict { mod_revision: 0 } if change == Change::Delete => {
                    return Ok(at);
                }
                TxnOutcome::Conflict { mod_revision } => {
                    self.thread.add_to_counter("conflicts", 1);
                    expected_revision = mod_revision;
                }
            }
        }
        Err(format!("no success in {ATTEMPTS_MAX} attempts"))
    }

    /// Writes this thread's initial objects. Objects that an earlier run has left are overwritten.
    async fn create_initial_objects(self: Rc<Self>, client: LoadClient) -> Result<(), String> {
        loop {
            let absent = self.objects.borrow_mut().take_initial_below(self.plan.args.objects);
            let Some(mut object) = absent else { return Ok(()) };
            self.write_object(&client, &mut object, 0, Change::Put).await?;
            self.plan.revision_before_load.fetch_max(object.revision, Ordering::SeqCst);
            self.objects.borrow_mut().return_existing(object);
        }
    }

    /// Runs the operation that the mix assigns to `request`. Returns its name in the report, and
    /// the time of its response.
    async fn run_operation(
        &self,
        client: &LoadClient,
        request: ScheduledRequest,
    ) -> (&'static str, Result<Instant, String>) {
        // Invert the seed, so that the choice of the object is independent of the choice of the
        // operation.
        let random = seeded_random(!self.plan.seed, request.number);
        let operation =
            self.objects.borrow().feasible_operation(self.plan.operation(request.number));
        let outcome = match operation {
            Operation::Create => self.create(client).await,
            Operation::Update => self.update(client, random).await,
            Operation::Delete => self.delete(client, random).await,
            Operation::Get => self.get(client, random).await,
            Operation::List => self.list(client).await,
            Operation::CreateEvent => self.create_event_object(client, request.number).await,
        };
        (operation.kind(), outcome)
    }

    /// Records when the last write of `object` was acknowledged, so that the caches can measure the
    /// delay of its event.
    fn record_write(&self, object: &Object, at: Instant) {
        let at_ns = self.thread.schedule.ns_since_start(at);
        self.plan.writes.record_acknowledged(0, object.revision, at_ns);
    }

    async fn create(&self, client: &LoadClient) -> Result<Instant, String> {
        let object = self.objects.borrow_mut().take_for_creation();
        self.put_object(client, object, 0).await
    }

    /// For `--conflict-percent` of the updates, the first attempt expects an outdated revision.
    async fn update(&self, client: &LoadClient, random: u64) -> Result<Instant, String> {
        let object = self.objects.borrow_mut().take_existing(random);
        let is_outdated = random % 100 < self.plan.args.conflict_percent;
        let expected_revision = object.revision - i64::from(is_outdated);
        self.put_object(client, object, expected_revision).await
    }

    /// Writes `object`, and returns it to the pool from which the caller took it.
    async fn put_object(
        &self,
        client: &LoadClient,
        mut object: Object,
        expected_revision: i64,
    ) -> Result<Instant, String> {
        let stored = self.write_object(client, &mut object, expected_revision, Change::Put).await;
        if let Ok(at) = stored {
            self.record_write(&object, at);
        }
        // Treat the object as existing even after an error: its creation may have been applied
        // nevertheless.
        self.objects.borrow_mut().return_existing(object);
        stored
    }

    /// After an error, the object counts as existing.
    async fn delete(&self, client: &LoadClient, random: u64) -> Result<Instant, String> {
        let mut object = self.objects.borrow_mut().take_existing(random);
        let revision = object.revision;
        let deleted = self.write_object(client, &mut object, revision, Change::Delete).await;
        match deleted {
            Ok(at) => {
                self.record_write(&object, at);
                self.objects.borrow_mut().return_deleted(object);
            }
            Err(_) => self.objects.borrow_mut().return_existing(object),
        }
        deleted
    }

    async fn get(&self, client: &LoadClient, random: u64) -> Result<Instant, String> {
        let number = self.objects.borrow().pick_existing_number(random);
        let request = RangeRequest { limit: 1, ..get(self.plan.key(number)) };
        let (found, at): (RangeResponse, _) =
            self.thread.call(&client.channel, Method::Range, &request).await?;
        self.thread.measurements.borrow_mut().count_read(!found.kvs.is_empty());
        Ok(at)
    }

    /// Only counts the objects.
    async fn list(&self, client: &LoadClient) -> Result<Instant, String> {
        let listing = self.plan.listing();
        let ((), totals) =
            self.plan.list_with(&self.thread, &client.channel, listing, |(), _| ()).await?;
        self.thread.add_to_counter("listed-objects", totals.keys);
        self.thread.add_to_counter("list-parts", totals.parts);
        Ok(totals.finished_at)
    }

    async fn create_event_object(
        &self,
        client: &LoadClient,
        number: u64,
    ) -> Result<Instant, String> {
        let lease = self
            .event_lease
            .for_next_key(&self.thread, &client.channel, LEASE_TTL_SECONDS, LEASE_SHARED_FOR)
            .await?;
        let name = format!("{}{:x}.{number:x}", self.plan.event_prefix, self.plan.run_id);
        let key = Bytes::from(name);
        let put = PutRequest { lease, ..put(key.clone(), self.plan.values.event_value(number)) };
        match self.transact(client, &optimistic_txn(key, 0, put_op(put))).await? {
            (TxnOutcome::Conflict { .. }, _) if !self.thread.survives_failover() => {
                Err("an Event object of this run exists already".into())
            }
            // With `--survive-failover`, an existing Event object counts as created by an attempt
            // whose response was lost.
            (_, at) => Ok(at),
        }
    }

    /// Lists all objects after the last write, and compares them with the watch caches and with
    /// this thread's writes.
    async fn check_final_state(&self, caches: &[Rc<Cache>]) -> Result<(), String> {
        while !self.plan.writes.all_writers_finished() {
            Timer::new(POLL_INTERVAL).await;
        }
        let channel = self.thread.channel(0);
        let listing = self.plan.listing();
        let (listed, totals) = self.plan.list_all(&self.thread, &channel, listing).await?;
        // The revision that the watch caches must reach: the final list's, or without progress
        // notifications the last write's.
        let final_revision = if self.plan.args.progress_interval.is_zero() {
            self.plan.last_write_revision.load(Ordering::SeqCst)
        } else {
            totals.revision
        };
        for cache in caches {
            cache.check(&listed, final_revision).await?;
        }
        // A failed write may or may not have been applied, so the writes cannot be checked.
        if !self.thread.measurements.borrow().error_counts.is_empty() {
            return Ok(());
        }
        self.objects
            .borrow()
            .check(|number| listed.get(&self.plan.key(number)).map_or(0, |entry| entry.modified))
    }

    /// Starts the background tasks that update the watch caches and compact periodically. Each ends
    /// at its first error.
    fn spawn_background_tasks(&self, caches: &[Rc<Cache>]) -> Vec<runtime::Task<()>> {
        let spawn_cache_updater = |cache: &Rc<Cache>| {
            let thread = self.thread.clone();
            let cache = cache.clone();
            runtime::spawn_local(async move {
                thread.record_error(KIND_EVENT, cache.keep_updated().await);
            })
        };
        let mut tasks: Vec<_> = caches.iter().map(spawn_cache_updater).collect();
        let interval = self.plan.args.compaction_interval;
        if self.thread.index == 0 && !interval.is_zero() {
            let thread = self.thread.clone();
            let key = self.plan.compaction_key.clone();
            tasks.push(runtime::spawn_local(async move {
                let error = compactor::compact_periodically(&thread, &key, interval).await;
                thread.record_error("compaction", error);
            }));
        }
        tasks
    }
}

impl Scenario for Kubernetes {
    fn kinds(&self) -> Vec<&'static str> {
        vec![
            "create",
            "update",
            "delete",
            "get",
            "list",
            "record",
            KIND_EVENT,
            KIND_WATCH_CREATE,
            KIND_GRANT,
        ]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            self.writes.register_writer();
            // There may be fewer clients than threads.
            let threads_with_clients = thread.thread_count.min(self.clients) as u64;
            let kubernetes_thread = Rc::new(KubernetesThread {
                plan: self.clone(),
                thread: thread.clone(),
                objects: RefCell::new(Objects::new(thread.index as u64, threads_with_clients)),
                event_lease: SharedLease::default(),
            });
            let spawn_fill = |client: &LoadClient| {
                runtime::spawn_local(
                    kubernetes_thread.clone().create_initial_objects(client.clone()),
                )
            };
            try_join(thread.clients().iter().map(spawn_fill)).await?;
            let mut caches = Vec::new();
            for nth in thread.own_indexes(self.args.watchers) {
                caches.push(Cache::open(&self, &thread, nth).await?);
            }
            // Reset the counters, so that the preparation's conflicts with objects of earlier runs
            // are not reported.
            thread.measurements.borrow_mut().counters.clear();
            thread.begin_load()?;
            let background_tasks = kubernetes_thread.spawn_background_tasks(&caches);
            let for_clients = kubernetes_thread.clone();
            thread
                .run_clients(async move |_: &ScenarioThread, client: &LoadClient, request| {
                    for_clients.run_operation(client, request).await
                })
                .await;
            self.writes.finish_writer();
            if let Err(error) = kubernetes_thread.check_final_state(&caches).await {
                thread.record_error(KIND_EVENT, error);
            }
            for task in background_tasks {
                task.cancel().await;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};
    use std::collections::BTreeMap;

    fn kubernetes(line: &str) -> Result<Kubernetes, String> {
        let cli = parsed(line);
        let WorkloadArgs::Kubernetes(args) = &cli.workload else { panic!("{line}") };
        Kubernetes::new(args, cli.own_prefix(), &cli.common)
    }

    #[test]
    fn mix_follows_the_weights() {
        let kubernetes = kubernetes("kubernetes").unwrap();
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        for number in 0..100_000 {
            *counts.entry(kubernetes.operation(number).kind()).or_default() += 1;
        }
        let expected = [
            ("create", 10),
            ("update", 60),
            ("delete", 10),
            ("get", 9),
            ("list", 1),
            ("record", 10),
        ];
        for (kind, percent) in expected {
            let difference = counts[kind].abs_diff(percent * 1000);
            assert!(difference < 500, "{kind}: {counts:?}");
        }
    }

    #[test]
    fn weight_0_selects_nothing() {
        let line = "kubernetes --create-weight=0 --update-weight=0 --delete-weight=0 \
                    --get-weight=0 --event-weight=0";
        let lists = kubernetes(line).unwrap();
        assert!((0..100).all(|number| lists.operation(number) == Operation::List));
        let error = kubernetes(&format!("{line} --list-weight=0")).err().unwrap();
        assert!(error.contains("weights"), "{error}");
    }

    #[test]
    fn transactions_equal_those_of_kubernetes() {
        let kubernetes = kubernetes("kubernetes").unwrap();
        let key = kubernetes.key(7);
        let value = kubernetes.values.object_value(7, 42);
        assert!(key.starts_with(b"/registry/benchmark/pods/"));
        let txn = optimistic_txn(key.clone(), 42, put_op(put(key.clone(), value)));
        assert_eq!((txn.compare.len(), txn.success.len(), txn.failure.len()), (1, 1, 1));
        assert_eq!(txn.compare[0], mod_revision_equals(key, 42));
        let list = kubernetes.list_request(kubernetes.listing());
        assert_eq!((list.limit, &*list.range_end), (500, &b"/registry/benchmark/pods0"[..]));
    }

    #[test]
    fn prefixes_must_not_overlap() {
        assert!(kubernetes("kubernetes --event-prefix=/registry/benchmark/pods/a").is_err());
    }
}
