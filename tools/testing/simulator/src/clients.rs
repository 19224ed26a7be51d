//! The clients: their next requests, and the responses that they have received.
//!
//! Every value is written once, so that an event shows which request has written it.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use urd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use urd_store::CommandResponse as Applied;
use urd_store::command::Command;

use super::calls::{CallId, ClientCall, ClientReply};
use super::load::{self, BackgroundLoad};
use super::renewable::RenewableTime;
use super::settings::{SECOND, Settings, Time};
use super::varied::{ClientKnowledge, VariedRequests};
use super::violation::{ClusterChecker, ClusterViolation};
use urd_checkers::history::{ClientOperation, ClientOutcome, ClientRequest, ClientResponse};

/// The client number of the operator, who frees space when the quota is used up.
pub(super) const OPERATOR: u32 = u32::MAX;
/// Prefix of all keys.
const KEY: &str = "k";
/// The range of all keys.
const ALL: (&str, &str) = ("k", "l");

/// A lease, as its holder knows it. Its times are in [`RenewableTime`].
#[derive(Debug, Default)]
struct Held {
    ttl: Time,
    /// The lease must not expire before this.
    lives_until: Time,
    /// A client may have revoked it.
    is_revoked: bool,
    /// When the leader found it expired.
    expired: Option<Time>,
}

/// A request without a response.
#[derive(Debug)]
pub(super) struct UnderWay {
    pub(super) client: u32,
    begun: Time,
    what: What,
}

#[derive(Debug)]
enum What {
    Operation(ClientRequest),
    KeepAlive(i64),
}

/// A client has received a response, or has stopped waiting for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallEnd {
    pub(super) client: u32,
    /// Whether the request was applied.
    pub(super) is_done: bool,
}

#[derive(Debug)]
pub(super) struct Clients {
    keys: u32,
    /// Upper bound of the padding of values, in bytes.
    padding: usize,
    load: Option<BackgroundLoad>,
    /// The last call of the load.
    load_call: CallId,
    varied: Option<VariedRequests>,
    pub(super) history: Vec<ClientOperation>,
    pub(super) under_way: BTreeMap<CallId, UnderWay>,
    next: CallId,
    values: u64,
    /// The newest revision in a response.
    newest: i64,
    leases: BTreeMap<i64, Held>,
    pub(super) renewable: RenewableTime,
    next_lease: i64,
    /// The highest revision in a request for a compaction.
    pub(super) compacted: i64,
    /// Requests that were refused because of the quota or its alarm.
    pub(super) refused_for_space: u64,
}

