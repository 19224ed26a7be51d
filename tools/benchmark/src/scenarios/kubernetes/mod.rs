//! `kubernetes`: a mix of the calls of Kubernetes' API servers, and their [caches](cache).
//!
//! | kind | calls |
//! |---|---|
//! | `create` | Txn: if the key does not exist, put; else get |
//! | `update`, `delete` | Txn: if the mod revision is the known one, put or delete; else get |
//! | `get` | Range of one key |
//! | `list` | Ranges of the prefix in pages at the first one's revision (or RangeStream). If that revision is compacted meanwhile, one Range |
//! | `record` | an Event object: Txn as `create`, with a shared lease of about an hour |
//! | `lease-grant` | the leases of Event objects |
//! | `event` | events of the caches' watches, with previous pairs and progress notifications |
//!
//! All objects are created before the clock starts. Each belongs to one thread, and only one client works on it at a
//! time. So conditions fail only as often as `--conflict-percent` says: the update first has an outdated revision, is
//! refused, and is retried with the revision from the failure branch. That counts as a conflict, not as an error.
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
use super::lease_keepalive::grant;
use super::messages::{delete_op, get, pair_read, put, put_op, range_op, unchanged_since};
use super::site::{LoadClient, Method, ScenarioThread};
use super::watching::{EVENT, LOOK};
use super::{Scenario, ScenarioFuture};
use crate::arrivals::Arrival;
use crate::generate::mixed;
use crate::start::try_join;
use bytes::Bytes;
use cache::Cache;
use objects::{Object, Objects};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use urd_tools::runtime::{self, Timer};

/// TTL of the leases of Event objects: an hour, plus the time during which new objects share a lease.
const LEASE_TTL_SECONDS: i64 = 60 * 60 + LEASE_SHARED_FOR.as_secs() as i64;
const LEASE_SHARED_FOR: Duration = Duration::from_secs(60);
/// Maximum number of Event objects that share a lease.
const LEASE_OBJECTS_MAX: u64 = 1000;
/// Maximum number of attempts at one conditional write. The second should succeed, as each object has one writer at a time.
const ATTEMPTS_MAX: usize = 10;

/// A write to an object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Put,
    Delete,
}

/// One thread's part of the Kubernetes scenario.
struct Part {
    plan: Arc<Kubernetes>,
    site: Rc<ScenarioThread>,
    objects: RefCell<Objects>,
    lease: Cell<Option<Lease>>,
}

/// The lease for new Event objects.
#[derive(Clone, Copy)]
struct Lease {
    id: i64,
    granted: Instant,
    objects: u64,
}

impl Lease {
    fn is_good(&self) -> bool {
        self.objects < LEASE_OBJECTS_MAX && self.granted.elapsed() < LEASE_SHARED_FOR
    }
}

/// A transaction that runs `operation` if the mod revision of `key` is `revision`, and else reads the key.
fn optimistic(key: Bytes, revision: i64, operation: RequestOp) -> TxnRequest {
    TxnRequest {
        compare: vec![unchanged_since(key.clone(), revision)],
        success: vec![operation],
        failure: vec![range_op(get(key))],
    }
}

impl Part {
    /// Runs `transaction`. Returns `Ok(its revision)`, or `Err(the key's mod revision)` if the compare failed, together with the
    /// time of the response.
    async fn transact(
        &self,
        client: &LoadClient,
        transaction: &TxnRequest,
    ) -> Result<(Result<i64, i64>, Instant), String> {
        let (response, at): (TxnResponse, _) =
            self.site.call(&client.channel, Method::Txn, transaction).await?;
        if response.succeeded {
            return Ok((Ok(response.header.map_or(0, |header| header.revision)), at));
        }
        let read = response.responses.first().ok_or("the failure branch read nothing")?;
        Ok((Err(pair_read(read)?.map_or(0, |pair| pair.mod_revision)), at))
    }

    /// Changes `object`. If its revision is outdated, retries with the current one. Returns the time of the response.
    async fn change(
        &self,
        client: &LoadClient,
        object: &mut Object,
        mut revision: i64,
        change: Change,
    ) -> Result<Instant, String> {
        let key = self.plan.key(object.number);
        for _ in 0..ATTEMPTS_MAX {
            let operation = match change {
                Change::Put => {
                    put_op(put(key.clone(), self.plan.values.object(object.number, revision)))
                }
                Change::Delete => delete_op(key.clone()),
            };
            let transaction = optimistic(key.clone(), revision, operation);
            match self.transact(client, &transaction).await? {
                (Ok(made), at) => {
                    object.revision = made;
                    self.plan.newest.fetch_max(made, Ordering::SeqCst);
                    return Ok(at);
                }
                // No other client deletes this object. So if it is gone, an earlier attempt succeeded and its response was lost.
                (Err(0), at) if change == Change::Delete => return Ok(at),
                (Err(found), _) => {
                    self.site.count("conflicts", 1);
                    revision = found;
                }
            }
        }
        Err(format!("no success in {ATTEMPTS_MAX} attempts"))
    }

