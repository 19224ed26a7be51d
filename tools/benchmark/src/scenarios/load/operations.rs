//! The operations of a load whose requests are encoded one by one.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use urd_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, TxnRequest, TxnResponse,
};
use urd_proto::mvccpb::KeyValue;
use urd_tools::grpc::channel::Channel;

use super::description::{Action, Description, Values};
use super::distribution::{Purpose, random_for};
use crate::scenarios::leases::SharedLease;
use crate::scenarios::messages::{
    first_pair_of_range, get, mod_revision_equals, put, put_op, range_op, revision_of,
};
use crate::scenarios::thread::{Method, ScenarioThread};
use crate::scenarios::watching::{WatchedWrites, value_with_due_time};
use crate::schedule::ScheduledRequest;

/// One thread's part of a load.
pub(super) struct Operator {
    load: Arc<Description>,
    thread: Rc<ScenarioThread>,
    writes: Option<Arc<WatchedWrites>>,
    lease: SharedLease,
    /// Whether a read that misses is a wrong result.
    expects_hits: bool,
}

impl Operator {
    pub(super) fn new(
        load: Arc<Description>,
        thread: Rc<ScenarioThread>,
        writes: Option<Arc<WatchedWrites>>,
    ) -> Operator {
        // A follower may not have the loaded keys yet.
        let may_miss = |action: &Action| match action {
            Action::Get(RangeRequest { serializable, .. }) | Action::List { serializable, .. } => {
                *serializable
            }
            action => *action == Action::Delete,
        };
        let expects_hits =
            load.loading.is_some() && !load.mix.operations.iter().any(|it| may_miss(&it.action));
        Operator { load, thread, writes, lease: SharedLease::default(), expects_hits }
    }

    pub(super) fn count_read(&self, has_found: bool) {
        self.thread.measurements.borrow_mut().count_read(has_found);
        if self.expects_hits && !has_found {
            self.thread.record_wrong_result("a read missed a key that this run has loaded");
        }
    }

    /// Returns the time of the last response.
    pub(super) async fn perform(
        &self,
        action: &Action,
        channel: &Channel,
        request: ScheduledRequest,
    ) -> Result<Instant, String> {
        let (Description { seed, keys, .. }, thread) = (&*self.load, &self.thread);
        let inserts = &thread.shared.inserts;
        let inserted = inserts.complete();
        let key = keys.choice.choose(*seed, request.number, keys.count, inserted);
        match action {
            Action::Get(options) => {
                let get = RangeRequest { key: keys.key(key), ..options.clone() };
                Ok(self.read(channel, &get, key, 1).await?.1)
            }
            Action::Range(_) => {
                unreachable!("invariant: a range that never changes has a template")
            }
            Action::List { sizes, serializable } => {
                let existing = keys.count + inserted;
                let size = sizes.draw(&mut random_for(Purpose::Size, *seed, request.number));
                let size = existing.min(size.into());
                let first = key.min(existing - size);
                let list = RangeRequest {
                    range_end: keys.end(),
                    limit: size.cast_signed(),
                    serializable: *serializable,
                    ..get(keys.key(first))
                };
                Ok(self.read(channel, &list, first, size).await?.1)
            }
            &Action::Put { lease } => {
                self.write(channel, &PutRequest { lease, ..self.put_of(key, request) }, key).await
            }
            Action::Insert => {
                let nth = inserts.begin();
                let key = keys.count + nth;
                let at = self.write(channel, &self.put_of(key, request), key).await?;
                inserts.acknowledge(nth);
                Ok(at)
            }
            Action::Delete => {
                let delete =
                    DeleteRangeRequest { key: keys.key(key), ..DeleteRangeRequest::default() };
                let (response, at): (DeleteRangeResponse, _) =
                    thread.call(channel, Method::DeleteRange, &delete).await?;
                if response.deleted > 0 {
                    self.record_change(key, response.header, at);
                }
                Ok(at)
            }
            Action::CompareAndSwap => self.compare_and_swap(channel, key, request).await,
            &Action::LeasedPut(ttl) => {
                let shared_for = Duration::from_secs(ttl.into()) / 4;
                let lease =
                    self.lease.for_next_key(thread, channel, ttl.into(), shared_for).await?;
                let put = self.put_of(key, request);
                let key =
                    [&keys.other("leased/")[..], &put.key[keys.prefix.len()..]].concat().into();
                let put = PutRequest { key, lease, ..put };
                Ok(thread.call::<_, PutResponse>(channel, Method::Put, &put).await?.1)
            }
            &Action::TxnPut(count) => {
                let first = u128::from(request.number) * u128::from(count);
                let key_of = |nth| ((first + u128::from(nth)) % u128::from(keys.count)) as u64;
                let puts = (0..count).map(|nth| put_op(self.put_of(key_of(nth), request)));
                let txn = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
                let (response, at): (TxnResponse, _) =
                    thread.call(channel, Method::Txn, &txn).await?;
                thread.add_to_counter("puts", response.responses.len() as u64);
                Ok(at)
            }
            Action::TxnRange(range) => {
                let txn =
                    TxnRequest { success: vec![range_op(range.clone())], ..TxnRequest::default() };
                let (response, at): (TxnResponse, _) =
                    thread.call(channel, Method::Txn, &txn).await?;
                let read = response
                    .responses
                    .first()
                    .ok_or("a transaction has no response to its range")?;
                self.count_read(first_pair_of_range(read)?.is_some());
                Ok(at)
            }
        }
    }

