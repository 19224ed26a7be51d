//! Messages that exist as a whole under a grant. The connection gets only what it can send.

use std::future::poll_fn;

use bytes::Bytes;
use urd_memory::Grant;
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::Share;
use urd_rpc::reply::{Reply, ReplyStream};
use urd_rpc::status::{CANCELLED, Status};

use crate::node::Tasks;

/// `grant` was taken for an estimate of the message's size.
pub(super) async fn respond(
    node: &impl Tasks,
    reply: Box<dyn Reply>,
    message: Encoded,
    mut grant: Grant,
) {
    if reply.takes_whole(message.payload_len()) {
        drop(grant);
        return reply.unary(message);
    }
    grant.cover(message.payload_len());
    let share = reply.scheduler_share();
    let mut stream = reply.stream();
    let capacity =
        async |stream: &mut dyn ReplyStream| poll_fn(|context| stream.poll_capacity(context)).await;
    let sent = send_in_parts(node, &mut *stream, &share, message.payload(), capacity).await;
    stream.finish(sent.map_or(CANCELLED, |()| Status::OK));
}

/// `capacity` waits until the stream takes more, and returns how much.
pub(super) async fn send_in_parts<E>(
    node: &impl Tasks,
    stream: &mut dyn ReplyStream,
    share: &Share,
    mut payload: &[u8],
    mut capacity: impl AsyncFnMut(&mut dyn ReplyStream) -> Result<usize, E>,
) -> Result<(), E> {
    stream.begin_message(u32::try_from(payload.len()).expect("invariant: a message is bounded"));
    stream.preview_part(payload);
    while !payload.is_empty() {
        node.state().turns.wait_for_turn(share).await;
        let free_bytes = capacity(stream).await?;
        let part;
        (part, payload) = payload.split_at(free_bytes.min(payload.len()));
        stream.send_part(Bytes::copy_from_slice(part));
    }
    Ok(())
}
