//! `etcdserverpb.KV`: writes go through the log, and ranges are read from the published state.
//!
//! A write is decoded to validate it. The log gets its original bytes without unknown fields,
//! unless it has long values, which are compressed (`store/compressed`). A small range is encoded
//! at once. A longer one is measured first, and then sent in parts (`large`).

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_base::limits;
use urd_member::published::Published;
use urd_proto::etcdserverpb::{CompactionRequest, RangeRequest, RangeResponse, TxnRequest};
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::observed::{CallEnding, CallObserver};
use urd_rpc::reply::{Reply, callback_for};
use urd_rpc::slow::SlowCallDetails;
use urd_rpc::status::{Code, REQUEST_TOO_LARGE, Status};
use urd_store::command::CommandKind;
use urd_store::{
    self as store, Checked, LargeRead, RangeScan, RangeStart, RangeStep, RangeTail, View,
    compressed, validate,
};

use super::answers::answer_later;
use super::key_length;
use super::large::{self, Begun, ResponseOrigin};
use super::requests::{decode, decode_txn, decode_valid};
use crate::node::{
    ApiMeasurement, DAMAGED, HostUpkeep, LogAccess, MaintenanceAccess, MeasuredRead, StateAccess,
    Tasks, fail_if_damaged_or_rejected, read_then, run_read_step,
};
use crate::quota;
use crate::read::WaitingRead;

/// Initial capacity of the buffer for a range's response.
const RANGE_FIRST_BYTES: usize = 512;

/// Decodes and validates a KV request. As in etcd, its errors have precedence over invalid
/// credentials.
pub(super) fn validate_request<N: StateAccess>(
    node: &N,
    method: Method,
    message: &Bytes,
) -> Result<(), Status> {
    match method {
        Method::Range => decode_valid(message, validate::range).map(drop),
        Method::RangeStream => Ok(validate::range_stream(&decode(message)?)?),
        Method::Put => Ok(validate::put(&decode(message)?)?),
        Method::DeleteRange => Ok(validate::delete_range(&decode(message)?)?),
        Method::Txn => decode_valid_txn(node, message).map(drop),
        _ => Ok(()),
    }
}

#[inline]
fn decode_valid_txn<N: StateAccess>(node: &N, message: &Bytes) -> Result<TxnRequest, Status> {
    let request = decode_txn(message)?;
    validate::txn(&request, node.state().limits.txn_ops)?;
    Ok(request)
}

pub(super) fn check_range_permission(
    view: &View,
    reply: &dyn Reply,
    request: &RangeRequest,
) -> Result<(), Rejected> {
    let auth = view.auth();
    if !auth.is_enabled() {
        return Ok(());
    }
    let reader = reply.caller_for_read(auth.revision());
    auth.check_range(reader.as_ref(), &request.key, &request.range_end)
}

pub fn put<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let checked = decode_valid(message, validate::put)
        .and_then(|request| check_size(node, message).map(|()| request))
        .and_then(|request| key_length::check_put(&**node, &request).map(|()| request));
    match checked {
        Ok(request) if quota::is_exceeded(node, quota::put_cost(&request)) => {
            quota::refuse(node, reply);
        }
        Ok(request) => match encode_compressed(&**node, message, || compressed::put(&request)) {
            Some(compressed) => node.propose_write(CommandKind::CompressedPut, &compressed, reply),
            None => node.propose_write(CommandKind::Put, message, reply),
        },
        Err(status) => reply.fail(status),
    }
}

/// The member keeps the space for any deletion, so the quota is not checked.
pub fn delete_range<N: LogAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    match decode_valid(message, validate::delete_range).and_then(|_| check_size(node, message)) {
        Ok(()) => node.propose_write(CommandKind::DeleteRange, message, reply),
        Err(status) => reply.fail(status),
    }
}

/// `Txn`. Without writes, it is a linearizable read, unless all its ranges are serializable.
pub fn txn<N: LogAccess + MaintenanceAccess>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    match decode_valid_txn(&**node, message) {
        Err(status) => reply.fail(status),
        Ok(request) if !store::has_writes(&request) => {
            if store::is_serializable(&request) {
                super::txn::answer_read(node, request, reply);
            } else {
                node.queue_linearizable_read(WaitingRead::Txn(request, reply));
            }
        }
        Ok(request) => match check_size(node, message)
            .and_then(|()| key_length::check_txn(&**node, &request))
        {
            Ok(()) if quota::is_exceeded(node, quota::txn_cost(&request)) => {
                quota::refuse(node, reply);
            }
            Ok(()) => match encode_compressed(&**node, message, || compressed::txn(&request)) {
                Some(compressed) => {
                    node.propose_write(CommandKind::CompressedTxn, &compressed, reply)
                }
                None => node.propose_write(CommandKind::Txn, message, reply),
            },
            Err(status) => reply.fail(status),
        },
    }
}

