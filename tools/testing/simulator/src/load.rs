//! A background load: hundreds of long keys beside the clients' few, with deletions of ranges,
//! leases of many keys, and larger values. Clients send its requests in place of their own, so they
//! are in the history, and all checkers judge them.

use bytes::Bytes;
use fastrand::Rng;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};

use super::scale::LoadShape;
use super::settings::TXN_OPS;
use urd_checkers::history::ClientRequest;

/// All keys of the load are below this one.
pub(super) const KEYS_END: &str = "n";
/// Upper bound of the keys and values in a request. It must fit into the smallest segment of the
/// log, with a batch of others.
const REQUEST_BYTES: usize = 12 << 10;
/// The ids of the load's leases are above this, and those of the clients below.
const LEASES_FROM: i64 = 1 << 32;

#[derive(Debug)]
pub(super) struct BackgroundLoad {
    shape: LoadShape,
    rng: Rng,
    /// Requests so far.
    requests: u32,
    /// Values so far. Each is written once.
    values: u64,
    /// The id of the newest lease.
    lease: i64,
    /// Whether the load has granted `lease`, and has not revoked it. It may have expired.
    has_lease: bool,
}

impl BackgroundLoad {
    pub(super) fn new(shape: LoadShape, seed: u64) -> Self {
        let rng = Rng::with_seed(seed ^ 0x10ad_0000);
        Self { shape, rng, requests: 0, values: 0, lease: LEASES_FROM, has_lease: false }
    }

    /// The request that a client sends instead of a usual one, if any. `newest` is the newest
    /// revision that clients know.
    pub(super) fn next_request(&mut self, newest: i64) -> Option<ClientRequest> {
        if self.requests == self.shape.requests || self.rng.u32(0..self.shape.one_in) > 0 {
            return None;
        }
        self.requests += 1;
        Some(match self.rng.u32(0..20) {
            0..11 => ClientRequest::Txn(self.many_puts()),
            11 => {
                let key = self.rng.u32(0..self.shape.keys);
                let padding = self.rng.usize(..REQUEST_BYTES - self.shape.prefix_bytes);
                ClientRequest::Put(self.put(key, padding, 0))
            }
            12..14 => {
                let (key, range_end) = self.bounds();
                let prev_kv = self.rng.bool();
                ClientRequest::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv })
            }
            14..18 => ClientRequest::Range(self.range(newest)),
            _ => self.grant_or_revoke(),
        })
    }

    /// The keys sort after those of the clients, and in the order of their numbers.
    fn key(&self, number: u32) -> Bytes {
        format!("m{}{number:04}", "/".repeat(self.shape.prefix_bytes)).into()
    }

    fn bounds(&mut self) -> (Bytes, Bytes) {
        let from = self.rng.u32(0..self.shape.keys);
        let count = self.rng.u32(1..self.shape.keys);
        (self.key(from), self.key(from + count))
    }

    fn put(&mut self, key: u32, padding: usize, lease: i64) -> PutRequest {
        self.values += 1;
        let value = format!("w{}{}", self.values, ".".repeat(padding)).into();
        PutRequest { key: self.key(key), value, lease, ..PutRequest::default() }
    }

    /// Puts consecutive keys, in half of the cases with the load's lease.
    fn many_puts(&mut self) -> TxnRequest {
        let padding = self.rng.usize(..100);
        let count = (REQUEST_BYTES / (self.shape.prefix_bytes + padding + 32)).min(TXN_OPS);
        let first = self.rng.u32(0..self.shape.keys);
        let lease = if self.has_lease && self.rng.bool() { self.lease } else { 0 };
        let mut success = Vec::new();
        for key in (first..self.shape.keys).take(count) {
            let request = Some(Op::RequestPut(self.put(key, padding, lease)));
            success.push(RequestOp { request });
        }
        TxnRequest { success, ..TxnRequest::default() }
    }

    /// Reads a few keys of a range, and counts all.
    fn range(&mut self, newest: i64) -> RangeRequest {
        let (key, range_end) = self.bounds();
        let revision = if self.rng.bool() { (newest - self.rng.i64(0..20)).max(1) } else { 0 };
        let limit = self.rng.i64(1..20);
        RangeRequest { key, range_end, revision, limit, ..RangeRequest::default() }
    }

    fn grant_or_revoke(&mut self) -> ClientRequest {
        if self.has_lease && self.rng.bool() {
            self.has_lease = false;
            return ClientRequest::LeaseRevoke(LeaseRevokeRequest { id: self.lease });
        }
        self.lease += 1;
        self.has_lease = true;
        ClientRequest::LeaseGrant(LeaseGrantRequest { id: self.lease, ttl: self.rng.i64(1..12) })
    }
}
