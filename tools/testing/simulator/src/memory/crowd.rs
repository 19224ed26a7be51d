//! Fast, slow, stalled and greedy readers beside a member, who compete for its memory.
//!
//! Their responses are checked like those of [probes] and watchers. The cluster counts
//! as recovered only when all who read have finished.

use std::rc::Rc;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use urd_api::node::StateAccess;
use urd_api::shard::Shard;
use urd_base::error::Rejected;
use urd_checkers::history::revision_of;
use urd_checkers::watching::WatchRecord;
use urd_memory::Kind;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::response_op::Response as OpResponse;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_proto::etcdserverpb::{
    LeaseLeasesRequest, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use urd_rpc::status::Code;
use urd_rpc::{Method, Status};
use urd_store::auth::ROOT;

use super::MemberMemory;
use super::link::{Pace, connect};
use crate::connection::{CallStatus, ClientEnd};
use crate::host::SteppedHost;
use crate::probes::{self, ProbeResult, V3Response};
use crate::settings::TXN_OPS;

/// No client arrives while so many calls are open.
const CALLS_MAX: usize = 16;
/// A watcher waits for all events that its member gets in this many ticks.
const WATCH_TICKS: u32 = 10;

enum Request {
    Range(RangeRequest),
    Stream(RangeRequest),
    Txn(Vec<RangeRequest>),
    Leases,
    TimeToLive(i64),
    /// With the last revision that it waits for.
    Watch(WatchRecord, i64),
}

struct OpenCall {
    request: Request,
    end: ClientEnd,
    pace: Pace,
    ticks: u32,
}

pub(crate) struct Crowd {
    calls: Vec<OpenCall>,
    rng: Rng,
}

impl Crowd {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { calls: Vec::new(), rng }
    }

    /// A client may connect to `shard`. A greedy one makes several calls at once.
    pub(crate) fn arrive(&mut self, shard: &Rc<Shard<SteppedHost>>, memory: &mut MemberMemory) {
        if self.calls.len() >= CALLS_MAX || self.rng.u32(0..8) > 0 {
            return;
        }
        let pace = [Pace::Fast, Pace::Slow, Pace::Slow, Pace::Stalled][self.rng.usize(..4)];
        let is_greedy = self.rng.u32(0..4) == 0;
        let mut connection = connect(&memory.pool);
        for _ in 0..if is_greedy { self.rng.u32(3..10) } else { 1 } {
            let request = if is_greedy { self.txn() } else { self.request(shard) };
            let (method, message) = request.encode();
            let end = memory.open(&connection, pace).begin(shard, ROOT, method, message);
            self.calls.push(OpenCall { request, end, pace, ticks: 0 });
            if self.rng.bool() {
                connection = connect(&memory.pool);
            }
        }
    }

    fn request(&mut self, shard: &Rc<Shard<SteppedHost>>) -> Request {
        let revision = shard.published().view.revision().0;
        let past = (revision - self.rng.i64(0..20)).max(1);
        let at = if self.rng.bool() { past } else { 0 };
        match self.rng.u32(0..10) {
            0..3 => Request::Range(RangeRequest { revision: at, ..self.range() }),
            3 | 4 => {
                let range = self.range();
                Request::Stream(RangeRequest {
                    revision: at,
                    sort_order: 0,
                    sort_target: 0,
                    ..range
                })
            }
            5 => match probes::any_lease(shard, &mut self.rng) {
                Some(id) if self.rng.bool() => Request::TimeToLive(id),
                _ => Request::Leases,
            },
            6 | 7 if revision > 1 => {
                let (key, range_end) = ("\0".into(), "\0".into());
                let (start_revision, prev_kv) = (past, self.rng.bool());
                let record =
                    WatchRecord { key, range_end, start_revision, prev_kv, ..Default::default() };
                Request::Watch(record, revision)
            }
            _ => self.txn(),
        }
    }

    fn range(&mut self) -> RangeRequest {
        RangeRequest {
            key: "k".into(),
            range_end: "\0".into(),
            limit: if self.rng.u32(0..4) == 0 { self.rng.i64(1..50) } else { 0 },
            sort_order: self.rng.i32(0..3),
            sort_target: if self.rng.bool() { self.rng.i32(0..5) } else { 0 },
            serializable: self.rng.bool(),
            keys_only: self.rng.u32(0..4) == 0,
            ..RangeRequest::default()
        }
    }

    /// Most of its ranges are empty. They cost the member memory, and the run little time.
    fn txn(&mut self) -> Request {
        let empty = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
        let mut ranges = vec![empty; self.rng.usize(5..=TXN_OPS)];
        for _ in 0..2 {
            let nth = self.rng.usize(..ranges.len());
            ranges[nth] = self.range();
        }
        Request::Txn(ranges)
    }

    /// Takes the responses at a member whose newest revision is `revision`. After the time with
    /// faults, the stalled clients leave last, so the others cannot count on their memory.
    pub(crate) fn tick(
        &mut self,
        revision: i64,
        is_busy: bool,
        memory: &MemberMemory,
        (probes, watches): (&mut Vec<ProbeResult>, &mut Vec<WatchRecord>),
    ) -> Result<(), String> {
        let is_over = !is_busy
            && memory.pool.waiting(Kind::Work) == 0
            && self.calls.iter().all(|call| call.pace == Pace::Stalled);
        for call in &mut self.calls {
            call.ticks += 1;
            let gives_up = call.pace == Pace::Stalled && is_busy && self.rng.u32(0..50) == 0;
            if call.has_all_events(revision) || is_over || gives_up {
                call.end.cancel();
            }
        }
        let has_ended = |call: &mut OpenCall| {
            let is_read = call.end.status().is_some() && call.end.account().held().total() == 0;
            is_read || call.end.is_cancelled()
        };
        self.calls.extract_if(.., has_ended).try_for_each(|call| call.end(memory, probes, watches))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }
}

