//! The CRC-32C of a sequence of changes in etcd's encoding, kept block by block.
//!
//! The hash of a compaction covers all data, most of which the previous one has covered too. So it
//! takes over the blocks in which no version was replaced since, and reads only the others.

use bytes::{BufMut, BytesMut};
use crc32c::crc32c_append;
use urd_base::ids::Revision;
use urd_base::mutex::Mutex;
use urd_engine::{ChangeId, HistoryChange};

use super::crc;
use super::encoding::{KeyValueFields, KeyValueShape, encode_key};
use super::record::LoadedKeyValue;

/// A replaced version makes the next compaction read this much around it. Tests have little data.
const BLOCK_BYTES: u64 = if cfg!(test) { 256 } else { 64 << 10 };

#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    pub(super) first: ChangeId,
    pub(super) last: ChangeId,
    hash: u32,
    bytes: u64,
    /// Whether it has a tombstone or a replaced version, which the next compaction does not hash.
    is_stale: bool,
}

#[derive(Debug, Default)]
pub(super) struct HashedBlocks {
    blocks: Vec<Block>,
    /// The end of the last block, which its `hash` lacks. CRC-32C is several times as fast on long
    /// pieces.
    unhashed: BytesMut,
}

impl HashedBlocks {
    pub(super) fn first_change(&self) -> Option<ChangeId> {
        self.blocks.first().map(|block| block.first)
    }

    /// Adds a change, and returns its length in etcd's encoding.
    pub(super) fn add(&mut self, change: &HistoryChange<'_>) -> usize {
        let id = change.id;
        if self.blocks.last().is_none_or(|block| block.bytes >= BLOCK_BYTES) {
            self.flush();
            self.blocks.push(Block { first: id, last: id, hash: 0, bytes: 0, is_stale: false });
        }
        let Self { blocks, unhashed } = self;
        let block = blocks.last_mut().expect("invariant: there is one now");
        let len_before = unhashed.len();
        unhashed.put_i64(id.revision.0);
        unhashed.put_u8(b'_');
        unhashed.put_u64(id.sub.into());
        let mut joined_bytes = 0;
        match &LoadedKeyValue::of_change(change) {
            None => {
                unhashed.put_u8(b't');
                encode_key(change.key, unhashed);
            }
            Some(live) => {
                let fields = KeyValueFields::of(live, KeyValueShape::Whole);
                let value = fields.value();
                fields.encode_before_value(unhashed);
                if let Some(value_hash) = value.checksum() {
                    let hash_before = crc32c_append(block.hash, unhashed);
                    block.hash = crc::join(hash_before, value_hash, value.len() as u64);
                    joined_bytes = unhashed.len() + value.len();
                    unhashed.clear();
                } else {
                    value.append_uncompressed(unhashed);
                }
                fields.encode_after_value(unhashed);
            }
        }
        let bytes = joined_bytes + unhashed.len() - len_before;
        block.last = id;
        block.bytes += bytes as u64;
        block.is_stale |= !change.is_live;
        bytes
    }

    /// Adds changes that were hashed before. Small blocks are joined, so that their number follows the
    /// size of the data.
    pub(super) fn add_block(&mut self, next: Block) {
        self.flush();
        match self.blocks.last_mut().filter(|block| block.bytes + next.bytes <= BLOCK_BYTES) {
            Some(block) => {
                block.last = next.last;
                block.hash = crc::join(block.hash, next.hash, next.bytes);
                block.bytes += next.bytes;
                block.is_stale |= next.is_stale;
            }
            None => self.blocks.push(next),
        }
    }

    pub(super) fn append(&mut self, mut later: Self) {
        later.flush();
        later.blocks.into_iter().for_each(|block| self.add_block(block));
    }

    /// Records that a later change has replaced the version `id`.
    pub(super) fn mark_replaced(&mut self, id: ChangeId) {
        let position = self.blocks.partition_point(|block| block.last < id);
        if let Some(block) = self.blocks.get_mut(position).filter(|block| block.first <= id) {
            block.is_stale = true;
        }
    }

    /// The block that begins with the change `first`, unless it is stale.
    pub(super) fn reusable_at(&self, first: ChangeId, position: &mut usize) -> Option<Block> {
        while self.blocks.get(*position)?.first < first {
            *position += 1;
        }
        Some(self.blocks[*position]).filter(|block| block.first == first && !block.is_stale)
    }

    /// Extends the CRC-32C `hash_before` by all changes.
    pub(super) fn hash_after(&mut self, hash_before: u32) -> u32 {
        self.flush();
        self.blocks.iter().fold(hash_before, |hash, it| crc::join(hash, it.hash, it.bytes))
    }

    fn flush(&mut self) {
        if let Some(block) = self.blocks.last_mut() {
            block.hash = crc32c_append(block.hash, &self.unhashed);
        }
        self.unhashed.clear();
    }
}

/// The blocks of the latest compaction's hash, with its revision. All views of a store share them.
/// They save work, and change no result.
#[derive(Debug, Default)]
pub(super) struct CompactedBlocks(Mutex<(Revision, Vec<Block>)>);

impl CompactedBlocks {
    /// No blocks, unless the compaction at `compacted` was the latest to be hashed.
    pub(super) fn take(&self, compacted: Revision) -> HashedBlocks {
        let (revision, blocks) = std::mem::take(&mut *self.0.lock());
        let blocks = if revision == compacted { blocks } else { Vec::new() };
        HashedBlocks { blocks, ..HashedBlocks::default() }
    }

    pub(super) fn keep(&self, compacted: Revision, mut hashed: HashedBlocks) {
        hashed.flush();
        *self.0.lock() = (compacted, hashed.blocks);
    }
}
