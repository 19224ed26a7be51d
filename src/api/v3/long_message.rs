//! Messages that can be encoded only as a whole, but may contain a long value: those of
//! `RangeStream`, `Observe` and `Leader`.
//!
//! Under memory pressure, a response must not hold more than its client can take at once. Such a
//! message is then encoded again from its view for each part, which trades CPU time for memory.

use std::cell::RefCell;
use std::future::poll_fn;

use bytes::Bytes;
use urd_rpc::encoded::Encoded;
use urd_rpc::fair::{MemoryPressure, Share};
use urd_rpc::reply::ReplyStream;
use urd_rpc::status::Status;
use urd_store::Checked;

use super::stalls::StallGuard;
use crate::node::{Tasks, run_read_step};

/// A message up to this size is never split.
const WHOLE_BYTES_MAX: usize = 4096;

/// Whether `message` must be [sent in parts](send_in_parts), if its stream takes `free_bytes`.
pub(super) fn must_split(node: &impl Tasks, message: &Encoded, free_bytes: usize) -> bool {
    message.payload_len() > free_bytes.max(WHOLE_BYTES_MAX)
        && node.state().turns.memory().pressure() != MemoryPressure::Low
}

/// Sends the message that each call of `encode` returns.
pub(super) async fn send_in_parts<N: Tasks>(
    node: &N,
    stream: &RefCell<Box<dyn ReplyStream>>,
    share: &Share,
    stall_guard: &mut StallGuard,
    mut encode: impl Fn() -> Checked<Encoded> + Send + 'static,
) -> Result<(), Status> {
    let capacity = || poll_fn(|context| stream.borrow_mut().poll_capacity(context));
    let mut sent_bytes = 0;
    loop {
        stall_guard.wait(node, capacity()).await??;
        node.state().turns.wait_for_turn(share).await;
        // Other calls may have filled the connection in the meantime.
        let free_bytes = stall_guard.wait(node, capacity()).await??;
        let message;
        (encode, message) = run_read_step(node, encode, |encode| encode()).await?;
        let (payload, mut stream) = (message.payload(), stream.borrow_mut());
        if sent_bytes == 0 {
            let bytes = u32::try_from(payload.len());
            stream.begin_message(bytes.expect("invariant: the size of a value is limited"));
            stream.preview_part(payload);
        }
        let end = payload.len().min(sent_bytes + free_bytes);
        stream.send_part(Bytes::copy_from_slice(&payload[sent_bytes..end]));
        if end == payload.len() {
            return Ok(());
        }
        sent_bytes = end;
    }
}
