//! Responses that exist as a whole under a grant. They go to the connection in [parts].

use bytes::Bytes;
use urd_memory::Grant;
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::Reply;
use urd_rpc::status::Status;
use urd_store::{Checked, View};

use super::held_view::HeldView;
use super::movable::Movable;
use super::parts::{self, MessageMemory, Parts};
use crate::node::Tasks;

struct Unsent(Bytes);

impl Movable for Unsent {
    fn move_to(&mut self, _: &View) -> bool {
        true
    }
}

impl Parts for Unsent {
    fn left(&self) -> u64 {
        self.0.len() as u64
    }

    /// A copy, because a slice would keep the whole message after its grant has ended.
    fn part(&mut self, bytes: usize) -> Checked<Bytes> {
        Ok(Bytes::copy_from_slice(&self.0.split_to(bytes.min(self.0.len()))))
    }
}

pub(super) async fn respond(
    node: &impl Tasks,
    reply: Box<dyn Reply>,
    message: Encoded,
    mut work: Grant,
) {
    if reply.takes_whole(message.payload_len()) {
        drop(work);
        return reply.unary(message);
    }
    work.cover(message.payload_len());
    let share = reply.scheduler_share();
    let memory = MessageMemory { view: HeldView::new(node, work.account()), work, head: None };
    let mut stream = reply.stream();
    let unsent = Unsent(message.into_payload());
    let sent = Box::pin(parts::send(node, unsent, memory, &mut *stream, &share)).await;
    stream.finish(sent.err().unwrap_or(Status::OK));
}
