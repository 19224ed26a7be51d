//! A cache for responses to serializable reads.
//!
//! A serializable read may return old data. The cache adds at most [`AGE_MAX`] to its age. Writes through this proxy remove the
//! responses that they change, so that a client reads its own writes. Clients share responses only if they have the same token.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use urd_api::v3::requests::is_heavy;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use urd_rpc::Method;

/// Largest number of cached responses, as in etcd's proxy.
const RESPONSES_MAX: usize = 2048;
const BYTES_MAX: usize = 64 << 20;
const AGE_MAX: Duration = Duration::from_secs(1);
/// Number of recent writes that are remembered, so that a read which overlapped one of them is not cached.
const WRITES_MAX: usize = 256;

/// The key of a cached response: the client's token and the encoded request.
type Key = (Option<Bytes>, Bytes);

/// The key `begin` if `end` is empty, else the keys in `begin..end`. An `end` of one zero byte means no upper bound.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    begin: Bytes,
    end: Bytes,
}

impl Span {
    fn has(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => self.begin == key,
            [0] => self.begin <= key,
            end => self.begin <= key && key < end,
        }
    }

    fn overlaps(&self, other: &Span) -> bool {
        self.has(&other.begin) || other.has(&self.begin)
    }
}

struct Cached {
    span: Span,
    since: Instant,
    message: Bytes,
}

#[derive(Default)]
pub(super) struct Cache {
    responses: BTreeMap<Key, Cached>,
    /// The keys of `responses`, oldest first.
    order: VecDeque<Key>,
    bytes: usize,
    /// The key ranges of the newest writes through the proxy, oldest first. A concurrent read of these keys is not cached.
    writes: VecDeque<Span>,
    written: u64,
    pub(super) hits: u64,
    pub(super) misses: u64,
}

/// A serializable read that has missed the cache, and whose response may be cached when it arrives.
pub(super) struct MissedRead {
    key: Key,
    span: Span,
    /// The count of key ranges written through the proxy when the read began. Later writes may make its response stale.
    written: u64,
}

impl Cache {
    /// Looks up a range request: `Ok` is a hit, and `Err` a miss to pass to [`Cache::keep`]. `None` if it is not serializable.
    pub(super) fn find(
        &mut self,
        token: &Option<Bytes>,
        message: &Bytes,
    ) -> Option<Result<Bytes, MissedRead>> {
        let request = RangeRequest::decode(message.clone()).ok().filter(|it| it.serializable)?;
        let key = (token.clone(), message.clone());
        if let Some(cached) = self.responses.get(&key)
            && cached.since.elapsed() < AGE_MAX
        {
            self.hits += 1;
            return Some(Ok(cached.message.clone()));
        }
        self.misses += 1;
        let span = Span { begin: request.key, end: request.range_end };
        Some(Err(MissedRead { key, span, written: self.written }))
    }