impl Request {
    fn sorts(&self) -> bool {
        match self {
            Self::Range(range) => range.sort_target != 0,
            Self::Txn(ranges) => ranges.iter().any(|range| range.sort_target != 0),
            _ => false,
        }
    }

    fn encode(&self) -> (Method, Bytes) {
        let (method, message) = match self {
            Self::Range(range) => (Method::Range, range.encode_to_vec()),
            Self::Stream(range) => (Method::RangeStream, range.encode_to_vec()),
            Self::Txn(ranges) => {
                let op = |range| RequestOp { request: Some(Op::RequestRange(range)) };
                let success = ranges.iter().cloned().map(op).collect();
                (Method::Txn, TxnRequest { success, ..TxnRequest::default() }.encode_to_vec())
            }
            Self::Leases => (Method::LeaseLeases, LeaseLeasesRequest {}.encode_to_vec()),
            Self::TimeToLive(id) => {
                (Method::LeaseTimeToLive, probes::keys_of_lease(*id).encode_to_vec())
            }
            Self::Watch(WatchRecord { key, range_end, start_revision, prev_kv, .. }, _) => {
                let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
                    key: key.clone(),
                    range_end: range_end.clone(),
                    start_revision: *start_revision,
                    prev_kv: *prev_kv,
                    ..WatchCreateRequest::default()
                }));
                (Method::Watch, WatchRequest { request_union }.encode_to_vec())
            }
        };
        (method, message.into())
    }
}

impl OpenCall {
    /// Reads the responses to a watcher. True if it expects no more.
    fn has_all_events(&mut self, revision: i64) -> bool {
        let Request::Watch(record, last) = &mut self.request else { return false };
        while let Some((message, _)) = self.end.receive() {
            let response = WatchResponse::decode(message).expect("a response can be decoded");
            let is_canceled = response.canceled;
            record.responses.push((0, response));
            if is_canceled {
                return true;
            }
        }
        if self.ticks <= WATCH_TICKS {
            *last = revision;
            return false;
        }
        let newest = record.responses.iter().rev().find_map(|(_, it)| it.events.last());
        newest.is_some_and(|event| revision_of(event) >= *last)
    }

    fn end(
        self,
        memory: &MemberMemory,
        probes: &mut Vec<ProbeResult>,
        watches: &mut Vec<WatchRecord>,
    ) -> Result<(), String> {
        let Self { request, end, .. } = self;
        let is_whole = match end.status() {
            None => false,
            Some(CallStatus::Sent(status, _))
                if status.code == Code::ResourceExhausted && !request.sorts() =>
            {
                return Err(format!("a call that needs little memory is refused: {status:?}"));
            }
            // A unary response loses its view only if it gets no file either.
            Some(CallStatus::Sent(status, _))
                if status == Rejected::Compacted.into()
                    && end.is_aborted()
                    && !matches!(request, Request::Stream(_))
                    && !memory.spill_space.has_refused() =>
            {
                return Err("a response breaks off, although there is room to spill it".to_owned());
            }
            Some(CallStatus::Sent(status, _)) => status == Status::OK,
            Some(CallStatus::Dropped) => {
                return Err("a call was dropped without a status".to_owned());
            }
        };
        let responses = match request {
            Request::Watch(record, _) => {
                watches.push(record);
                Vec::new()
            }
            _ if !is_whole => Vec::new(),
            Request::Range(range) => vec![V3Response::Range(range, merged(&end))],
            Request::Stream(range) => {
                let response = merged::<RangeStreamResponse>(&end).range_response;
                vec![V3Response::Range(range, response.unwrap_or_default())]
            }
            Request::Txn(ranges) => split(ranges, merged(&end))?,
            Request::Leases => vec![V3Response::Leases(merged(&end))],
            Request::TimeToLive(_) => vec![V3Response::TimeToLive(merged(&end))],
        };
        probes.extend(responses.into_iter().map(ProbeResult::V3));
        Ok(())
    }
}

fn merged<M: Message + Default>(end: &ClientEnd) -> M {
    let mut response = M::default();
    while let Some((message, _)) = end.receive() {
        response.merge(message).expect("a response can be decoded");
    }
    response
}

/// Each range of a transaction, as a response at the transaction's revision.
fn split(ranges: Vec<RangeRequest>, txn: TxnResponse) -> Result<Vec<V3Response>, String> {
    if txn.responses.len() != ranges.len() {
        return Err(format!("{} ranges get {txn:?}", ranges.len()));
    }
    let pairs = ranges.into_iter().zip(txn.responses);
    let responses = pairs.map(|(range, op)| match op.response {
        Some(OpResponse::ResponseRange(response)) => {
            Ok(V3Response::Range(range, RangeResponse { header: txn.header, ..response }))
        }
        other => Err(format!("a range gets {other:?}")),
    });
    responses.collect()
}
