//! Responses that are too large to be encoded at once.
//!
//! Each part is encoded when the connection has space for it. A slow client costs only a position
//! and the view that is read, so the number of large responses is not limited. The keys of a sort
//! and the operations of a long transaction have to stay in memory, in a [`Workspace`].

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use urd_base::ids::Revision;
use urd_base::limits;
use urd_base::race::after;
use urd_proto::etcdserverpb::ResponseHeader;
use urd_rpc::fair::{Credit, HeldMemory, MemoryPressure, Share};
use urd_rpc::reply::{Reply, ReplyStream, unless_cancelled};
use urd_rpc::slow::SlowCallDetails;
use urd_rpc::status::{CANCELLED, Code, Status};
use urd_store::{Checked, LargeMessage, LargeRead};

use super::stalls::StallGuard;
use crate::node::{DAMAGED, Tasks, fail_if_damaged, run_read_step, with_owned_state};
use crate::workspace::Workspace;

/// Bytes of key-values that one step counts to find a large response's size. Twice an encoding
/// step, because counting is faster.
const MEASURE_BYTES: usize = 2 * limits::RANGE_SLICE_BYTES;

/// A response that holds more bytes than this is freed on another thread: it may consist of
/// millions of allocations.
const FREED_ON_SHARD_BYTES_MAX: usize = 4 << 20;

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
    Damaged,
}

impl Unsent {
    fn status(self, origin: ResponseOrigin, revision: Revision) -> Status {
        let max = limits::RESPONSE_BYTES_MAX;
        let text = match (self, origin) {
            (Self::Cancelled, _) => return CANCELLED,
            (Self::Damaged, _) => return DAMAGED,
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
            (Self::NoMemory, ResponseOrigin::Write) => format!(
                "urd: the request was applied (revision {revision}), but its response needs more \
                 memory than --memory-limit allows; read the keys in pages"
            ),
        };
        Status::new(Code::ResourceExhausted, text)
    }
}

/// Measures the response to `read`, then sends it in parts. Fails if it exceeds
/// [`limits::RESPONSE_BYTES_MAX`] or the memory budget.
pub(super) fn answer<N: Tasks>(
    node: &Rc<N>,
    read: LargeRead,
    origin: ResponseOrigin,
    header: ResponseHeader,
    reply: Box<dyn Reply>,
    details: impl Fn() -> SlowCallDetails + 'static,
) {
    let share = reply.scheduler_share();
    let started_at = Instant::now();
    let revision = Revision(header.revision);
    let mut workspace = Workspace::new(&**node);
    if workspace.set(read.held_bytes()).is_err() {
        return reply.fail(Unsent::NoMemory.status(origin, revision));
    }
    let mut stall_guard = StallGuard::new(&**node, "response");
    node.spawn_with(|node| async move {
        let (read, measured) = measure(&*node, read, &mut workspace, &*reply, &share).await;
        let held_bytes = read.held_bytes();
        if let Err(unsent) = measured {
            // Free the failed read's memory before the error is sent: the client may retry with a
            // smaller request at once.
            drop_off_thread_if_large(&*node, read, held_bytes).await;
            drop(workspace);
            return reply.fail(unsent.status(origin, revision));
        }
        // Stop timing the call for the slow-call log now: the time to send the response depends on
        // the client.
        let took = Some(started_at.elapsed());
        let mut stream = reply.stream();
        stall_guard.holds(&workspace);
        if read.is_txn() {
            stall_guard.holds_txn();
        }
        let sent =
            send(&*node, read.into_message(header), &mut *stream, &share, &mut stall_guard).await;
        let message = match sent {
            Ok(message) => message,
            Err(status) => return stream.finish(status),
        };
        // The client has gone, or has stopped reading.
        if message.left() > 0 {
            drop(stream);
            return drop_off_thread_if_large(&*node, message, held_bytes).await;
        }
        let finish = || stream.finish(Status::OK);
        node.state().slow_calls.answer_measured(took, finish, details);
    });
}

async fn drop_off_thread_if_large<N: Tasks>(
    node: &N,
    unsent: impl Send + 'static,
    held_bytes: usize,
) {
    if held_bytes > FREED_ON_SHARD_BYTES_MAX {
        node.compute(move || drop(unsent)).await;
    }
}

