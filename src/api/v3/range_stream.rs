//! `RangeStream`: a range in messages of limited size. Only the last one has `header`, `more` and
//! `count`.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use urd_base::limits;
use urd_member::published::Published;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::{Credit, MemoryPressure, Share};
use urd_rpc::reply::{Reply, ReplyStream};
use urd_rpc::status::Status;
use urd_store::{Checked, RangeScan, RangeStep, RangeTail, validate};

use super::kv::check_range_permission;
use super::long_message;
use super::requests::decode_valid;
use super::stalls::StallGuard;
use crate::node::{
    ApiMeasurement, HostUpkeep, LogAccess, MaintenanceAccess, Tasks, fail_if_damaged_or_rejected,
    run_read_step,
};
use crate::read::WaitingRead;

/// Protobuf's field number of `RangeStreamResponse.range_response`.
const RESPONSE_FIELD: u32 = 1;
/// The smallest budget for a message under memory pressure.
const SCARCE_BYTES_MIN: usize = 2048;

pub(super) fn call<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    message: &Bytes,
    reply: Box<dyn Reply>,
) {
    match decode_valid(message, validate::range_stream) {
        Ok(request) if request.serializable => answer(node, request, reply),
        Ok(request) => node.queue_linearizable_read(WaitingRead::RangeStream(request, reply)),
        Err(status) => reply.fail(status),
    }
}

pub(super) fn answer<N: MaintenanceAccess>(
    node: &Rc<N>,
    request: RangeRequest,
    reply: Box<dyn Reply>,
) {
    node.upkeep().measure(ApiMeasurement::RangeBegun);
    let published = node.published();
    if let Err(rejected) = check_range_permission(&published.view, &*reply, &request) {
        return reply.fail(rejected.into());
    }
    let share = reply.scheduler_share();
    let view = published.view.clone();
    let mut stall_guard = StallGuard::new(&**node, "response");
    node.spawn_with(|node| async move {
        let scan = node.run_store_read(move || RangeScan::new(view, &request)).await;
        let scan = match fail_if_damaged_or_rejected(&*node, scan) {
            Ok(scan) => scan,
            Err(status) => return reply.fail(status),
        };
        let stream = RefCell::new(reply.stream());
        let sent = send(&*node, &published, scan, &stream, &share, &mut stall_guard).await;
        stream.into_inner().finish(sent.err().unwrap_or(Status::OK));
    });
}

async fn send<N: Tasks>(
    node: &N,
    published: &Published,
    mut scan: RangeScan,
    stream: &RefCell<Box<dyn ReplyStream>>,
    share: &Share,
    stall_guard: &mut StallGuard,
) -> Result<(), Status> {
    let turns = &node.state().turns;
    let header = node.header(published);
    let capacity = || poll_fn(|context| stream.borrow_mut().poll_capacity(context));
    let mut credit = Credit::default();
    loop {
        stall_guard.wait(node, capacity()).await??;
        turns.next_part(share, &mut credit, limits::RANGE_SLICE_BYTES).await;
        // What exceeds the client's window waits in memory.
        let free_bytes = stall_guard.wait(node, capacity()).await??;
        let bytes = if turns.memory().pressure() == MemoryPressure::Low {
            limits::RANGE_SLICE_BYTES
        } else {
            // The other half is for the key-value that crosses the budget.
            (free_bytes / 2).clamp(SCARCE_BYTES_MIN, limits::RANGE_SLICE_BYTES)
        };
        let start = scan.clone();
        let (message, is_last);
        (scan, (message, is_last)) =
            run_read_step(node, scan, move |scan| next_message(scan, bytes, header)).await?;
        if long_message::must_split(node, &message, free_bytes) {
            drop(message);
            let encode = move || Ok(next_message(&mut start.clone(), bytes, header)?.0);
            long_message::send_in_parts(node, stream, share, stall_guard, encode).await?;
        } else {
            stream.borrow_mut().send(message);
        }
        if is_last {
            return Ok(());
        }
    }
}

/// Encodes about `bytes` of key-values, and returns whether that message is the last.
fn next_message(
    scan: &mut RangeScan,
    bytes: usize,
    header: ResponseHeader,
) -> Checked<(Encoded, bool)> {
    // The margin is for the key-value that crosses the limit.
    let mut response = BytesMut::with_capacity(bytes + bytes / 4);
    response.put_bytes(0, Encoded::FIELD_HEAD_BYTES);
    let step = scan.step(bytes, &mut response)?;
    if let RangeStep::Done(RangeTail { revision, more, count }) = step {
        let header = Some(ResponseHeader { revision: revision.0, ..header });
        let tail = RangeResponse { header, kvs: Vec::new(), more, count };
        tail.encode(&mut response).expect("invariant: a BytesMut grows as needed");
    }
    Ok((Encoded::of_field(response, RESPONSE_FIELD), step != RangeStep::More))
}