    /// Writes this thread's initial objects. Objects that an earlier run has left are overwritten.
    async fn fill(self: Rc<Self>, client: LoadClient) -> Result<(), String> {
        loop {
            let absent = self.objects.borrow_mut().take_absent_below(self.plan.args.objects);
            let Some(mut object) = absent else { return Ok(()) };
            self.change(&client, &mut object, 0, Change::Put).await?;
            self.plan.revision.fetch_max(object.revision, Ordering::SeqCst);
            self.objects.borrow_mut().give_present(object);
        }
    }

    async fn operate(
        &self,
        client: &LoadClient,
        request: Arrival,
    ) -> (&'static str, Result<Instant, String>) {
        let random = mixed(!self.plan.seed, request.number);
        let operation = self.objects.borrow().possible(self.plan.operation(request.number));
        let at = match operation {
            Operation::Create => self.create(client).await,
            Operation::Update => self.update(client, random).await,
            Operation::Delete => self.delete(client, random).await,
            Operation::Get => self.get(client, random).await,
            Operation::List => self.list(client).await,
            Operation::Record => self.record(client, request.number).await,
        };
        (operation.kind(), at)
    }

    fn written(&self, object: &Object, at: Instant) {
        let at_ns = self.site.arrivals.ns_of(at);
        self.plan.writes.acknowledged(0, object.revision, at_ns);
    }

    async fn create(&self, client: &LoadClient) -> Result<Instant, String> {
        let object = self.objects.borrow_mut().take_absent();
        self.store(client, object, 0).await
    }

    async fn update(&self, client: &LoadClient, random: u64) -> Result<Instant, String> {
        let object = self.objects.borrow_mut().take_present(random);
        let outdated = random % 100 < self.plan.args.conflict_percent;
        let revision = object.revision - i64::from(outdated);
        self.store(client, object, revision).await
    }

    /// Puts a new value of `object`, which is expected at `revision`, and returns the object to the existing ones.
    async fn store(
        &self,
        client: &LoadClient,
        mut object: Object,
        revision: i64,
    ) -> Result<Instant, String> {
        let stored = self.change(client, &mut object, revision, Change::Put).await;
        if let Ok(at) = stored {
            self.written(&object, at);
        }
        // Treat the object as existing even after an error: its creation may have been applied nevertheless.
        self.objects.borrow_mut().give_present(object);
        stored
    }

    async fn delete(&self, client: &LoadClient, random: u64) -> Result<Instant, String> {
        let mut object = self.objects.borrow_mut().take_present(random);
        let revision = object.revision;
        let deleted = self.change(client, &mut object, revision, Change::Delete).await;
        match deleted {
            Ok(at) => {
                self.written(&object, at);
                self.objects.borrow_mut().give_absent(object);
            }
            Err(_) => self.objects.borrow_mut().give_present(object),
        }
        deleted
    }

    async fn get(&self, client: &LoadClient, random: u64) -> Result<Instant, String> {
        let number = self.objects.borrow().present(random);
        let request = RangeRequest { limit: 1, ..get(self.plan.key(number)) };
        let (_, at): (RangeResponse, _) =
            self.site.call(&client.channel, Method::Range, &request).await?;
        Ok(at)
    }

    async fn list(&self, client: &LoadClient) -> Result<Instant, String> {
        let listing = self.plan.listing();
        let ((), read) =
            self.plan.list_with(&self.site, &client.channel, listing, |(), _| ()).await?;
        self.site.count("listed-objects", read.keys);
        self.site.count("list-parts", read.parts);
        Ok(read.at)
    }

    /// Creates a Kubernetes Event object. Returns the time of the response.
    async fn record(&self, client: &LoadClient, number: u64) -> Result<Instant, String> {
        let lease = self.lease(client).await?;
        let name = format!("{}{:x}.{number:x}", self.plan.args.event_prefix, self.plan.run);
        let key = Bytes::from(name);
        let put = PutRequest { lease, ..put(key.clone(), self.plan.values.record(number)) };
        match self.transact(client, &optimistic(key, 0, put_op(put))).await? {
            (Err(_), _) if !self.site.survives() => {
                Err("an Event object of this run exists already".into())
            }
            // With `--survive-failover`, an existing Event object counts as created by an attempt whose response was lost.
            (_, at) => Ok(at),
        }
    }