impl Clients {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            keys: settings.keys,
            padding: settings.space.padding,
            load: settings.scale.load.map(|shape| BackgroundLoad::new(shape, settings.seed)),
            load_call: 0,
            varied: settings.scale.is_varied.then(|| VariedRequests::new(settings)),
            history: Vec::new(),
            under_way: BTreeMap::new(),
            next: 1,
            values: 0,
            newest: 1,
            leases: BTreeMap::new(),
            renewable: RenewableTime::new(settings),
            next_lease: 1,
            compacted: 0,
            refused_for_space: 0,
        }
    }

    pub(super) fn ask(&mut self, client: u32, now: Time, rng: &mut Rng) -> (CallId, ClientCall) {
        if let Some(request) = self.request_of_load() {
            self.load_call = self.next;
            return self.operate(client, request, now);
        }
        if let Some(request) = self.varied_request() {
            return self.operate(client, request, now);
        }
        let id = self.next;
        self.next += 1;
        let keep_alive = rng.u32(0..20) == 0;
        let lease = if keep_alive { self.any_lease(rng) } else { None };
        let (what, call) = match lease {
            Some(lease) => (What::KeepAlive(lease), ClientCall::KeepAlive(lease)),
            None => {
                let request = self.request(rng);
                let call = call_of(&request);
                (What::Operation(request), call)
            }
        };
        self.under_way.insert(id, UnderWay { client, begun: now, what });
        (id, call)
    }

    /// The background load has at most one request in flight, because a batch of several might not
    /// fit into a log segment.
    fn request_of_load(&mut self) -> Option<ClientRequest> {
        if self.under_way.contains_key(&self.load_call) {
            return None;
        }
        self.load.as_mut()?.next_request(self.newest)
    }

    fn varied_request(&mut self) -> Option<ClientRequest> {
        let varied = self.varied.as_mut().filter(|it| !self.under_way.contains_key(&it.call))?;
        let known = ClientKnowledge { revision: self.newest, lease: self.next_lease - 1 };
        let request = varied.next_request(known)?;
        varied.call = self.next;
        Some(request)
    }

    /// The operator deletes all keys, also those of the load.
    pub(super) fn delete_all(&mut self, now: Time) -> (CallId, ClientCall) {
        let key = ALL.0.into();
        let range_end = load::KEYS_END.into();
        let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
        self.operate(OPERATOR, ClientRequest::DeleteRange(delete), now)
    }

    /// The operator compacts all revisions that clients know.
    pub(super) fn compact_all(&mut self, now: Time) -> (CallId, ClientCall) {
        let revision = self.newest;
        self.compacted = self.compacted.max(revision);
        self.operate(
            OPERATOR,
            ClientRequest::Compaction(CompactionRequest { revision, physical: true }),
            now,
        )
    }

    pub(super) fn try_put(&mut self, now: Time) -> (CallId, ClientCall) {
        let put = PutRequest {
            key: format!("{KEY}0").into(),
            value: self.value(),
            ..PutRequest::default()
        };
        self.operate(OPERATOR, ClientRequest::Put(put), now)
    }

    fn operate(&mut self, client: u32, request: ClientRequest, now: Time) -> (CallId, ClientCall) {
        let id = self.next;
        let call = call_of(&request);
        self.next += 1;
        let what = What::Operation(request);
        self.under_way.insert(id, UnderWay { client, begun: now, what });
        (id, call)
    }

    /// A response has arrived, or `None` if it will not. Returns the client, unless it had stopped
    /// waiting.
    pub(super) fn end_call(
        &mut self,
        id: CallId,
        now: Time,
        reply: Option<ClientReply>,
    ) -> Result<Option<CallEnd>, ClusterViolation> {
        let Some(UnderWay { client, begun, what }) = self.under_way.remove(&id) else {
            return Ok(None);
        };
        let is_done = matches!(reply, Some(ClientReply::Written(_)));
        match what {
            What::KeepAlive(lease) => {
                if let Some(ClientReply::KeptAlive(Some(ttl))) = reply {
                    ClusterChecker::Leases.check(self.record_renewal(lease, begun, ttl))?;
                }
            }
            What::Operation(request) => {
                let answer = ClusterChecker::Responses.check(answer_of(reply))?;
                if let (ClientOutcome::Done(_), ClientRequest::LeaseGrant(grant)) =
                    (&answer, &request)
                {
                    ClusterChecker::Leases
                        .check(self.record_renewal(grant.id, begun, grant.ttl))?;
                }
                if answer.is_refused_for_space() {
                    self.refused_for_space += 1;
                }
                let ended = (answer != ClientOutcome::Unknown).then(|| now * 1000);
                let begun = begun * 1000;
                let operation = ClientOperation { client, begun, ended, request, answer };
                self.newest = self.newest.max(operation.revision().unwrap_or(0));
                self.history.push(operation);
            }
        }
        Ok(Some(CallEnd { client, is_done }))
    }

    /// A lease was renewed for `ttl` seconds by a request that began at `begun`.
    fn record_renewal(&mut self, lease: i64, begun: Time, ttl: i64) -> Result<(), String> {
        let Some(held) = self.leases.get_mut(&lease) else { return Ok(()) };
        held.lives_until =
            held.lives_until.max(self.renewable.at(begun) + ttl.unsigned_abs() * SECOND);
        check_lease(lease, held)
    }

    /// A member has revoked a lease because it expired.
    pub(super) fn record_expiry(&mut self, lease: i64, now: Time) -> Result<(), String> {
        let Some(held) = self.leases.get_mut(&lease) else { return Ok(()) };
        held.expired.get_or_insert(self.renewable.at(now));
        check_lease(lease, held)
    }

    /// Requests whose outcome is unknown to their clients.
    pub(super) fn unanswered(&self) -> u64 {
        self.history.iter().filter(|operation| operation.answer == ClientOutcome::Unknown).count()
            as u64
    }

    fn key(&self, rng: &mut Rng) -> Bytes {
        format!("{KEY}{}", rng.u32(0..self.keys)).into()
    }

    fn value(&mut self) -> Bytes {
        self.values += 1;
        let padding = self.values.wrapping_mul(7919) as usize % self.padding;
        format!("v{}{}", self.values, ".".repeat(padding)).into()
    }

    fn any_lease(&self, rng: &mut Rng) -> Option<i64> {
        let ids: Vec<i64> = self.leases.keys().copied().rev().take(5).collect();
        if ids.is_empty() {
            return None;
        }
        Some(ids[rng.usize(..ids.len())])
    }

    fn request(&mut self, rng: &mut Rng) -> ClientRequest {
        match rng.u32(0..100) {
            0..30 => ClientRequest::Put(self.put(rng)),
            30..38 => ClientRequest::DeleteRange(self.delete(rng)),
            38..58 => ClientRequest::Txn(self.txn(rng)),
            58..88 => ClientRequest::Range(self.range(rng)),
            88..92 => {
                let revision = (self.newest - rng.i64(0..30)).max(1);
                self.compacted = self.compacted.max(revision);
                ClientRequest::Compaction(CompactionRequest { revision, physical: rng.bool() })
            }
            92..97 => self.grant(rng),
            _ => match self.any_lease(rng) {
                Some(id) => {
                    self.leases.entry(id).or_default().is_revoked = true;
                    ClientRequest::LeaseRevoke(LeaseRevokeRequest { id })
                }
                None => self.grant(rng),
            },
        }
    }

    fn grant(&mut self, rng: &mut Rng) -> ClientRequest {
        // Some TTLs are longer than the interval of checkpoints.
        let id = self.next_lease;
        let ttl = rng.i64(1..12);
        self.next_lease += 1;
        let held = Held { ttl: ttl.unsigned_abs() * SECOND, ..Held::default() };
        self.leases.insert(id, held);
        ClientRequest::LeaseGrant(LeaseGrantRequest { id, ttl })
    }

    fn put(&mut self, rng: &mut Rng) -> PutRequest {
        let lease = if rng.u32(0..4) == 0 { self.any_lease(rng).unwrap_or(0) } else { 0 };
        PutRequest {
            key: self.key(rng),
            value: self.value(),
            lease,
            prev_kv: rng.bool(),
            ignore_lease: lease == 0 && rng.u32(0..20) == 0,
            ..PutRequest::default()
        }
    }

    fn delete(&self, rng: &mut Rng) -> DeleteRangeRequest {
        let (key, range_end) = self.bounds(rng);
        DeleteRangeRequest { key, range_end, prev_kv: rng.bool() }
    }

    /// Mostly one key, sometimes all keys from one on, or all keys.
    fn bounds(&self, rng: &mut Rng) -> (Bytes, Bytes) {
        match rng.u32(0..10) {
            0 => (ALL.0.into(), ALL.1.into()),
            1 => (self.key(rng), ALL.1.into()),
            _ => (self.key(rng), Bytes::new()),
        }
    }

    fn range(&self, rng: &mut Rng) -> RangeRequest {
        let (key, range_end) =
            if rng.bool() { self.bounds(rng) } else { (ALL.0.into(), ALL.1.into()) };
        let is_old = rng.u32(0..5) == 0;
        RangeRequest {
            key,
            range_end,
            limit: if rng.u32(0..4) == 0 { rng.i64(1..4) } else { 0 },
            revision: if is_old { (self.newest - rng.i64(0..20)).max(1) } else { 0 },
            serializable: rng.u32(0..4) == 0,
            keys_only: rng.u32(0..8) == 0,
            count_only: rng.u32(0..8) == 0,
            ..RangeRequest::default()
        }
    }

    fn txn(&mut self, rng: &mut Rng) -> TxnRequest {
        let key = self.key(rng);
        let (target, union) = match rng.u32(0..4) {
            0 => (CompareTarget::Version, TargetUnion::Version(rng.i64(0..3))),
            1 => {
                let revision = (self.newest - rng.i64(0..5)).max(0);
                (CompareTarget::Mod, TargetUnion::ModRevision(revision))
            }
            2 => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
            _ => (CompareTarget::Lease, TargetUnion::Lease(0)),
        };
        let results = [
            CompareResult::Equal,
            CompareResult::Greater,
            CompareResult::Less,
            CompareResult::NotEqual,
        ];
        let compare = Compare {
            result: results[rng.usize(..results.len())].into(),
            target: target.into(),
            key: key.clone(),
            target_union: Some(union),
            ..Compare::default()
        };
        let compare = if rng.u32(0..8) == 0 { Vec::new() } else { vec![compare] };
        let success = self.branch(rng, key.clone());
        let failure = if rng.bool() {
            vec![op(Op::RequestRange(RangeRequest { key, ..RangeRequest::default() }))]
        } else {
            self.branch(rng, key)
        };
        let txn = TxnRequest { compare, success, failure };
        if rng.u32(0..4) == 0 { self.nest(rng, txn) } else { txn }
    }

    /// Puts a transaction into another one, which compares all keys, and reads ranges before and
    /// after it.
    fn nest(&self, rng: &mut Rng, txn: TxnRequest) -> TxnRequest {
        let compare = Compare {
            result: CompareResult::Less.into(),
            target: CompareTarget::Version.into(),
            key: ALL.0.into(),
            range_end: ALL.1.into(),
            target_union: Some(TargetUnion::Version(rng.i64(1..100))),
        };
        let mut ranges = || -> Vec<RequestOp> {
            (0..rng.usize(0..3)).map(|_| op(Op::RequestRange(self.range_in_txn(rng)))).collect()
        };
        let success = [ranges(), vec![op(Op::RequestTxn(txn))], ranges()].concat();
        TxnRequest { compare: vec![compare], success, failure: ranges() }
    }

    /// Operations of a transaction, which may put a key only once.
    fn branch(&mut self, rng: &mut Rng, key: Bytes) -> Vec<RequestOp> {
        let mut operations = Vec::new();
        if rng.bool() {
            operations.push(op(Op::RequestRange(self.range_in_txn(rng))));
        }
        if rng.u32(0..4) == 0 {
            let delete = DeleteRangeRequest { key, prev_kv: rng.bool(), ..Default::default() };
            operations.push(op(Op::RequestDeleteRange(delete)));
            return operations;
        }
        let put = PutRequest { key: key.clone(), value: self.value(), ..PutRequest::default() };
        operations.push(op(Op::RequestPut(put)));
        let other = self.key(rng);
        if rng.bool() && other != key {
            let value = self.value();
            let put = PutRequest { key: other, value, prev_kv: true, ..PutRequest::default() };
            operations.push(op(Op::RequestPut(put)));
        }
        operations
    }

    fn range_in_txn(&self, rng: &mut Rng) -> RangeRequest {
        RangeRequest { serializable: false, ..self.range(rng) }
    }
}

