//! A shard's end of its requests to the member: the batches that it gathers, and those that wait
//! for their outcome.
//!
//! `W` waits for the outcome of one write, and `R` is one read.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;
use slab::Slab;
use urd_base::limits;
use urd_store::command::BatchBuilder;

use crate::waiters::RequestKey;
use crate::world::ShardRequest;

/// Limits a shard's batches in flight. At the limit, further writes gather in unsent batches.
const BATCHES_SENT_MAX: usize = 16;

struct UnsentBatch<W> {
    first_write_at: Instant,
    batch: BatchBuilder,
    waiters: Vec<Option<W>>,
}

impl<W> UnsentBatch<W> {
    fn is_full_for(&self, message_bytes: usize) -> bool {
        !self.batch.is_empty()
            && (self.batch.byte_len() + message_bytes > limits::BATCH_BYTES
                || self.batch.len() >= limits::BATCH_REQUESTS_MAX
                || self.batch.items() >= limits::BATCH_ITEMS_MAX)
    }
}

struct SentBatch<W> {
    sent_at: Instant,
    bytes: usize,
    waiters: Waiters<W>,
}

/// The callers of one batch, in the order of their requests.
pub struct Waiters<W> {
    /// `None` stands for a caller that has timed out.
    pub callers: Vec<Option<W>>,
    /// A copy, so that the log can name the requests that fail. It shares long values.
    pub requests: Option<BatchBuilder>,
}

/// The writes and linearizable reads of one shard that have no response yet.
pub struct Batches<W, R> {
    /// Only the last one takes further writes, because the others are full.
    unsent_batches: VecDeque<UnsentBatch<W>>,
    sent_batches: Slab<SentBatch<W>>,
    /// Number of the shard's writes without an outcome, sent or not.
    pending_writes: usize,
    pending_bytes: usize,
    /// [`BatchBuilder::buffered_bytes`] of the last sent batch. The next one begins with as much
    /// space, so that it seldom moves.
    last_batch_bytes: usize,
    /// Reads that are sent together share a read index.
    unsent_reads: Vec<R>,
    /// Reads that wait for a read index, each group with the time at which it was sent.
    sent_reads: Slab<(Instant, Vec<R>)>,
}

impl<W, R> Default for Batches<W, R> {
    fn default() -> Self {
        Self {
            unsent_batches: VecDeque::new(),
            sent_batches: Slab::new(),
            pending_writes: 0,
            pending_bytes: 0,
            last_batch_bytes: 0,
            unsent_reads: Vec::new(),
            sent_reads: Slab::new(),
        }
    }
}

impl<W, R> Batches<W, R> {
    pub fn is_full(&self) -> bool {
        self.pending_writes >= limits::PROPOSALS_PER_SHARD_MAX
            || self.pending_bytes >= limits::PROPOSAL_BYTES_PER_SHARD_MAX
    }

    /// Whether the shard has writes that it has not sent to the log shard yet.
    pub fn has_open(&self) -> bool {
        !self.unsent_batches.is_empty()
    }

    /// Adds a write of about `bytes` bytes to the newest unsent batch, or to a new one if that is
    /// full. `append` encodes the write. `now` is called only for the first write of a batch.
    pub fn add_write(
        &mut self,
        now: impl FnOnce() -> Instant,
        bytes: usize,
        waiter: W,
        append: impl FnOnce(&mut BatchBuilder),
    ) {
        if self.unsent_batches.back().is_none_or(|unsent| unsent.is_full_for(bytes)) {
            let batch = BatchBuilder::with_capacity(std::mem::take(&mut self.last_batch_bytes));
            self.pending_bytes += batch.byte_len();
            self.unsent_batches.push_back(UnsentBatch {
                first_write_at: now(),
                batch,
                waiters: Vec::new(),
            });
        }
        let unsent =
            self.unsent_batches.back_mut().expect("invariant: one was pushed if there was none");
        let bytes_before = unsent.batch.byte_len();
        append(&mut unsent.batch);
        unsent.waiters.push(Some(waiter));
        self.pending_bytes += unsent.batch.byte_len() - bytes_before;
        self.pending_writes += 1;
    }

    /// Registers a membership change, which is never batched, and returns the request to send.
    pub fn change_members(&mut self, now: Instant, change: Bytes, waiter: W) -> ShardRequest {
        ShardRequest::ChangeMembers { key: self.add_unbatched(now, change.len(), waiter), change }
    }

    /// Registers a write that the caller sends in a request of its own, with the returned key.
    pub fn add_unbatched(&mut self, now: Instant, bytes: usize, waiter: W) -> RequestKey {
        self.pending_writes += 1;
        self.pending_bytes += bytes;
        let waiters = Waiters { callers: vec![Some(waiter)], requests: None };
        self.sent_batches.insert(SentBatch { sent_at: now, bytes, waiters })
    }

    pub fn add_read(&mut self, read: R) {
        self.unsent_reads.push(read);
    }

    /// Takes the next read index request or batch of writes for the log shard. `None` if nothing
    /// waits, or if too many batches are in flight: call it again after [`Batches::settle_writes`].
    pub fn next_request(&mut self, now: Instant) -> Option<ShardRequest> {
        if !self.unsent_reads.is_empty() {
            let key = self.sent_reads.insert((now, std::mem::take(&mut self.unsent_reads)));
            return Some(ShardRequest::ReadIndex { key });
        }
        if self.sent_batches.len() >= BATCHES_SENT_MAX {
            return None;
        }
        let UnsentBatch { first_write_at, batch, waiters } = self.unsent_batches.pop_front()?;
        self.last_batch_bytes = batch.buffered_bytes();
        let waiters = Waiters { callers: waiters, requests: Some(batch.clone()) };
        let key =
            self.sent_batches.insert(SentBatch { sent_at: now, bytes: batch.byte_len(), waiters });
        Some(ShardRequest::Propose { key, since: first_write_at, batch })
    }

    /// Removes the sent batch `key` once its outcome has arrived.
    pub fn settle_writes(&mut self, key: RequestKey) -> Waiters<W> {
        let SentBatch { bytes, waiters, .. } = self.sent_batches.remove(key);
        self.pending_writes -= waiters.callers.len();
        self.pending_bytes -= bytes;
        assert!(
            !self.sent_batches.is_empty()
                || !self.unsent_batches.is_empty()
                || (self.pending_writes, self.pending_bytes) == (0, 0),
            "invariant: without batches a shard counts no writes and no bytes"
        );
        waiters
    }

    /// Takes the reads that waited for the read index request `key`, except those that have timed
    /// out.
    pub fn settle_reads(&mut self, key: RequestKey) -> Vec<R> {
        self.sent_reads.try_remove(key).map_or_else(Vec::new, |(_sent_at, reads)| reads)
    }

    /// Takes the writes and reads that have timed out since they were sent to the log shard. The
    /// writes may still be applied. Their emptied batches stay until their outcomes arrive.
    pub fn take_overdue(
        &mut self,
        is_overdue: impl Fn(Instant) -> bool,
    ) -> (Vec<Waiters<W>>, Vec<R>) {
        let writes = self.sent_batches.iter_mut().filter(|(_, sent)| is_overdue(sent.sent_at));
        let writes = writes.map(|(_, SentBatch { waiters, .. })| Waiters {
            callers: waiters.callers.iter_mut().map(Option::take).collect(),
            requests: waiters.requests.take(),
        });
        let reads = self.sent_reads.iter_mut().filter(|(_, (sent_at, _))| is_overdue(*sent_at));
        (writes.collect(), reads.flat_map(|(_, (_, reads))| reads.drain(..)).collect())
    }
}
