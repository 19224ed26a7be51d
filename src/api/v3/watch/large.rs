//! Sends a revision whose events are too large to be encoded at once, such as a deletion of many keys.
//!
//! A response is measured first, and then encoded in parts as the client takes them. Both happen in slices, each in its turn. A
//! watcher that accepts fragments gets several responses, any other gets one. A slow client costs a position and a view, and one
//! event while memory is plenty.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use futures_lite::FutureExt;
use prost::Message;
use urd_base::error::Unavailable;
use urd_base::ids::Revision;
use urd_base::limits;
use urd_proto::etcdserverpb::WatchResponse;
use urd_store::View;
use urd_store::watch::{CHANGE_COST_BYTES, Change, EventField, Position, walk_changes};

use super::End;
use super::deliver::STEP_BYTES;
use super::groups::Member;
use super::range::{Options, Range};
use crate::api::node::Tasks;
use crate::api::reply::ReplyStream;
use crate::api::status::{Code, Status};
use crate::fair::{Credit, Level, Memory, Share, counted};

/// The least size of a part: under memory pressure, an event is encoded anew for each of its parts.
const PART_BYTES_MIN: usize = 64 * 1024;

/// The events of one revision for one watcher.
#[derive(Debug)]
pub struct Large {
    view: View,
    revision: Revision,
    range: Range,
    options: Options,
    /// The responses without their events.
    head: WatchResponse,
    /// A response has fewer bytes of events, unless it has only one. `None`: the watcher accepts no fragments.
    fragment_bytes: Option<usize>,
    /// The first change that is not measured. `None` after the last one.
    unmeasured: Option<Position>,
    /// Bytes of events that are measured and not sent.
    left: usize,
    /// Events that are measured.
    events: usize,
    /// The first change that is not encoded to its end, and the bytes of its event that are.
    next: (Position, usize),
    /// Encoded bytes that the last part had no space for.
    kept: Bytes,
}

impl Large {
    pub(super) fn new(
        view: &View,
        revision: Revision,
        (range, options): (Range, Options),
        head: WatchResponse,
        fragment_bytes: Option<usize>,
    ) -> Self {
        let first = Position::first_of(revision);
        Self {
            view: view.clone(),
            revision,
            range,
            options,
            head,
            fragment_bytes,
            unmeasured: Some(first),
            left: 0,
            events: 0,
            next: (first, 0),
            kept: Bytes::new(),
        }
    }

    pub(super) fn watch_id(&self) -> i64 {
        self.head.watch_id
    }

    fn wants(&self, change: Change<'_>) -> bool {
        self.options.wants(change) && self.range.contains(change.key)
    }

    /// Measures a slice of the next response. True once all of it is measured.
    fn measure(&mut self) -> bool {
        let Some(from) = self.unmeasured else { return true };
        let (view, mut work, mut is_full) = (self.view.clone(), 0, false);
        self.unmeasured = walk_changes(&view, from, self.revision.next(), |change| {
            if work >= STEP_BYTES {
                return ControlFlow::Break(());
            }
            work += CHANGE_COST_BYTES;
            if !self.wants(change) {
                return ControlFlow::Continue(());
            }
            let bytes = EventField::with(&view, change, self.options.prev_kv, |it| it.bytes());
            is_full =
                self.left > 0 && self.fragment_bytes.is_some_and(|max| self.left + bytes >= max);
            if is_full {
                return ControlFlow::Break(());
            }
            // The work of the lookups.
            work += 2 * CHANGE_COST_BYTES;
            if self.left == 0 {
                self.next = (change.position(), 0);
            }
            (self.left, self.events) = (self.left + bytes, self.events + 1);
            ControlFlow::Continue(())
        });
        is_full || self.unmeasured.is_none()
    }

    /// The measured response up to its events.
    fn head(&self) -> Bytes {
        let fragment = self.unmeasured.is_some();
        WatchResponse { fragment, ..self.head.clone() }.encode_to_vec().into()
    }

    /// The next bytes of the measured response: at most `bytes_max`, and none if a slice finds no event.
    fn part(&mut self, bytes_max: usize, memory: &Arc<Memory>) -> Bytes {
        let bytes_max = bytes_max.min(self.left);
        let part = match self.kept.len() {
            0 => self.encode(bytes_max, memory),
            kept if kept <= bytes_max => std::mem::take(&mut self.kept),
            _ => self.kept.split_to(bytes_max),
        };
        self.left -= part.len();
        part
    }

