//! Makes the stream of a tree, in chunks.
//!
//! The pages beneath the root are sent as the file holds them. A page comes before the pages it refers to, in key order
//! (`stream`), so the receiver always knows which page comes next.

use bytes::{Bytes, BytesMut};

use super::damage::Damage;
use super::file::Meta;
use super::layout::PAGE_BYTES;
use super::map::Shape;
use super::open::Tree;
use super::stream::{self, CHUNK_BYTES, CHUNK_HEAD_BYTES, Header, Reference, references};

pub(crate) struct Export {
    tree: Tree,
    /// The pages still to be sent, the next one last.
    stack: Vec<Reference>,
    /// Exported bytes of the tree that are not sent yet. After a long value they may fill more than one chunk.
    unsent: BytesMut,
    /// The sequence number for the header of the exported tree's next chunk.
    number: u64,
    pages: u64,
    checksum: crc32fast::Hasher,
    /// Size limit of a chunk: [`CHUNK_BYTES`], but less in tests.
    chunk_bytes: usize,
}

impl Export {
    pub(super) fn new(tree: Tree) -> Export {
        let Meta { format, version, root, depth, records, end, stamp, .. } = tree.meta;
        let header = Header { format, version, root, depth, records, pages: end.0, stamp };
        let stack = vec![Reference::node(header.root)];
        let mut export = Export {
            tree,
            stack,
            unsent: BytesMut::new(),
            number: 0,
            pages: 0,
            checksum: crc32fast::Hasher::new(),
            chunk_bytes: CHUNK_BYTES,
        };
        export.push(&header.encode());
        export
    }

    /// Limits the chunks in which the tree is exported to `bytes` bytes. It cannot raise the default limit.
    pub(crate) fn in_chunks_of(self, bytes: usize) -> Export {
        Export { chunk_bytes: bytes.clamp(CHUNK_HEAD_BYTES + 1, CHUNK_BYTES), ..self }
    }

    /// The approximate fraction of the tree's pages that is already exported, 0 to 1.
    pub(crate) fn progress(&self) -> f64 {
        self.pages as f64 / self.tree.meta.end.0.max(self.pages).max(1) as f64
    }

    /// The exported tree's next chunk, of [`CHUNK_BYTES`] at most; `None` after the last one. It may wait for the disk, so do not
    /// call it on a shard. An error means that a page of this member's own file is damaged; the export cannot continue.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<Bytes>, Damage> {
        let space = self.chunk_bytes - CHUNK_HEAD_BYTES;
        while self.unsent.len() < space
            && let Some(next) = self.stack.pop()
        {
            self.page(next)?;
        }
        if self.unsent.is_empty() {
            return Ok(None);
        }
        let bytes = self.unsent.split_to(space.min(self.unsent.len()));
        let chunk = [&self.number.to_le_bytes(), &bytes[..]].concat();
        self.number += 1;
        Ok(Some(Bytes::from(chunk)))
    }

    /// Appends a page of the tree to the stream, and queues the pages that it refers to. After the last page, ends the stream.
    fn page(&mut self, next: Reference) -> Result<(), Damage> {
        let bytes = self.tree.map.verified(next.shape, next.page)?;
        self.pages += (bytes.len() / PAGE_BYTES) as u64;
        self.checksum.update(bytes);
        self.unsent.extend_from_slice(bytes);
        if next.shape == Shape::Node {
            self.stack.extend(references(self.tree.map.node(next.page)).rev());
        }
        if self.stack.is_empty() {
            self.push(&stream::end(self.pages));
            self.unsent.extend_from_slice(&self.checksum.clone().finalize().to_le_bytes());
        }
        Ok(())
    }

    fn push(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.unsent.extend_from_slice(bytes);
    }
}