/// Re-encodes a write request with compressed values. `None` if the original `message` is to be
/// proposed instead.
fn encode_compressed<N: StateAccess, M: Message>(
    node: &N,
    message: &Bytes,
    compress: impl FnOnce() -> Option<M>,
) -> Option<Bytes> {
    if message.len() < compressed::VALUE_BYTES_MIN || !node.state().limits.compresses_values {
        return None;
    }
    Some(compress()?.encode_to_vec().into())
}

/// How often a physical compaction checks whether the revisions are removed.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// `Compact`. A *physical* compaction gets its response after the revisions are removed.
pub fn compact<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    message: &Bytes,
    reply: Box<dyn Reply>,
) {
    match decode::<CompactionRequest>(message) {
        Ok(request) if request.physical => {
            let spawner = Rc::clone(node);
            let respond_after_removal = callback_for(reply, move |reply, response| {
                spawner.spawn_with(|node| async move {
                    let revision = Revision(request.revision);
                    let _urgency = response.is_ok().then(|| node.upkeep().urge_jobs());
                    while response.is_ok()
                        && node.published().view.finished_compaction() < revision
                        && !reply.cancelled()
                    {
                        node.sleep(REMOVAL_POLL_INTERVAL).await;
                    }
                    reply.respond(response);
                });
            });
            node.propose(CommandKind::Compaction, message, respond_after_removal);
        }
        Ok(_) => node.propose(CommandKind::Compaction, message, reply),
        Err(status) => reply.fail(status),
    }
}

pub fn range<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    message: &Bytes,
    reply: Box<dyn Reply>,
) {
    match decode_valid(message, validate::range) {
        Ok(request) if request.serializable => answer_range(node, request, reply),
        Ok(request) => node.queue_linearizable_read(WaitingRead::Range(request, reply)),
        Err(status) => reply.fail(status),
    }
}

pub fn answer_range<N: MaintenanceAccess>(
    node: &Rc<N>,
    request: RangeRequest,
    reply: Box<dyn Reply>,
) {
    // Read nothing while the client leaves many responses unread.
    if reply.congested() {
        return answer_later(node, reply, |node, reply| answer_range(node, request, reply));
    }
    node.upkeep().measure(ApiMeasurement::RangeBegun);
    let published = node.published();
    if let Err(rejected) = check_range_permission(&published.view, &*reply, &request) {
        return reply.fail(rejected.into());
    }
    let started_at = Instant::now();
    let first_scan = move || (begin_range(&published.view, &request), published, request);
    read_then(node, first_scan, move |node, (scan_result, published, request)| {
        finish_or_queue_range(node, published, request, scan_result, started_at, reply);
    });
}

/// Scans and encodes the first key-values of a range. A small range is complete after that.
#[inline]
fn begin_range(
    view: &View,
    request: &RangeRequest,
) -> Checked<Result<(RangeStart, Encoded), Rejected>> {
    let mut encoded = Encoded::with_capacity(RANGE_FIRST_BYTES);
    let start = RangeScan::begin(view, request, limits::RANGE_AT_ONCE_BYTES, encoded.buffer())?;
    Ok(start.map(|start| (start, encoded)))
}

/// Sends a range's response if the first scan has completed it, or else queues the rest as a large
/// read.
#[inline]
fn finish_or_queue_range<N: MaintenanceAccess>(
    node: &Rc<N>,
    published: Arc<Published>,
    request: RangeRequest,
    scan_result: Checked<Result<(RangeStart, Encoded), Rejected>>,
    started_at: Instant,
    reply: Box<dyn Reply>,
) {
    match fail_if_damaged_or_rejected(&**node, scan_result) {
        Err(status) => {
            node.upkeep().measure(ApiMeasurement::Read(
                MeasuredRead::Range { is_success: false },
                started_at.elapsed(),
            ));
            reply.fail(status);
        }
        Ok((RangeStart::Done(tail), encoded)) => {
            node.upkeep().measure(ApiMeasurement::Read(
                MeasuredRead::Range { is_success: true },
                started_at.elapsed(),
            ));
            finish_range(node, &published, &request, &tail, encoded, reply);
        }
        Ok((RangeStart::More(scan), encoded)) => {
            let reply = LargeRangeTimer { node: Rc::clone(node), started_at }.attach(reply);
            continue_range_in_turn(node, published, request, *scan, encoded, reply);
        }
    }
}