    /// Caches `message`, the response to `read`, unless a concurrent write through the proxy may have changed the keys read.
    pub(super) fn keep(&mut self, read: MissedRead, message: &Bytes) {
        let MissedRead { key, span, written } = read;
        // `since` counts the writes since the read began. If some are no longer remembered, they may have changed its keys.
        let since = usize::try_from(self.written - written).unwrap_or(usize::MAX);
        let is_known = since <= self.writes.len();
        if !is_known || self.writes.iter().rev().take(since).any(|write| write.overlaps(&span)) {
            return;
        }
        self.remove(&key);
        self.bytes += message.len();
        let cached = Cached { span, since: Instant::now(), message: message.clone() };
        self.responses.insert(key.clone(), cached);
        self.order.push_back(key);
        while let Some(oldest) = self.order.front() {
            let is_full = self.order.len() > RESPONSES_MAX || self.bytes > BYTES_MAX;
            let cached = self.responses.get(oldest);
            if !is_full && cached.is_some_and(|cached| cached.since.elapsed() < AGE_MAX) {
                break;
            }
            let oldest = oldest.clone();
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, key: &Key) {
        if let Some(cached) = self.responses.remove(key) {
            self.bytes -= cached.message.len();
            self.order.retain(|other| other != key);
        }
    }

    /// Removes the responses that a write may have changed. Must be called at the end of every write, even if it failed.
    pub(super) fn written(&mut self, method: Method, message: &Bytes) {
        if self.misses == 0 {
            // No serializable read has been made yet, so the cache is empty.
            return;
        }
        for span in written(method, message) {
            let changed = self.responses.iter().filter(|(_, cached)| cached.span.overlaps(&span));
            let changed: Vec<Key> = changed.map(|(key, _)| key.clone()).collect();
            changed.iter().for_each(|key| self.remove(key));
            self.written += 1;
            self.writes.push_back(span);
            if self.writes.len() > WRITES_MAX {
                self.writes.pop_front();
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.responses.len()
    }
}

/// The key ranges that a request may write. Empty for a malformed request, which writes nothing.
fn written(method: Method, message: &Bytes) -> Vec<Span> {
    let mut spans = Vec::new();
    match method {
        Method::Put => spans.extend(PutRequest::decode(message.clone()).map(of_put)),
        Method::DeleteRange => {
            spans.extend(DeleteRangeRequest::decode(message.clone()).map(of_delete));
        }
        Method::Txn if !is_heavy(method, message) => {
            if let Ok(txn) = urd_proto::txn::decode(message) {
                of_txn(txn, &mut spans);
            }
        }
        // Treat all keys as written: these requests do not name the keys that they write, or cost too much to decode.
        Method::Txn
        | Method::LeaseRevoke
        | Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Resign => {
            spans.push(Span { begin: Bytes::new(), end: Bytes::from_static(&[0]) });
        }
        _ => {}
    }
    spans
}

fn of_put(put: PutRequest) -> Span {
    Span { begin: put.key, end: Bytes::new() }
}

fn of_delete(delete: DeleteRangeRequest) -> Span {
    Span { begin: delete.key, end: delete.range_end }
}

/// Adds the key ranges that a transaction may write, in either branch, to `spans`.
fn of_txn(txn: TxnRequest, spans: &mut Vec<Span>) {
    for RequestOp { request } in txn.success.into_iter().chain(txn.failure) {
        match request {
            Some(Request::RequestPut(put)) => spans.push(of_put(put)),
            Some(Request::RequestDeleteRange(delete)) => spans.push(of_delete(delete)),
            Some(Request::RequestTxn(txn)) => of_txn(txn, spans),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &str, end: &str, serializable: bool) -> Bytes {
        let key = key.to_owned().into();
        let range_end = end.to_owned().into();
        RangeRequest { key, range_end, serializable, ..Default::default() }.encode_to_vec().into()
    }

    fn put(key: &str) -> Bytes {
        PutRequest { key: key.to_owned().into(), ..PutRequest::default() }.encode_to_vec().into()
    }

    #[test]
    fn responses_are_cached_until_their_keys_are_written() {
        let mut cache = Cache::default();
        let message = range("a", "c", true);
        assert!(cache.find(&None, &range("a", "c", false)).is_none(), "a linearizable read");
        let read = cache.find(&None, &message).unwrap().err().unwrap();
        cache.keep(read, &Bytes::from_static(b"response"));
        let other = Some(Bytes::from_static(b"token"));
        assert!(cache.find(&other, &message).unwrap().is_err(), "another user's");
        cache.written(Method::Put, &put("c"));
        assert!(cache.find(&None, &message).unwrap().is_ok_and(|cached| cached == "response"));
        cache.written(Method::Put, &put("b"));
        let read = cache.find(&None, &message).unwrap().err().unwrap();
        cache.written(Method::Put, &put("a"));
        cache.keep(read, &Bytes::from_static(b"older than the write"));
        assert_eq!((cache.len(), cache.bytes, cache.order.len()), (0, 0, 0));
    }
}
