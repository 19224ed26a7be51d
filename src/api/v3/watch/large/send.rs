//! Sends a large revision in parts, as its client takes them.

use std::future::poll_fn;

use bytes::Bytes;
use futures_lite::future::or;
use urd_base::error::Unavailable;
use urd_base::limits;
use urd_base::race::after;
use urd_rpc::fair::{Credit, Share};
use urd_rpc::reply::{Cancelled, ReplyStream};
use urd_rpc::status::{Code, Status};

use super::LargeRevision;
use crate::node::{Tasks, run_read_step};
use crate::v3::held_view::HeldView;
use crate::v3::watch::ending::Reason;
use crate::v3::watch::groups::WatcherId;
use crate::v3::watch::stream::{CLIENT_GONE, WatchStreamEnd};

/// The smallest part while there is memory to spare. Each part costs a look-up in the history.
const PART_BYTES_MIN: usize = 64 * 1024;
/// The smallest part otherwise, when an event is encoded again for each of its parts.
const SCARCE_PART_BYTES_MIN: usize = 4 * 1024;

/// Cancels the watcher if a response is larger than clients accept.
pub(in crate::v3::watch) async fn send<N: Tasks>(
    node: &N,
    stream_id: usize,
    mut large: Box<LargeRevision>,
    stream: &mut dyn ReplyStream,
    share: &Share,
) -> Result<(), WatchStreamEnd> {
    let hub = &node.state().watchers;
    let mut credit = Credit::default();
    let account = hub.borrow().streams[stream_id].account().clone();
    let view = &mut HeldView::new(node, &account);
    // Each round sends one response. A gRPC message begins with its length, so the events are
    // measured first.
    while large.next_to_measure.is_some() {
        let mut is_measured = false;
        while !is_measured && large.unsent_bytes <= limits::RESPONSE_BYTES_MAX {
            wait_for_capacity(node, stream, view, &mut large).await?;
            node.state().turns.wait_for_turn(share).await;
            (large, is_measured) = run_read_step(node, large, |large| large.measure()).await?;
        }
        let watcher_id = WatcherId { stream: stream_id, id: large.watch_id() };
        if !hub.borrow_mut().may_send(watcher_id, &node.published().view) {
            break;
        }
        if large.unsent_bytes > limits::RESPONSE_BYTES_MAX {
            let revision = large.span.revision();
            let reason = format!(
                "etcdserver: the events of revision {} have more than {} bytes; watch with fragment",
                revision.0,
                limits::RESPONSE_BYTES_MAX
            );
            let status = Status::new(Code::ResourceExhausted, reason.clone());
            let reasons = [(watcher_id.id, Reason { text: &reason, status })];
            hub.borrow_mut().end_watchers(stream_id, reasons.into(), revision);
            return Ok(());
        }
        if large.unsent_bytes == 0 {
            break;
        }
        let head = large.head();
        let bytes = u32::try_from(head.len() + large.unsent_bytes);
        stream.begin_message(bytes.expect("invariant: the size of the response is limited"));
        if stream.wants_preview() {
            stream.preview_part(&head);
            let mut preview = large.clone();
            while preview.unsent_bytes > 0 {
                wait_for_capacity(node, stream, view, &mut preview).await?;
                node.state().turns.wait_for_turn(share).await;
                // These parts are dropped at once, so they can be large even if memory is short.
                let account = account.clone();
                let encode = move |it: &mut Box<LargeRevision>| {
                    it.next_part(limits::RANGE_SLICE_BYTES, &account)
                };
                let part;
                (preview, part) = run_read_step(node, preview, encode).await?;
                stream.preview_part(&part);
            }
        }
        stream.send_part(head);
        while large.unsent_bytes > 0 {
            let part;
            (large, part) = next_part(node, stream, view, large, share, &mut credit).await?;
            if !part.is_empty() {
                hub.borrow_mut().streams[stream_id].sent_bytes += part.len();
                stream.send_part(part);
            }
        }
        hub.borrow_mut().count_sent(std::mem::take(&mut large.event_count));
    }
    Ok(())
}

/// Encodes about as much of the response as the client can take, in the stream's turn.
async fn next_part<N: Tasks>(
    node: &N,
    stream: &mut dyn ReplyStream,
    view: &mut HeldView,
    mut large: Box<LargeRevision>,
    share: &Share,
    credit: &mut Credit,
) -> Result<(Box<LargeRevision>, Bytes), WatchStreamEnd> {
    let turns = &node.state().turns;
    let account = view.account().clone();
    let part_bytes = |capacity: usize| {
        let has_memory = account.spare() >= 2 * PART_BYTES_MIN;
        let bytes_min = if has_memory { PART_BYTES_MIN } else { SCARCE_PART_BYTES_MIN };
        capacity.clamp(bytes_min, limits::RANGE_SLICE_BYTES)
    };
    let wanted_bytes = part_bytes(wait_for_capacity(node, stream, view, &mut large).await?);
    let granted_bytes = turns.next_part(share, credit, wanted_bytes).await;
    // Other streams may have filled the connection, or taken the memory, in the meantime.
    let bytes =
        part_bytes(wait_for_capacity(node, stream, view, &mut large).await?).min(granted_bytes);
    let (large, part) =
        run_read_step(node, large, move |large| large.next_part(bytes, &account)).await?;
    if part.is_empty() {
        // End the turn: the scan used CPU time, although it found no events.
        *credit = Credit::default();
    }
    Ok((large, part))
}

/// Waits until the client can take more of a watch response, and returns how many bytes. If the view
/// cannot be kept, the stream ends, and the client learns of the compaction when it resumes.
async fn wait_for_capacity<N: Tasks>(
    node: &N,
    stream: &mut dyn ReplyStream,
    view: &mut HeldView,
    large: &mut Box<LargeRevision>,
) -> Result<usize, WatchStreamEnd> {
    let capacity =
        poll_fn(|context| stream.poll_capacity(context).map_err(|Cancelled| CLIENT_GONE));
    let stopped = after(node.until_draining(), Err(Some(Unavailable::Stopped.into())));
    let waited = view.wait(node, large, or(capacity, stopped)).await;
    waited.map_err(|_| Status::new(Code::Unavailable, "etcdserver: the client takes no events"))?
}