    /// The lease id for a new Kubernetes Event object. Grants a new lease once the shared one is full or a minute old.
    async fn lease(&self, client: &LoadClient) -> Result<i64, String> {
        let lease = match self.lease.get().filter(Lease::is_good) {
            Some(lease) => lease,
            None => {
                let begin = Instant::now();
                let id = grant(&self.site, client, LEASE_TTL_SECONDS).await?;
                self.site.ended("lease-grant", begin, Instant::now());
                Lease { id, granted: begin, objects: 0 }
            }
        };
        self.lease.set(Some(Lease { objects: lease.objects + 1, ..lease }));
        Ok(lease.id)
    }

    /// Lists all objects after the last write, and compares them with the watch caches and with this thread's writes.
    async fn check(&self, caches: &[Rc<Cache>]) -> Result<(), String> {
        while !self.plan.writes.all_written() {
            Timer::new(LOOK).await;
        }
        let channel = self.site.channel(0);
        let listing = self.plan.listing();
        let (listed, read) = self.plan.list_all(&self.site, &channel, listing).await?;
        // The revision that the watch caches must reach: the final list's, or without progress notifications the last write's.
        let newest = match self.plan.args.progress_interval.is_zero() {
            true => self.plan.newest.load(Ordering::SeqCst),
            false => read.revision,
        };
        for cache in caches {
            cache.check(&listed, newest).await?;
        }
        // Skip the check of the writes if any request failed: it is unknown whether a failed write was applied.
        if !self.site.record.borrow().error_counts.is_empty() {
            return Ok(());
        }
        self.objects
            .borrow()
            .check(|number| listed.get(&self.plan.key(number)).map_or(0, |entry| entry.modified))
    }

    /// Starts the background tasks that update the watch caches and compact periodically. Each ends at its first error.
    fn accompany(&self, caches: &[Rc<Cache>]) -> Vec<runtime::Task<()>> {
        let follow = |cache: &Rc<Cache>| {
            let site = self.site.clone();
            let cache = cache.clone();
            runtime::spawn_local(async move {
                site.failed(EVENT, cache.keep_updated().await);
            })
        };
        let mut tasks: Vec<_> = caches.iter().map(follow).collect();
        let interval = self.plan.args.compaction_interval;
        if self.site.thread == 0 && !interval.is_zero() {
            let site = self.site.clone();
            let client = self.site.clients()[0].clone();
            tasks.push(runtime::spawn_local(async move {
                let error = compactor::run(&site, &client, interval).await;
                site.failed("compaction", error);
            }));
        }
        tasks
    }
}

impl Scenario for Kubernetes {
    fn run(self: Arc<Self>, site: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            self.writes.writer_comes();
            // Divide the Kubernetes objects among the threads that have a client. There may be fewer clients than threads.
            let sharing = site.threads.min(self.clients) as u64;
            let part = Rc::new(Part {
                plan: self.clone(),
                site: site.clone(),
                objects: RefCell::new(Objects::new(site.thread as u64, sharing)),
                lease: Cell::new(None),
            });
            let fill =
                |client: &LoadClient| runtime::spawn_local(part.clone().fill(client.clone()));
            try_join(site.clients().iter().map(fill)).await?;
            let mut caches = Vec::new();
            for nth in site.share(self.args.watchers) {
                caches.push(Cache::open(&self, &site, nth).await?);
            }
            // Reset the counters, so that the preparation's conflicts with objects of earlier runs are not reported.
            site.record.borrow_mut().counters.clear();
            site.begin()?;
            let beside = part.accompany(&caches);
            let there = part.clone();
            site.drive(async move |_: &ScenarioThread, client: &LoadClient, request| {
                there.operate(client, request).await
            })
            .await;
            self.writes.writer_goes();
            if let Err(error) = part.check(&caches).await {
                site.failed(EVENT, error);
            }
            for task in beside {
                task.cancel().await;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parsed;
    use super::*;
    use crate::cli::WorkloadArgs;
    use std::collections::BTreeMap;

    fn kubernetes(line: &str) -> Result<Kubernetes, String> {
        let cli = parsed(line);
        let WorkloadArgs::Kubernetes(args) = &cli.workload else { panic!("{line}") };
        Kubernetes::new(args, &cli.common)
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
        let value = kubernetes.values.object(7, 42);
        assert!(key.starts_with(b"/registry/benchmark/pods/"));
        let txn = optimistic(key.clone(), 42, put_op(put(key.clone(), value)));
        assert_eq!((txn.compare.len(), txn.success.len(), txn.failure.len()), (1, 1, 1));
        assert_eq!(txn.compare[0], unchanged_since(key, 42));
        let list = kubernetes.list(kubernetes.listing());
        assert_eq!((list.limit, &*list.range_end), (500, &b"/registry/benchmark/pods0"[..]));
    }

    #[test]
    fn prefixes_must_not_overlap() {
        for flags in ["--prefix=/registry/", "--prefix= --event-prefix=x"] {
            assert!(kubernetes(&format!("kubernetes {flags}")).is_err(), "{flags}");
        }
    }
}
