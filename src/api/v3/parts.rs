//! Sends a measured message part by part, as its client takes them.
//!
//! A slow client costs only a position, unless the message holds a sort, the operations of a
//! transaction, or an [old view](super::held_view). If others need that memory, the rest of the
//! message goes to a temporary file.

use std::future::{pending, poll_fn};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{or, poll_once};
use urd_base::coverage::RarePath;
use urd_base::limits::{RANGE_SLICE_BYTES, RESPONSE_STALL_MAX};
use urd_memory::{Grant, Kind, reaper};
use urd_rpc::fair::{Credit, Share};
use urd_rpc::reply::ReplyStream;
use urd_rpc::status::{CANCELLED, Code, Status};
use urd_store::{Checked, LargeMessage};

use super::held_view::{HeldView, RENEWAL_INTERVAL, ViewLost, stalled_for_too_long};
use super::movable::Movable;
use crate::node::{Tasks, fail_if_damaged, run_read_step, with_owned_state, with_timeout};
use crate::slow_readers::SpillFile;

/// A message that holds less than this fraction of the pool is not worth a file,
/// unless its client has stalled for `SPILL_IDLE_TIME`.
const SPILL_DIVISOR: usize = 1024;
const SPILL_IDLE_TIME: Duration = Duration::from_secs(4);
/// A response that holds more bytes than this is freed on another thread: it may consist of
/// millions of allocations.
const FREED_ON_SHARD_BYTES_MAX: usize = 4 << 20;

pub(super) trait Parts: Movable + Send + 'static {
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

/// The memory of a message.
pub(super) struct MessageMemory {
    pub(super) view: HeldView,
    pub(super) work: Grant,
    /// For the start of the message, if that was encoded in advance.
    pub(super) head: Option<Grant>,
}

pub(super) async fn drop_off_thread_if_large<N: Tasks>(
    node: &N,
    unsent: impl Send + 'static,
    held_bytes: usize,
) {
    if held_bytes > FREED_ON_SHARD_BYTES_MAX {
        node.compute(move || drop(unsent)).await;
    }
}

/// Sends `message` without the final gRPC status.
pub(super) async fn send<N: Tasks, M: Parts>(
    node: &N,
    mut message: M,
    mut memory: MessageMemory,
    stream: &mut dyn ReplyStream,
    share: &Share,
) -> Result<(), Status> {
    let message_bytes = message.left();
    let length =
        u32::try_from(message_bytes).expect("invariant: the size of a response is limited");
    stream.begin_message(length);
    let (mut credit, mut sent_bytes) = (Credit::default(), 0);
    let (mut _cache, mut making_room) = (None, None);
    let mut may_make_room_at = node.now() + RENEWAL_INTERVAL;
    let mut may_get_file = true;
    let mut sent_at = node.now();
    while message.left() > 0 {
        let is_view_lost = memory.view.renew(node, &mut message).is_err();
        let held_bytes = memory.work.bytes() + memory.view.own_bytes();
        let offer =
            (may_get_file && held_bytes > 0).then(|| memory.view.account().offer_work(held_bytes));
        let now = node.now();
        let must_make_room = now >= may_make_room_at && is_wanted(&memory, now - sent_at);
        if is_view_lost || must_make_room && making_room.is_some() {
            if let Some(file) = create_file(node, message.left()).await {
                let mut spilled = Spilled { file, bytes: 0 };
                let mut sent = Box::pin(spilled.fill(node, message, stream, share)).await;
                drop((memory, making_room, _cache, offer));
                if sent.is_ok() {
                    sent = Box::pin(spilled.send(node, stream, share)).await;
                }
                // Freeing the file's space may block.
                node.compute(move || drop(spilled)).await;
                return sent;
            } else if is_view_lost {
                return Err(ViewLost.into());
            }
            may_get_file = false;
            may_make_room_at = node.now() + 10 * RENEWAL_INTERVAL;
            continue;
        }
        making_room = None;
        let turn_to_make_room = async {
            if !must_make_room {
                return pending().await;
            }
            making_room = Some(node.state().slow_readers.making_room.lock().await);
            Ok(None)
        };
        let capacity = async { poll_fn(|it| stream.poll_capacity(it)).await.map(Some) };
        let free_bytes = match memory.view.pause(node, or(turn_to_make_room, capacity)).await {
            Ok(Some(Ok(Some(bytes)))) => bytes,
            Ok(Some(Ok(None)) | None) => continue,
            ended => {
                drop_off_thread_if_large(node, message, memory.work.bytes()).await;
                return Err(ended.err().unwrap_or(CANCELLED));
            }
        };
        let Some(part_bytes) = take_turn(node, stream, share, &mut credit, free_bytes).await else {
            continue;
        };
        let part;
        (message, part) =
            run_read_step(node, message, move |message| message.part(part_bytes)).await?;
        _cache = None;
        if message.cached_bytes() > 0 {
            _cache = memory.view.account().try_spare(message.cached_bytes());
            if _cache.is_none() {
                message.drop_cache();
            }
        }
        sent_bytes += part.len() as u64;
        sent_at = now;
        assert_eq!(
            sent_bytes + message.left(),
            message_bytes,
            "invariant: a response has the length that was measured"
        );
        memory.head.take_if(|head| head.bytes() as u64 <= sent_bytes);
        if !part.is_empty() {
            stream.send_part(part);
        }
    }
    Ok(())
}

