//! Compares the keys of an earlier revision with the newest ones.
//!
//! The plan has the values that it will put. So a compaction does no harm once the plan is made.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::mvccpb::KeyValue;

use crate::failure::Failure;
use crate::v3::client::Client;
use crate::v3::kv::Span;
use crate::v3::methods::{LEASE_TIME_TO_LIVE, RANGE};

/// Keys per range request. The response stays within its size limit even if all values have the default maximum size.
const PAGE_KEYS: i64 = 1000;

#[derive(Default)]
pub(super) struct RevertPlan {
    /// The puts and deletions that revert the keys, sorted by key.
    pub(super) changes: Vec<KeyRevert>,
    /// Keys that are not put back, because their lease has ended. They may be locks or registrations of dead clients.
    pub(super) ended: Vec<Bytes>,
}

pub(super) struct KeyRevert {
    /// The put or deletion that returns one key to its state at the target revision.
    pub(super) request: Request,
    /// The key's mod revision when the revert was planned, 0 if it was absent. A key that has changed since is not reverted.
    pub(super) seen: i64,
}

impl KeyRevert {
    pub(super) fn key(&self) -> &Bytes {
        match &self.request {
            Request::RequestPut(put) => &put.key,
            Request::RequestDeleteRange(delete) => &delete.key,
            _ => unreachable!("invariant: a plan has only puts and deletions"),
        }
    }

    pub(super) fn describe(&self, key: &str) -> String {
        let Request::RequestPut(put) = &self.request else {
            return format!("delete {key}, last changed in revision {}", self.seen);
        };
        let lease = if put.lease == 0 { String::new() } else { format!(", lease {:x}", put.lease) };
        let value = format!("({} bytes{lease})", put.value.len());
        match self.seen {
            0 => format!("create {key} {value}"),
            seen => format!("update {key} {value}, last changed in revision {seen}"),
        }
    }
}

/// Plans the revert of `span` to `revision`. With `drops_leases`, keys whose lease has ended are put back without one.
pub(super) async fn read(
    client: &Client,
    span: &Span,
    revision: i64,
    drops_leases: bool,
) -> Result<RevertPlan, Failure> {
    let newest = span.revision(client).await?;
    if revision > newest {
        let text = format!("--to-revision={revision} is in the future: the newest is {newest}");
        return Err(Failure::error(text));
    }
    let mut before = Pages::new(span, revision);
    let mut now = Pages::new(span, newest);
    let mut plan = RevertPlan::default();
    let mut leases = Leases::default();
    loop {
        let order = match (before.peek(client).await?, now.peek(client).await?) {
            (None, None) => return Ok(plan),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(new)) => old.cmp(new),
        };
        let old = if order.is_le() { before.page.pop_front() } else { None };
        let new = if order.is_ge() { now.page.pop_front() } else { None };
        let seen = new.as_ref().map_or(0, |new| new.mod_revision);
        let is_same = |old: &KeyValue| {
            new.as_ref().is_some_and(|new| new.value == old.value && new.lease == old.lease)
        };
        // Copy keys and values, since a slice would keep its whole range response in memory.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let Some(mut old) = old else {
            let key = copy(&new.expect("invariant: one of both has the key").key);
            let delete = pb::DeleteRangeRequest { key, ..Default::default() };
            plan.changes.push(KeyRevert { request: Request::RequestDeleteRange(delete), seen });
            continue;
        };
        if !is_same(&old) && leases.has_ended(client, old.lease).await? {
            if !drops_leases {
                plan.ended.push(copy(&old.key));
                continue;
            }
            old.lease = 0;
        }
        if !is_same(&old) {
            let key = copy(&old.key);
            let value = copy(&old.value);
            let put = pb::PutRequest { key, value, lease: old.lease, ..Default::default() };
            plan.changes.push(KeyRevert { request: Request::RequestPut(put), seen });
        }
    }
}

/// Caches by lease id whether the lease has ended, so that the server is asked once for each.
#[derive(Default)]
struct Leases(BTreeMap<i64, bool>);

impl Leases {
    async fn has_ended(&mut self, client: &Client, id: i64) -> Result<bool, Failure> {
        if id != 0 && !self.0.contains_key(&id) {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            self.0.insert(id, client.call(&LEASE_TIME_TO_LIVE, &request).await?.ttl < 0);
        }
        Ok(self.0.get(&id) == Some(&true))
    }
}

/// Reads a range of keys as of one revision, in order, a page at a time.
struct Pages {
    /// The range request for the next page of keys. `None` once the last page was fetched.
    next: Option<pb::RangeRequest>,
    page: VecDeque<KeyValue>,
}

impl Pages {
    fn new(span: &Span, revision: i64) -> Self {
        let next = pb::RangeRequest { revision, limit: PAGE_KEYS, ..span.range() };
        Self { next: Some(next), page: VecDeque::new() }
    }

    /// The next key, which stays at the front of `page`. Requests the next page if necessary. `None` at the end of the range.
    async fn peek(&mut self, client: &Client) -> Result<Option<&Bytes>, Failure> {
        if self.page.is_empty()
            && let Some(request) = self.next.take()
        {
            let page = client.call(&RANGE, &request).await;
            let page = page.map_err(|failure| explain(failure, request.revision))?;
            if page.more
                && let Some(last) = page.kvs.last()
            {
                let key = [&last.key[..], b"\0"].concat().into();
                self.next = Some(pb::RangeRequest { key, ..request });
            }
            self.page = page.kvs.into();
        }
        Ok(self.page.front().map(|kv| &kv.key))
    }
}

fn explain(failure: Failure, revision: i64) -> Failure {
    if !failure.text().is_some_and(|text| text.ends_with("revision has been compacted")) {
        return failure;
    }
    Failure::error(format!(
        "revision {revision} is compacted, so nothing was changed. An archive has it: see `urdutl restore --to-revision`"
    ))
}
