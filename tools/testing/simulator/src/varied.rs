//! Varied requests, with every field of every KV request: sorts, filters, compares of ranges and
//! values, nested transactions, values that are stored compressed, and invalid requests. Clients
//! send them in place of their own, so all checkers judge them.

use bytes::Bytes;
use fastrand::Rng;
use urd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::calls::CallId;
use super::settings::{Settings, TXN_OPS};
use urd_checkers::history::ClientRequest;

/// Upper bound of the varied requests in a run.
const REQUESTS_MAX: u32 = 250;
/// A value of this length is sent in parts.
const HUGE_BYTES: usize = 17 << 10;
/// So many huge values make a range that is sent in parts.
const HUGE_KEYS: u32 = 22;
/// Upper bound of the depth of nested transactions.
const DEPTH_MAX: u32 = 3;

/// The state of the cluster, as the clients know it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClientKnowledge {
    pub(super) revision: i64,
    pub(super) lease: i64,
}

#[derive(Debug)]
pub(super) struct VariedRequests {
    rng: Rng,
    keys: u32,
    known: ClientKnowledge,
    /// Requests so far.
    requests: u32,
    /// Keys that are still to get a huge value. They sort after the clients' keys.
    huge_keys: u32,
    /// Values so far. Each is written once.
    values: u64,
    /// The key and the value of the last put, for compares.
    last_put: (Bytes, Bytes),
    /// The last call. Only one is under way: a batch with several might not fit into a segment of
    /// the log.
    pub(super) call: CallId,
}

impl VariedRequests {
    pub(super) fn new(settings: &Settings) -> Self {
        let mut rng = Rng::with_seed(settings.seed ^ 0x7a21_ed00);
        let has_huge_keys = !settings.space.is_bounded() && rng.u32(0..3) == 0;
        Self {
            rng,
            keys: settings.keys,
            known: ClientKnowledge::default(),
            requests: 0,
            huge_keys: if has_huge_keys { HUGE_KEYS } else { 0 },
            values: 0,
            last_put: ("k0".into(), Bytes::new()),
            call: 0,
        }
    }

    /// The request that a client sends instead of a usual one, if any.
    pub(super) fn next_request(&mut self, known: ClientKnowledge) -> Option<ClientRequest> {
        if self.requests == REQUESTS_MAX || self.one_in(3) {
            return None;
        }
        self.requests += 1;
        self.known = known;
        if self.huge_keys > 0 {
            self.huge_keys -= 1;
            let key = format!("l{}", self.huge_keys).into();
            let value = self.value(HUGE_BYTES);
            return Some(ClientRequest::Put(PutRequest { key, value, ..PutRequest::default() }));
        }
        Some(match self.rng.u32(0..20) {
            0 => ClientRequest::Put(self.put(HUGE_BYTES)),
            1..5 => ClientRequest::Put(self.usual_put()),
            5 => ClientRequest::DeleteRange(self.delete()),
            6..11 => ClientRequest::Range(self.range()),
            11..14 => ClientRequest::Txn(self.txn(1, false)),
            _ => ClientRequest::Txn(self.txn(1, true)),
        })
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(0..count) == 0
    }

    /// One of the clients' keys. Rarely the empty key, which is invalid.
    fn key(&mut self) -> Bytes {
        if self.one_in(150) {
            return Bytes::new();
        }
        format!("k{}", self.rng.u32(0..self.keys)).into()
    }

    /// No end, another key, which may be a lower one, or the end of the clients' keys. One in
    /// `open_one_in` ranges has no end.
    fn range_end(&mut self, open_one_in: u32) -> Bytes {
        if self.one_in(open_one_in) {
            return Bytes::from_static(b"\0");
        }
        match self.rng.u32(0..3) {
            0 => Bytes::new(),
            1 => self.key(),
            _ => "l".into(),
        }
    }

    /// A value with a padding of `bytes`. Most paddings shrink enough to be stored compressed.
    fn value(&mut self, bytes: usize) -> Bytes {
        self.values += 1;
        let padding = match self.rng.u32(0..8) {
            // It shrinks too much.
            0 => vec![b'.'; bytes],
            // It does not shrink.
            1 => self.noise(bytes),
            _ => self.noise(bytes / 8).repeat(8),
        };
        [format!("x{}-", self.values).into_bytes(), padding].concat().into()
    }

