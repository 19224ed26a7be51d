//! Messages that can be encoded only as a whole, but may contain a long value: those of
//! `RangeStream`, `Observe` and `Leader`.
//!
//! Without memory to spare, a response must not hold more than its client can take at once. Such a
//! message is then encoded again from its view for each part, which trades CPU time for memory.

use std::cell::RefCell;
use std::future::poll_fn;

use bytes::Bytes;
use urd_memory::Account;
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::Share;
use urd_rpc::reply::ReplyStream;
use urd_rpc::status::Status;
use urd_store::Checked;

use super::held_view::HeldView;
use super::movable::Movable;
use crate::node::{Tasks, run_read_step};

/// A message up to this size is never split.
const WHOLE_BYTES_MAX: usize = 4096;

/// Whether `message` must be [sent in parts](send_in_parts), if its stream takes `free_bytes`.
pub(super) fn must_split(account: &Account, message: &Encoded, free_bytes: usize) -> bool {
    let bytes = message.payload_len();
    bytes > free_bytes.max(WHOLE_BYTES_MAX) && bytes > account.spare() / 2
}

/// Sends the message that each call of `encode` makes of `source`, and returns that.
pub(super) async fn send_in_parts<N: Tasks, S: Movable + Send + 'static>(
    node: &N,
    stream: &RefCell<Box<dyn ReplyStream>>,
    share: &Share,
    view: &mut HeldView,
    mut source: S,
    encode: impl Fn(&S) -> Checked<Encoded> + Copy + Send + 'static,
) -> Result<S, Status> {
    let capacity = || poll_fn(|context| stream.borrow_mut().poll_capacity(context));
    let mut sent_bytes = 0;
    loop {
        view.wait(node, &mut source, capacity()).await??;
        node.state().turns.wait_for_turn(share).await;
        // Other calls may have filled the connection in the meantime.
        let free_bytes = view.wait(node, &mut source, capacity()).await??;
        let message;
        (source, message) = run_read_step(node, source, move |source| encode(source)).await?;
        let (payload, mut stream) = (message.payload(), stream.borrow_mut());
        if sent_bytes == 0 {
            let bytes = u32::try_from(payload.len());
            stream.begin_message(bytes.expect("invariant: the size of a value is limited"));
            stream.preview_part(payload);
        }
        let end = payload.len().min(sent_bytes + free_bytes);
        stream.send_part(Bytes::copy_from_slice(&payload[sent_bytes..end]));
        if end == payload.len() {
            return Ok(source);
        }
        sent_bytes = end;
    }
}
