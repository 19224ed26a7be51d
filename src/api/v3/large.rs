//! Responses that are too large to be encoded at once.
//!
//! They are measured here, and then sent in [`parts`]. The keys of a sort and the operations of a
//! transaction have to stay in memory. A sort that outgrows its grant frees its keys, waits for a
//! larger one, and starts again.

use std::rc::Rc;
use std::time::Instant;

use urd_base::error::Unavailable;
use urd_base::ids::Revision;
use urd_base::limits;
use urd_memory::{Grant, Kind, NoRetry};
use urd_proto::etcdserverpb::ResponseHeader;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Reply, SMALL_RESPONSE_BYTES, unless_cancelled};
use urd_rpc::slow::SlowCallDetails;
use urd_rpc::status::{CANCELLED, Code, Status};
use urd_store::LargeRead;

use super::held_view::HeldView;
use super::parts::{self, MessageMemory, drop_off_thread_if_large};
use crate::node::{DAMAGED, Tasks, fail_if_damaged, with_owned_state};

/// Bytes of key-values that one step counts to find a large response's size. Twice an encoding
/// step, because counting is faster.
const MEASURE_BYTES: usize = 2 * limits::RANGE_SLICE_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseOrigin {
    Read,
    /// The response is for a write that was applied. An error must report that, or the client would
    /// repeat the write.
    Write,
}

/// Why a response is not sent.
enum Unsent {
    Cancelled,
    TooLarge,
    NoMemory,
    /// Other calls have the memory, and this one cannot wait for it.
    Crowded,
    Damaged,
}

impl Unsent {
    fn status(self, origin: ResponseOrigin, revision: Revision) -> Status {
        let max = limits::RESPONSE_BYTES_MAX;
        let text = match (self, origin) {
            (Self::Cancelled, _) => return CANCELLED,
            (Self::Damaged, _) => return DAMAGED,
            (Self::Crowded, ResponseOrigin::Read) => return Unavailable::TooManyRequests.into(),
            (Self::TooLarge, ResponseOrigin::Read) => format!(
                "etcdserver: the range is larger than {max} bytes; ask for it in pages (limit)"
            ),
            (Self::NoMemory, ResponseOrigin::Read) => {
                "urd: the sort or the transaction needs more memory \
                than --memory-limit allows; set a limit, or ask for less at once"
                    .to_owned()
            }
            (Self::TooLarge, ResponseOrigin::Write) => format!(
                "urd: the request was applied (revision {revision}), but its response is larger \
                 than {max} bytes; read the keys in pages"
            ),
            (Self::Crowded, ResponseOrigin::Write) => format!(
                "urd: the request was applied (revision {revision}), but other calls have the memory \
                 for its response; read the keys again"
            ),
            (Self::NoMemory, ResponseOrigin::Write) => format!(
                "urd: the request was applied (revision {revision}), but its response needs more \
                 memory than --memory-limit allows; read the keys in pages"
            ),
        };
        Status::new(Code::ResourceExhausted, text)
    }
}

/// What a range has done before it turned out to be large.
pub(super) struct Begun {
    /// For the key-values that it has encoded.
    pub(super) head: Grant,
    /// For the keys of its sort, until they are measured.
    pub(super) sorted: Grant,
    /// The same range from its start, in case its sort has to start again.
    pub(super) start: Option<LargeRead>,
}