fn check_lease(lease: i64, held: &Held) -> Result<(), String> {
    let Some(expired) = held.expired else { return Ok(()) };
    // Members' clocks may run fast by some per cent.
    let tolerated = held.ttl / 20;
    if !held.is_revoked && expired + tolerated < held.lives_until {
        return Err(format!(
            "lease {lease} was found expired at {expired} us, and its holder was promised that it lives until {} us",
            held.lives_until
        ));
    }
    Ok(())
}

fn op(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn call_of(request: &ClientRequest) -> ClientCall {
    match request.clone() {
        ClientRequest::Range(range) => ClientCall::Read(range),
        ClientRequest::Put(put) => ClientCall::Write(Command::Put(put)),
        ClientRequest::DeleteRange(delete) => ClientCall::Write(Command::DeleteRange(delete)),
        ClientRequest::Txn(txn) => ClientCall::Write(Command::Txn(txn)),
        ClientRequest::Compaction(compaction) => ClientCall::Write(Command::Compaction(compaction)),
        ClientRequest::LeaseGrant(grant) => ClientCall::Write(Command::LeaseGrant(grant)),
        ClientRequest::LeaseRevoke(revoke) => ClientCall::Write(Command::LeaseRevoke(revoke)),
    }
}

fn answer_of(reply: Option<ClientReply>) -> Result<ClientOutcome, String> {
    Ok(match reply {
        None | Some(ClientReply::Unknown | ClientReply::KeptAlive(_)) => ClientOutcome::Unknown,
        Some(ClientReply::Refused(reason)) => ClientOutcome::Refused(reason),
        Some(ClientReply::Read(response)) => ClientOutcome::Done(ClientResponse::Range(response)),
        Some(ClientReply::Written(response)) => ClientOutcome::Done(match response {
            Applied::Put(response) => ClientResponse::Put(response),
            Applied::DeleteRange(response) => ClientResponse::DeleteRange(response),
            Applied::Txn(response) => ClientResponse::Txn(response),
            Applied::Compaction(response) => ClientResponse::Compaction(response),
            Applied::LeaseGrant(response) => ClientResponse::LeaseGrant(response),
            Applied::LeaseRevoke(response) => ClientResponse::LeaseRevoke(response),
            other => return Err(format!("a client received {other:?}")),
        }),
    })
}