    fn put_of(&self, key: u64, request: ScheduledRequest) -> PutRequest {
        let mut value = self.load.values.value(self.load.seed, key, request.number + 1);
        if self.writes.is_some() {
            value = value_with_due_time(request.due_ns, &value);
        }
        put(self.load.keys.key(key), value)
    }

    async fn write(
        &self,
        channel: &Channel,
        put: &PutRequest,
        key: u64,
    ) -> Result<Instant, String> {
        let (response, at): (PutResponse, _) = self.thread.call(channel, Method::Put, put).await?;
        self.record_change(key, response.header, at);
        Ok(at)
    }

    /// Lets watchers and readers expect an acknowledged change of `key`.
    fn record_change(&self, key: u64, header: Option<ResponseHeader>, at: Instant) {
        let revision = revision_of(header);
        if let Some(writes) = &self.writes {
            writes.record_acknowledged(0, revision, self.thread.schedule.ns_since_start(at));
        }
        if let Values::Documents { acknowledged, .. } = &self.load.values {
            acknowledged[key as usize].fetch_max(revision, SeqCst);
        }
    }

    /// Sends a request for `count` keys from `first` on, and checks the response.
    async fn read(
        &self,
        channel: &Channel,
        request: &RangeRequest,
        first: u64,
        count: u64,
    ) -> Result<(Vec<KeyValue>, Instant), String> {
        let (keys, numbers) = (&self.load.keys, first..first + count);
        let documents = match &self.load.values {
            Values::Documents { texts, acknowledged } => {
                let revisions = numbers.clone().map(|it| acknowledged[it as usize].load(SeqCst));
                Some((texts, Vec::from_iter(revisions)))
            }
            _ => None,
        };
        let (RangeResponse { kvs, .. }, at) =
            self.thread.call(channel, Method::Range, request).await?;
        let is_complete = kvs.len() as u64 == count
            && kvs.last().is_some_and(|last| last.key == keys.key(numbers.end - 1));
        self.count_read(if self.expects_hits { is_complete } else { !kvs.is_empty() });
        if let Some((texts, oldest)) = documents.filter(|_| is_complete)
            && !kvs.iter().zip(numbers).zip(oldest).all(|((pair, number), oldest)| {
                pair.mod_revision >= oldest && texts.is_intact(number, &pair.value)
            })
        {
            self.thread.record_wrong_result("a document was damaged or stale");
        }
        Ok((kvs, at))
    }

    /// A conflict is counted and not retried, because retries on a hot key would add load that the
    /// schedule does not have.
    async fn compare_and_swap(
        &self,
        channel: &Channel,
        key: u64,
        request: ScheduledRequest,
    ) -> Result<Instant, String> {
        let put = self.put_of(key, request);
        let (found, _) = self.read(channel, &get(put.key.clone()), key, 1).await?;
        let revision = found.first().map_or(0, |pair| pair.mod_revision);
        let compare = vec![mod_revision_equals(put.key.clone(), revision)];
        let txn = TxnRequest { compare, success: vec![put_op(put)], failure: Vec::new() };
        let (response, at): (TxnResponse, _) = self.thread.call(channel, Method::Txn, &txn).await?;
        self.thread.add_to_counter("conflicts", u64::from(!response.succeeded));
        if response.succeeded {
            self.record_change(key, response.header, at);
        }
        Ok(at)
    }
}