/// Waits for a turn, and returns the size of the next part. `None` if the stream can take none any
/// more, as when other calls have filled the connection's send buffer meanwhile.
async fn take_turn(
    node: &impl Tasks,
    stream: &mut dyn ReplyStream,
    share: &Share,
    credit: &mut Credit,
    free_bytes: usize,
) -> Option<usize> {
    let turn_bytes = node.state().turns.next_part(share, credit, free_bytes).await;
    let free_bytes = poll_once(poll_fn(|context| stream.poll_capacity(context))).await?.ok()?;
    Some(free_bytes.min(turn_bytes))
}

/// Whether others need the memory of a message whose client has taken nothing for `idle_time`.
fn is_wanted(memory: &MessageMemory, idle_time: Duration) -> bool {
    let pool = memory.work.account().pool();
    let bytes = memory.work.bytes() + memory.view.pinned_bytes();
    bytes > pool.capacity() / SPILL_DIVISOR && pool.waiting(Kind::Work) > 0
        || bytes > 0 && idle_time >= SPILL_IDLE_TIME && reaper::shortage(pool)[Kind::Work] > 0
}

async fn create_file<N: Tasks>(node: &N, bytes: u64) -> Option<Arc<dyn SpillFile>> {
    let space = Arc::clone(node.state().slow_readers.spill_space.as_ref()?);
    node.compute(move || space.create(bytes)).await
}

/// The rest of a message, in a file.
struct Spilled {
    file: Arc<dyn SpillFile>,
    bytes: u64,
}

impl Spilled {
    async fn fill<N: Tasks, M: Parts>(
        &mut self,
        node: &N,
        mut message: M,
        stream: &mut dyn ReplyStream,
        share: &Share,
    ) -> Result<(), Status> {
        RarePath::ResponseSpilled.mark_test_coverage();
        self.bytes = message.left();
        while message.left() > 0 {
            node.state().turns.wait_for_turn(share).await;
            if poll_once(poll_fn(|context| stream.poll_cancelled(context))).await.is_some() {
                return Err(CANCELLED);
            }
            let (file, offset) = (Arc::clone(&self.file), self.bytes - message.left());
            let write = move |message: &mut M| {
                message.part(RANGE_SLICE_BYTES).map(|part| file.write_at(&part, offset))
            };
            let written;
            (message, written) = node.compute(with_owned_state(message, write)).await;
            fail_if_damaged(node, written)?.map_err(file_failure)?;
        }
        Ok(())
    }

    async fn send<N: Tasks>(
        &self,
        node: &N,
        stream: &mut dyn ReplyStream,
        share: &Share,
    ) -> Result<(), Status> {
        let (mut credit, mut offset) = (Credit::default(), 0);
        while offset < self.bytes {
            let capacity = async { Ok(poll_fn(|context| stream.poll_capacity(context)).await?) };
            let stalled = || Err(stalled_for_too_long());
            let free_bytes = with_timeout(node, RESPONSE_STALL_MAX, capacity, stalled).await?;
            let Some(bytes) = take_turn(node, stream, share, &mut credit, free_bytes).await else {
                continue;
            };
            let mut part = vec![0; (bytes as u64).min(self.bytes - offset) as usize];
            let file = Arc::clone(&self.file);
            let read = move || file.read_at(&mut part, offset).map(|()| part);
            let part = node.state().turns.step(node.compute(read)).await.map_err(file_failure)?;
            offset += part.len() as u64;
            stream.send_part(part.into());
        }
        Ok(())
    }
}

fn file_failure(error: io::Error) -> Status {
    tracing::warn!(%error, "ending a response, because its temporary file has failed");
    Status::new(Code::Unavailable, "urd: the temporary file of the response has failed")
}