    fn encode(&mut self, bytes_max: usize, memory: &Arc<Memory>) -> Bytes {
        let (view, (from, mut sent)) = (self.view.clone(), self.next);
        let (mut part, mut work) = (BytesMut::with_capacity(bytes_max), 0);
        let stop = walk_changes(&view, from, self.revision.next(), |change| {
            if part.len() == bytes_max || work >= STEP_BYTES {
                return ControlFlow::Break(());
            }
            work += CHANGE_COST_BYTES;
            if !self.wants(change) {
                return ControlFlow::Continue(());
            }
            EventField::with(&view, change, self.options.prev_kv, |event| {
                let (room, skipped) = (bytes_max - part.len(), std::mem::take(&mut sent));
                if skipped == 0 && event.bytes() <= room {
                    event.encode(&mut part);
                    return ControlFlow::Continue(());
                }
                let mut rest = BytesMut::new();
                event.encode(&mut rest);
                let taken = room.min(rest.len() - skipped);
                part.extend_from_slice(&rest[skipped..skipped + taken]);
                if skipped + taken == rest.len() {
                    return ControlFlow::Continue(());
                }
                if memory.level() > Level::Plenty {
                    sent = skipped + taken;
                    return ControlFlow::Break(());
                }
                self.kept = counted(memory, rest.freeze());
                self.kept.advance(skipped + taken);
                ControlFlow::Continue(())
            })
        });
        self.next = (stop.unwrap_or(Position::first_of(self.revision.next())), sent);
        counted(memory, part.freeze())
    }

    /// All responses at once, for tests.
    pub(super) fn into_messages(mut self) -> Vec<Bytes> {
        // Without memory, so that events are encoded anew for each part.
        let (mut messages, memory) = (Vec::new(), Arc::new(Memory::new(0)));
        loop {
            while !self.measure() {}
            if self.left == 0 {
                return messages;
            }
            let mut message = self.head().to_vec();
            while self.left > 0 {
                message.extend_from_slice(&self.part(PART_BYTES_MIN, &memory));
            }
            messages.push(message.into());
        }
    }
}

/// Sends all responses of `large` on the stream with this key. Cancels the watcher if a response is larger than clients accept.
pub(super) async fn send<N: Tasks>(
    node: &N,
    key: usize,
    mut large: Box<Large>,
    stream: &mut dyn ReplyStream,
    share: &Share,
) -> Result<(), End> {
    let (state, mut credit) = (node.state(), Credit::default());
    while large.unmeasured.is_some() {
        let mut is_measured = false;
        while !is_measured && large.left <= limits::RESPONSE_BYTES_MAX {
            room(node, stream).await?;
            state.turns.next(share).await;
            (is_measured, large) = node.aside(move || (large.measure(), large)).await;
        }
        if large.left > limits::RESPONSE_BYTES_MAX {
            let (max, revision) = (limits::RESPONSE_BYTES_MAX, large.revision);
            let reason = format!(
                "etcdserver: the events of revision {} have more than {max} bytes; watch with fragment",
                revision.0
            );
            let member = Member { stream: key, id: large.watch_id() };
            state.watchers.borrow_mut().end(member, &reason, revision);
            return Ok(());
        }
        if large.left == 0 {
            break;
        }
        let head = large.head();
        let bytes = u32::try_from(head.len() + large.left);
        stream.begin_message(bytes.expect("invariant: the size of the response is limited"));
        stream.send_part(head);
        while large.left > 0 {
            let wanted = room(node, stream).await?.min(limits::RANGE_SLICE_BYTES);
            let bytes = state.turns.next_part(share, &mut credit, wanted.max(PART_BYTES_MIN)).await;
            let part;
            let memory = Arc::clone(state.turns.memory());
            (part, large) = node.aside(move || (large.part(bytes, &memory), large)).await;
            if part.is_empty() {
                // The slice has found no event, and has used up its turn.
                credit = Credit::default();
            } else {
                stream.send_part(part);
            }
        }
        state.watchers.borrow_mut().count_sent(std::mem::take(&mut large.events));
    }
    Ok(())
}

/// Waits until the client can take a part, and returns its best size. The view keeps old files meanwhile, so the wait is limited.
async fn room<N: Tasks>(node: &N, stream: &mut dyn ReplyStream) -> Result<usize, End> {
    if node.is_draining() {
        return Err(Some(Unavailable::Stopped.into()));
    }
    let is_open = async { poll_fn(|context| stream.poll_room(context)).await.map_err(|_| None) };
    let is_stalled = async {
        node.sleep(limits::RESPONSE_STALL_MAX).await;
        let seconds = limits::RESPONSE_STALL_MAX.as_secs();
        tracing::warn!(seconds, "ending a watch: its client has taken no data for so long");
        Err(Some(Status::new(Code::Unavailable, "etcdserver: the client takes no events")))
    };
    is_open.or(is_stalled).await
}