/// Measures the response to `read`, then sends it in parts. Fails if it exceeds
/// [`limits::RESPONSE_BYTES_MAX`], or needs more memory than a call can get.
pub(super) fn answer<N: Tasks>(
    node: &Rc<N>,
    read: LargeRead,
    begun: Option<Begun>,
    origin: ResponseOrigin,
    header: ResponseHeader,
    mut reply: Box<dyn Reply>,
    details: impl Fn() -> SlowCallDetails + 'static,
) {
    let share = reply.scheduler_share();
    let started_at = Instant::now();
    let account = reply.account();
    let work = reply.take_grant().unwrap_or_else(|| account.grant(Kind::Work));
    let mut memory = MessageMemory { view: HeldView::new(&**node, &account), work, head: None };
    node.spawn_with(|node| async move {
        let read = match Box::pin(measure(&*node, read, begun, &mut memory, &*reply, &share)).await
        {
            Ok(read) => read,
            Err(unsent) => {
                // The client may retry with a smaller request at once.
                drop(memory);
                return reply.fail(unsent.status(origin, Revision(header.revision)));
            }
        };
        // Stop timing the call for the slow-call log now: the time to send the response depends on
        // the client. This also frees the request.
        let took = Some(started_at.elapsed());
        let details = { details }();
        memory.work.shrink_to(needed_bytes(&read));
        let mut stream = reply.stream();
        let message = read.into_message(header);
        match Box::pin(parts::send(&*node, message, memory, &mut *stream, &share)).await {
            Ok(()) => {
                let finish = || stream.finish(Status::OK);
                node.state().slow_calls.answer_measured(took, finish, || details.clone());
            }
            Err(status) => stream.finish(status),
        }
    });
}

/// The memory of `read` beyond that of any call.
fn needed_bytes(read: &LargeRead) -> usize {
    read.held_bytes().saturating_sub(SMALL_RESPONSE_BYTES)
}

/// Computes the response's size, one step per turn. The returned `read` knows the size.
async fn measure<N: Tasks>(
    node: &N,
    mut read: LargeRead,
    begun: Option<Begun>,
    memory: &mut MessageMemory,
    reply: &dyn Reply,
    share: &Share,
) -> Result<LargeRead, Unsent> {
    let MessageMemory { view, work, head } = memory;
    let (mut start, mut sorted) = match begun {
        Some(begun) => {
            *head = Some(begun.head);
            (begun.start, Some(begun.sorted))
        }
        None => (read.sorts().then(|| read.clone()), None),
    };
    loop {
        node.state().turns.wait_for_turn(share).await;
        // This phase does not depend on the client, so it may go on without a grant for its view.
        if view.renew(node, &mut read).is_ok()
            && let Some(start) = &mut start
        {
            start.move_to(&node.published().view);
        }
        let is_measured;
        (read, is_measured) =
            node.run_store_step(with_owned_state(read, |read| read.measure(MEASURE_BYTES))).await;
        drop(sorted.take());
        let needed = needed_bytes(&read);
        let unsent = match fail_if_damaged(node, is_measured) {
            Err(_) => Unsent::Damaged,
            Ok(_) if reply.cancelled() => Unsent::Cancelled,
            Ok(_) if read.bytes() > limits::RESPONSE_BYTES_MAX as u64 => Unsent::TooLarge,
            Ok(is_measured) if needed <= work.bytes() || work.try_resize(needed) => {
                if is_measured {
                    return Ok(read);
                }
                continue;
            }
            Ok(_) => {
                if let Some(start) = start.take() {
                    drop_off_thread_if_large(node, std::mem::replace(&mut read, start), needed)
                        .await;
                    *head = None;
                }
                let retry = work.resize_for_retry(needed_bytes(&read), needed);
                match unless_cancelled(reply, view.wait_for_memory(node, &mut read, retry)).await {
                    Ok(Ok(())) => {
                        start = read.sorts().then(|| read.clone());
                        continue;
                    }
                    Err(status) if status == CANCELLED => Unsent::Cancelled,
                    Ok(Err(NoRetry::TooLarge)) => Unsent::NoMemory,
                    Ok(Err(NoRetry::Crowded)) | Err(_) => {
                        reply.account().pool().count_refusal();
                        Unsent::Crowded
                    }
                }
            }
        };
        let held_bytes = read.held_bytes();
        drop_off_thread_if_large(node, read, held_bytes).await;
        return Err(unsent);
    }
}
