//! Sends a large revision in parts, as its client takes them.

use std::future::poll_fn;
use std::sync::Arc;

use urd_base::error::Unavailable;
use urd_base::limits;
use urd_rpc::fair::{Credit, Share};
use urd_rpc::reply::{Cancelled, ReplyStream};
use urd_rpc::status::{Code, Status};

use super::{LargeRevision, PART_BYTES_MIN};
use crate::node::{Tasks, run_read_step};
use crate::v3::waits::unless_stalled;
use crate::v3::watch::groups::WatcherId;
use crate::v3::watch::stream::{CLIENT_GONE, WatchStreamEnd};

/// Cancels the watcher if a response is larger than clients accept.
pub(in crate::v3::watch) async fn send<N: Tasks>(
    node: &N,
    stream_id: usize,
    mut large: Box<LargeRevision>,
    stream: &mut dyn ReplyStream,
    share: &Share,
) -> Result<(), WatchStreamEnd> {
    let state = node.state();
    let mut credit = Credit::default();
    // Each round sends one response. A gRPC message begins with its length, so the events are
    // measured first.
    while large.next_to_measure.is_some() {
        let mut is_measured = false;
        while !is_measured && large.unsent_bytes <= limits::RESPONSE_BYTES_MAX {
            wait_for_capacity(node, stream).await?;
            state.turns.wait_for_turn(share).await;
            (large, is_measured) = run_read_step(node, large, |large| large.measure()).await?;
        }
        if large.unsent_bytes > limits::RESPONSE_BYTES_MAX {
            let revision = large.revision;
            let reason = format!(
                "etcdserver: the events of revision {} have more than {} bytes; watch with fragment",
                revision.0,
                limits::RESPONSE_BYTES_MAX
            );
            let watcher_id = WatcherId { stream: stream_id, id: large.watch_id() };
            state.watchers.borrow_mut().end_watcher(watcher_id, &reason, revision);
            return Ok(());
        }
        if large.unsent_bytes == 0 {
            break;
        }
        let head = large.head();
        let bytes = u32::try_from(head.len() + large.unsent_bytes);
        stream.begin_message(bytes.expect("invariant: the size of the response is limited"));
        stream.send_part(head);
        while large.unsent_bytes > 0 {
            let wanted_bytes =
                wait_for_capacity(node, stream).await?.min(limits::RANGE_SLICE_BYTES);
            let bytes =
                state.turns.next_part(share, &mut credit, wanted_bytes.max(PART_BYTES_MIN)).await;
            let part;
            let memory = Arc::clone(state.turns.memory());
            (large, part) =
                run_read_step(node, large, move |large| large.next_part(bytes, &memory)).await?;
            if part.is_empty() {
                // End the turn: the scan used CPU time, although it found no events.
                credit = Credit::default();
            } else {
                state.watchers.borrow_mut().streams[stream_id].sent_bytes += part.len();
                stream.send_part(part);
            }
        }
        state.watchers.borrow_mut().count_sent(std::mem::take(&mut large.event_count));
    }
    Ok(())
}

/// Waits until the client can take more of a watch response, and returns how many bytes. Fails if
/// the client stalls for too long, because the response's view keeps obsolete store files on disk.
async fn wait_for_capacity<N: Tasks>(
    node: &N,
    stream: &mut dyn ReplyStream,
) -> Result<usize, WatchStreamEnd> {
    if node.is_draining() {
        return Err(Some(Unavailable::Stopped.into()));
    }
    let capacity = poll_fn(|context| stream.poll_capacity(context));
    match unless_stalled(node, "watch", limits::RESPONSE_STALL_MAX, capacity).await {
        Some(capacity) => capacity.map_err(|Cancelled| CLIENT_GONE),
        None => Err(Some(Status::new(Code::Unavailable, "etcdserver: the client takes no events"))),
    }
}