    fn noise(&mut self, bytes: usize) -> Vec<u8> {
        let mut noise = vec![0; bytes];
        self.rng.fill(&mut noise);
        noise
    }

    /// A recent revision. Rarely a future one.
    fn revision(&mut self) -> i64 {
        (self.known.revision - self.rng.i64(-1..12)).max(1)
    }

    fn revision_or_zero(&mut self) -> i64 {
        if self.one_in(10) { self.revision() } else { 0 }
    }

    fn usual_put(&mut self) -> PutRequest {
        let bytes = if self.rng.bool() { self.rng.usize(1500..2200) } else { 0 };
        self.put(bytes)
    }

    fn put(&mut self, bytes: usize) -> PutRequest {
        let ignore_value = self.one_in(10);
        // A value with `ignore_value` is invalid, and so is a lease with `ignore_lease`.
        let value = if ignore_value && !self.one_in(5) { Bytes::new() } else { self.value(bytes) };
        let put = PutRequest {
            key: self.key(),
            value,
            lease: if self.one_in(5) { self.known.lease } else { 0 },
            prev_kv: self.rng.bool(),
            ignore_value,
            ignore_lease: self.one_in(10),
        };
        self.last_put = (put.key.clone(), put.value.clone());
        put
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let key = self.key();
        DeleteRangeRequest { key, range_end: self.range_end(15), prev_kv: self.rng.bool() }
    }

    fn range(&mut self) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.range_end(4),
            limit: if self.one_in(3) { self.rng.i64(-1..6) } else { 0 },
            revision: self.revision_or_zero(),
            // There are three orders and five targets.
            sort_order: if self.one_in(100) { 3 } else { self.rng.i32(0..3) },
            sort_target: if self.rng.bool() { self.rng.i32(0..5) } else { 0 },
            serializable: self.one_in(3),
            keys_only: self.one_in(6),
            count_only: self.one_in(10),
            min_mod_revision: self.revision_or_zero(),
            max_mod_revision: self.revision_or_zero(),
            min_create_revision: self.revision_or_zero(),
            max_create_revision: self.revision_or_zero(),
        }
    }

    /// A transaction at `depth`. Its operations may change a key twice, which is mostly invalid.
    fn txn(&mut self, depth: u32, may_write: bool) -> TxnRequest {
        let count = if self.one_in(50) { TXN_OPS } else { self.rng.usize(0..3) };
        let compare = (0..count).map(|_| self.compare()).collect();
        let success = self.operations(depth, may_write);
        TxnRequest { compare, success, failure: self.operations(depth, may_write) }
    }

    fn operations(&mut self, depth: u32, may_write: bool) -> Vec<RequestOp> {
        let count = self.rng.usize(0..4);
        (0..count).map(|_| RequestOp { request: self.operation(depth, may_write) }).collect()
    }

    fn operation(&mut self, depth: u32, may_write: bool) -> Option<Op> {
        Some(match self.rng.u32(0..100) {
            0 => return None,
            1..20 if depth < DEPTH_MAX => Op::RequestTxn(self.txn(depth + 1, may_write)),
            20..50 if may_write => Op::RequestPut(self.usual_put()),
            50..65 if may_write => Op::RequestDeleteRange(self.delete()),
            _ => Op::RequestRange(self.range()),
        })
    }

    fn compare(&mut self) -> Compare {
        let mut key = self.key();
        let range_end = if self.one_in(3) { self.range_end(4) } else { Bytes::new() };
        let (target, value) = match self.rng.u32(0..6) {
            0 => (CompareTarget::Version, TargetUnion::Version(self.rng.i64(0..4))),
            1 => (CompareTarget::Create, TargetUnion::CreateRevision(self.revision())),
            2 => (CompareTarget::Mod, TargetUnion::ModRevision(self.revision())),
            3 => (CompareTarget::Lease, TargetUnion::Lease(self.known.lease)),
            _ => {
                key = self.last_put.0.clone();
                (CompareTarget::Value, TargetUnion::Value(self.last_put.1.clone()))
            }
        };
        // A missing value counts as zero, and the fifth result is an unknown relation.
        let target_union = (!self.one_in(15)).then_some(value);
        let result = self.rng.i32(0..5);
        Compare { result, target: target.into(), key, range_end, target_union }
    }
}