/// Computes the response's size, one step per turn. The returned `read` knows the size.
async fn measure<N: Tasks>(
    node: &N,
    mut read: LargeRead,
    workspace: &mut Workspace,
    reply: &dyn Reply,
    share: &Share,
) -> (LargeRead, Result<(), Unsent>) {
    let sorts = read.sorts();
    loop {
        node.state().turns.wait_for_turn(share).await;
        if sorts {
            let room = after(workspace.wait_to_grow(node, share), Ok(()));
            if unless_cancelled(reply, room).await.is_err() {
                return (read, Err(Unsent::Cancelled));
            }
        }
        let is_measured;
        (read, is_measured) =
            node.run_store_read(with_owned_state(read, |read| read.measure(MEASURE_BYTES))).await;
        let Ok(is_measured) = fail_if_damaged(node, is_measured) else {
            return (read, Err(Unsent::Damaged));
        };
        let measured = if reply.cancelled() {
            Err(Unsent::Cancelled)
        } else if read.bytes() > limits::RESPONSE_BYTES_MAX as u64 {
            Err(Unsent::TooLarge)
        } else if workspace.set(read.held_bytes()).is_err() {
            Err(Unsent::NoMemory)
        } else if is_measured {
            Ok(())
        } else {
            continue;
        };
        return (read, measured);
    }
}

/// A measured message that is encoded part by part.
pub(super) trait Parts: Send + 'static {
    /// Bytes that are not encoded yet.
    fn left(&self) -> u64;
    /// Encodes about `bytes` more.
    fn part(&mut self, bytes: usize) -> Checked<Bytes>;
    /// Memory that only saves CPU time for the next part.
    fn cached_bytes(&self) -> usize {
        0
    }
    fn drop_cache(&mut self) {}
}

impl Parts for LargeMessage {
    fn left(&self) -> u64 {
        self.left()
    }

    fn part(&mut self, bytes: usize) -> Checked<Bytes> {
        self.part(bytes)
    }

    fn cached_bytes(&self) -> usize {
        self.cached_bytes()
    }

    fn drop_cache(&mut self) {
        self.drop_cache();
    }
}

/// Waits until the client can take a part of the response, and returns the part's best size. `None`
/// if the client has gone or stalled.
async fn wait_for_capacity<N: Tasks>(
    node: &N,
    stream: &mut dyn ReplyStream,
    stall_guard: &mut StallGuard,
) -> Option<usize> {
    stall_guard.wait(node, poll_fn(|context| stream.poll_capacity(context))).await.ok()?.ok()
}

/// Sends `message` in parts, without the final gRPC status. Returns `message`, with unsent bytes if
/// the client left or stalled.
pub(super) async fn send<N: Tasks, M: Parts>(
    node: &N,
    mut message: M,
    stream: &mut dyn ReplyStream,
    share: &Share,
    stall_guard: &mut StallGuard,
) -> Result<M, Status> {
    let message_bytes =
        u32::try_from(message.left()).expect("invariant: the size of the response is limited");
    stream.begin_message(message_bytes);
    let mut credit = Credit::default();
    let mut sent_bytes = 0;
    let memory = node.state().turns.memory();
    let mut charge = HeldMemory::new(Arc::clone(memory));
    while message.left() > 0 {
        let Some(wanted_bytes) = wait_for_capacity(node, stream, stall_guard).await else { break };
        let granted_bytes = node.state().turns.next_part(share, &mut credit, wanted_bytes).await;
        // Check the capacity again: while this call was queued, other calls may have filled the
        // connection's send buffer.
        let Some(free_bytes) = wait_for_capacity(node, stream, stall_guard).await else { break };
        let part_bytes = free_bytes.min(granted_bytes);
        let part;
        (message, part) =
            run_read_step(node, message, move |message| message.part(part_bytes)).await?;
        if memory.pressure() == MemoryPressure::Severe {
            message.drop_cache();
        }
        charge.set(message.cached_bytes());
        sent_bytes += part.len() as u64;
        assert_eq!(
            sent_bytes + message.left(),
            u64::from(message_bytes),
            "invariant: a response has the length that was measured"
        );
        if !part.is_empty() {
            stream.send_part(part);
        }
    }
    Ok(message)
}
