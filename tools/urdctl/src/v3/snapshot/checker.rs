//! Checks the SHA-256 at the end of a snapshot that arrives in pieces.

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use data_encoding::HEXLOWER;

use crate::failure::Failure;

/// The length of a snapshot without its trailing SHA-256 is a multiple of this many bytes.
const SECTOR_BYTES: u64 = 512;

pub(super) struct Sha256Checker {
    hash: Context,
    /// The last 32 bytes so far. They are not hashed yet, since they may be the snapshot's SHA-256.
    unhashed_tail: Vec<u8>,
    total_bytes: u64,
}

impl Default for Sha256Checker {
    fn default() -> Self {
        Self { hash: Context::new(&SHA256), unhashed_tail: Vec::new(), total_bytes: 0 }
    }
}

impl Sha256Checker {
    pub(super) fn update(&mut self, piece: &[u8]) {
        self.total_bytes += piece.len() as u64;
        let (piece_head, piece_tail) =
            piece.split_at(piece.len().saturating_sub(SHA256_OUTPUT_LEN));
        // The bytes that the new piece pushes out of the last 32 are data. Hash them first, to keep
        // the order.
        let displaced_bytes =
            (self.unhashed_tail.len() + piece_tail.len()).saturating_sub(SHA256_OUTPUT_LEN);
        self.hash.update(self.unhashed_tail.get(..displaced_bytes).unwrap_or_default());
        self.unhashed_tail.drain(..displaced_bytes);
        self.hash.update(piece_head);
        self.unhashed_tail.extend_from_slice(piece_tail);
    }

    /// Fails if the file has no hash at its end, or a wrong one.
    pub(super) fn finish(self) -> Result<(), Failure> {
        let ends_with_hash = self.total_bytes % SECTOR_BYTES == SHA256_OUTPUT_LEN as u64;
        if !ends_with_hash {
            return Err(Failure::error(format!(
                "sha256 checksum not found [bytes: {}]",
                self.total_bytes
            )));
        }
        let computed = self.hash.finish();
        if computed.as_ref() != self.unhashed_tail {
            let computed = HEXLOWER.encode(computed.as_ref());
            let expected = HEXLOWER.encode(&self.unhashed_tail);
            return Err(Failure::error(format!(
                "the snapshot arrived damaged: its SHA-256 is {computed}, the one at its end {expected}"
            )));
        }
        Ok(())
    }
}
