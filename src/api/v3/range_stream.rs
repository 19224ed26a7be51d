//! `RangeStream`: a range in messages of limited size. Only the last one has `header`, `more` and
//! `count`.
//!
//! As in etcd, that message also has the last key, and only an empty result has a message without
//! keys. Kubernetes relies on both, because it stops reading as soon as its page is full.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use urd_base::limits;
use urd_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::{Credit, Share};
use urd_rpc::reply::{Reply, ReplyStream};
use urd_rpc::status::Status;
use urd_store::{Checked, RangeNext, RangeScan, RangeStep, RangeTail, validate};

use super::held_view::HeldView;
use super::kv::check_range_permission;
use super::long_message;
use super::requests::decode_valid;
use crate::node::{
    ApiMeasurement, HostUpkeep, LogAccess, MaintenanceAccess, Tasks, fail_if_damaged_or_rejected,
    run_read_step,
};
use crate::read::WaitingRead;

/// Protobuf's field number of `RangeStreamResponse.range_response`.
const RESPONSE_FIELD: u32 = 1;
/// The smallest budget for a message without memory to spare.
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
    let header = node.header(&published);
    let mut held_view = HeldView::new(&**node, &reply.account());
    node.spawn_with(|node| async move {
        let scan = node.run_store_read(move || RangeScan::new(view, &request)).await;
        let scan = match fail_if_damaged_or_rejected(&*node, scan) {
            Ok(scan) => scan,
            Err(status) => return reply.fail(status),
        };
        let stream = RefCell::new(reply.stream());
        let sent = send(&*node, header, scan, &stream, &share, &mut held_view).await;
        stream.into_inner().finish(sent.err().unwrap_or(Status::OK));
    });
}

async fn send<N: Tasks>(
    node: &N,
    header: ResponseHeader,
    mut scan: RangeScan,
    stream: &RefCell<Box<dyn ReplyStream>>,
    share: &Share,
    view: &mut HeldView,
) -> Result<(), Status> {
    let turns = &node.state().turns;
    let capacity = || poll_fn(|context| stream.borrow_mut().poll_capacity(context));
    let mut credit = Credit::default();
    loop {
        view.wait(node, &mut scan, capacity()).await??;
        turns.next_part(share, &mut credit, limits::RANGE_SLICE_BYTES).await;
        // What exceeds the client's window waits in memory.
        let free_bytes = view.wait(node, &mut scan, capacity()).await??;
        let bytes = if view.account().spare() >= 2 * limits::RANGE_SLICE_BYTES {
            limits::RANGE_SLICE_BYTES
        } else {
            // The other half is for the key-value that crosses the budget.
            (free_bytes / 2).clamp(SCARCE_BYTES_MIN, limits::RANGE_SLICE_BYTES)
        };
        let start = scan.clone();
        let (message, key_bytes);
        (scan, (message, key_bytes)) =
            run_read_step(node, scan, move |scan| next_message(scan, bytes, header)).await?;
        let encode = move |start: &RangeScan, next| {
            let mut keys = begin_message(key_bytes);
            start.repeat_step(key_bytes, &mut keys)?;
            Ok(finish_message(keys, next, header))
        };
        let (message, next) = match message {
            NextMessage::Complete(message, next) => (message, next),
            NextMessage::NoKeys => continue,
            // Finding the next key, or counting the keys beyond the limit, takes more turns. The
            // keys are encoded again afterward, so that they hold no memory in the meantime.
            NextMessage::Undecided => loop {
                turns.wait_for_turn(share).await;
                let next;
                (scan, next) =
                    run_read_step(node, scan, |scan| scan.peek(limits::RANGE_SLICE_BYTES)).await?;
                if let Some(next) = next {
                    let encoding = run_read_step(node, start.clone(), move |it| encode(it, next));
                    break (encoding.await?.1, next);
                }
            },
        };
        if long_message::must_split(view.account(), &message, free_bytes) {
            drop(message);
            let encode = move |[start, _]: &[RangeScan; 2]| encode(start, next);
            let sending =
                long_message::send_in_parts(node, stream, share, view, [start, scan], encode);
            [_, scan] = Box::pin(sending).await?;
        } else {
            stream.borrow_mut().send(message);
        }
        if next != RangeNext::KeyValue {
            return Ok(());
        }
    }
}

enum NextMessage {
    Complete(Encoded, RangeNext),
    /// The step has only skipped records.
    NoKeys,
    /// The step has yielded keys, but it is not known yet whether they are the last.
    Undecided,
}

/// Also returns the size of the message's key-values, which is about `bytes`.
fn next_message(
    scan: &mut RangeScan,
    bytes: usize,
    header: ResponseHeader,
) -> Checked<(NextMessage, usize)> {
    let mut keys = begin_message(bytes);
    let step = scan.step(bytes, &mut keys)?;
    let key_bytes = keys.len() - Encoded::FIELD_HEAD_BYTES;
    let next = match step {
        RangeStep::Done(tail) => RangeNext::End(tail),
        RangeStep::More if key_bytes == 0 => return Ok((NextMessage::NoKeys, 0)),
        RangeStep::More => match scan.peek(limits::RANGE_SLICE_BYTES)? {
            Some(next) => next,
            None => return Ok((NextMessage::Undecided, key_bytes)),
        },
    };
    Ok((NextMessage::Complete(finish_message(keys, next, header), next), key_bytes))
}

fn begin_message(key_bytes: usize) -> BytesMut {
    // The margin is for the key-value that crosses a budget, and for the last message's fields.
    let mut keys = BytesMut::with_capacity(key_bytes + key_bytes / 4);
    keys.put_bytes(0, Encoded::FIELD_HEAD_BYTES);
    keys
}

fn finish_message(mut keys: BytesMut, next: RangeNext, header: ResponseHeader) -> Encoded {
    if let RangeNext::End(RangeTail { revision, more, count }) = next {
        let header = Some(ResponseHeader { revision: revision.0, ..header });
        let tail = RangeResponse { header, kvs: Vec::new(), more, count };
        tail.encode(&mut keys).expect("invariant: a BytesMut grows as needed");
    }
    Encoded::of_field(keys, RESPONSE_FIELD)
}