/// Sends the response to a range whose key-values are all in `encoded`.
#[inline]
fn finish_range<N: Tasks>(
    node: &Rc<N>,
    published: &Published,
    request: &RangeRequest,
    tail: &RangeTail,
    mut encoded: Encoded,
    reply: Box<dyn Reply>,
) {
    // The client may leave a large response unread. One that is sent in parts holds no memory then.
    if !reply.takes_whole(encoded.payload_len()) {
        return read_in_parts(node, published, request.clone(), None, reply);
    }
    encoded.append(&range_tail(&**node, published, tail));
    let details = || SlowCallDetails::of_range(request, Some(tail.count));
    node.state().slow_calls.answer(|| reply.unary(encoded), details);
}

/// Records a large range's duration in the metrics when its call ends. The time includes waits for
/// the client.
struct LargeRangeTimer<N> {
    node: Rc<N>,
    started_at: Instant,
}

impl<N: MaintenanceAccess> CallObserver for LargeRangeTimer<N> {
    fn ended(self, end: CallEnding<'_>) {
        let is_success = match end {
            CallEnding::Message(_) => true,
            CallEnding::Status(status) => status.code == Code::Ok,
            CallEnding::Dropped => false,
        };
        self.node.upkeep().measure(ApiMeasurement::Read(
            MeasuredRead::Range { is_success },
            self.started_at.elapsed(),
        ));
    }
}

/// Scans one more slice of a range in its turn. Responds at once if that completes the range, or
/// else in parts.
fn continue_range_in_turn<N: Tasks>(
    node: &Rc<N>,
    published: Arc<Published>,
    request: RangeRequest,
    scan: RangeScan,
    encoded: Encoded,
    reply: Box<dyn Reply>,
) {
    let share = reply.scheduler_share();
    // Without memory to spare, drop the key-values that are encoded so far, rather than hold them
    // during the wait.
    let account = reply.account();
    let Some(grant) = account.try_spare(encoded.payload_len() + scan.held_bytes()) else {
        return read_in_parts(node, &published, request, None, reply);
    };
    node.spawn_with(|node| async move {
        node.state().turns.wait_for_turn(&share).await;
        drop(grant);
        let scan_slice = run_read_step(&*node, (scan, encoded), |(scan, encoded)| {
            scan.step(limits::RANGE_SLICE_BYTES, encoded.buffer())
        });
        let Ok(((scan, encoded), step)) = scan_slice.await else { return reply.fail(DAMAGED) };
        if let RangeStep::Done(tail) = &step {
            return finish_range(&node, &published, &request, tail, encoded, reply);
        }
        // Large values overrun the slices. They are cheap to scan again, and costly to hold for
        // every waiting call.
        let is_small = encoded.payload_len() <= 2 * limits::RANGE_SLICE_BYTES;
        let head = is_small.then(|| account.try_spare(encoded.payload_len())).flatten();
        let grants = head.zip(account.try_spare(scan.held_bytes()));
        let partial_scan =
            grants.map(|(head, sorted)| (scan, encoded, Begun { head, sorted, start: None }));
        read_in_parts(&node, &published, request, partial_scan, reply);
    });
}

/// Sends a large `Range` response in parts. `partial_scan` is the scan so far, with the key-values
/// that it has encoded and their grants. Pass `None` to scan from the start, which saves that memory while the
/// request waits for its turn.
fn read_in_parts<N: Tasks>(
    node: &Rc<N>,
    published: &Published,
    request: RangeRequest,
    partial_scan: Option<(RangeScan, Encoded, Begun)>,
    reply: Box<dyn Reply>,
) {
    let from_start = || {
        let scan = RangeScan::new(published.view.clone(), &request);
        fail_if_damaged_or_rejected(&**node, scan).map(|scan| LargeRead::range(scan, Bytes::new()))
    };
    let prepared = match partial_scan {
        Some((scan, encoded, begun)) => {
            let read = LargeRead::range(scan, encoded.into_payload());
            let start = read.sorts().then(from_start).transpose();
            start.map(|start| (read, Some(Begun { start, ..begun })))
        }
        None => from_start().map(|read| (read, None)),
    };
    let (read, begun) = match prepared {
        Ok(prepared) => prepared,
        Err(status) => return reply.fail(status),
    };
    let header = node.header(published);
    let details = move || SlowCallDetails::of_range(&request, None);
    large::answer(node, read, begun, ResponseOrigin::Read, header, reply, details);
}

/// The fields of a `RangeResponse` that follow its keys.
fn range_tail<N: StateAccess>(node: &N, published: &Published, tail: &RangeTail) -> RangeResponse {
    RangeResponse {
        header: Some(node.header_at(published, tail.revision)),
        kvs: Vec::new(),
        more: tail.more,
        count: tail.count,
    }
}

/// Fails if a request is larger than `--max-request-bytes`.
pub(super) fn check_size<N: StateAccess>(node: &Rc<N>, message: &Bytes) -> Result<(), Status> {
    if message.len() > node.state().limits.request_bytes { Err(REQUEST_TOO_LARGE) } else { Ok(()) }
}
