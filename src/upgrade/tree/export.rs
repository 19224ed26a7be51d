//! Makes the stream of a tree, in chunks.
//!
//! The pages beneath the root are sent as the file holds them. A page comes before the pages it
//! refers to, in key order (`stream`), so the receiver always knows which page comes next.

use bytes::{Bytes, BytesMut};

use super::damage::TreeDamage;
use super::file::MetaPage;
use super::layout::PAGE_BYTES;
use super::map::Shape;
use super::open::Tree;
use super::stream::{self, CHUNK_BYTES, CHUNK_NUMBER_BYTES, Header, Reference, references};

pub(crate) struct Export {
    tree: Tree,
    /// The pages still to be sent, the next one last.
    pending_pages: Vec<Reference>,
    /// Exported bytes of the tree that are not sent yet. After a long value they may fill more than
    /// one chunk.
    unsent: BytesMut,
    next_chunk_number: u64,
    exported_pages: u64,
    checksum: crc32fast::Hasher,
    /// Size limit of a chunk: [`CHUNK_BYTES`], but less in tests.
    chunk_bytes: usize,
}

impl Export {
    pub(super) fn new(tree: Tree) -> Export {
        let MetaPage { format, commit_number, root, depth, records, end_page, stamp, .. } =
            tree.meta;
        let header =
            Header { format, commit_number, root, depth, records, pages: end_page.0, stamp };
        let mut export = Export {
            tree,
            pending_pages: vec![Reference::node(root)],
            unsent: BytesMut::new(),
            next_chunk_number: 0,
            exported_pages: 0,
            checksum: crc32fast::Hasher::new(),
            chunk_bytes: CHUNK_BYTES,
        };
        export.append_with_checksum(&header.encode());
        export
    }

    /// Lowers the chunk size. It cannot raise it.
    pub(crate) fn in_chunks_of(self, bytes: usize) -> Export {
        Export { chunk_bytes: bytes.clamp(CHUNK_NUMBER_BYTES + 1, CHUNK_BYTES), ..self }
    }

    /// The bytes that were exported, and the approximate size of all pages.
    pub(crate) fn progress(&self) -> (u64, u64) {
        (self.exported_pages * PAGE_BYTES as u64, self.tree.meta.end_page.0 * PAGE_BYTES as u64)
    }

    /// The exported tree's next chunk, of [`CHUNK_BYTES`] at most; `None` after the last one. It
    /// may wait for the disk, so do not call it on a shard. An error means that a page of this
    /// member's own file is damaged; the export cannot continue.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<Bytes>, TreeDamage> {
        let payload_bytes_max = self.chunk_bytes - CHUNK_NUMBER_BYTES;
        while self.unsent.len() < payload_bytes_max
            && let Some(next) = self.pending_pages.pop()
        {
            self.append_page(next)?;
        }
        if self.unsent.is_empty() {
            return Ok(None);
        }
        let bytes = self.unsent.split_to(payload_bytes_max.min(self.unsent.len()));
        let chunk = [&self.next_chunk_number.to_le_bytes(), &bytes[..]].concat();
        self.next_chunk_number += 1;
        Ok(Some(Bytes::from(chunk)))
    }

    /// Appends a node or overflow pages to the stream, and the trailer after the last page.
    fn append_page(&mut self, reference: Reference) -> Result<(), TreeDamage> {
        let bytes = self.tree.map.verified_pages(reference.shape, reference.page)?;
        self.exported_pages += (bytes.len() / PAGE_BYTES) as u64;
        self.checksum.update(bytes);
        self.unsent.extend_from_slice(bytes);
        if reference.shape == Shape::Node {
            // `pending_pages` is a stack, so the first reference must be pushed last.
            self.pending_pages.extend(references(self.tree.map.node(reference.page)).rev());
        }
        // The stream's checksum comes last, and covers all bytes before it.
        if self.pending_pages.is_empty() {
            self.append_with_checksum(&stream::encode_trailer(self.exported_pages));
            self.unsent.extend_from_slice(&self.checksum.clone().finalize().to_le_bytes());
        }
        Ok(())
    }

    fn append_with_checksum(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.unsent.extend_from_slice(bytes);
    }
}
