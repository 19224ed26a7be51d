//! Checks the SHA-256 at the end of a snapshot that arrives in pieces.

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use crate::failure::Failure;

/// The length of a snapshot without its trailing SHA-256 is a multiple of this many bytes.
const SECTOR_BYTES: u64 = 512;

pub(super) struct Checker {
    hash: Context,
    /// The last 32 bytes so far. They are not hashed yet, since they may be the snapshot's SHA-256.
    last: Vec<u8>,
    /// Length of the snapshot so far.
    bytes: u64,
}

impl Default for Checker {
    fn default() -> Self {
        Self { hash: Context::new(&SHA256), last: Vec::new(), bytes: 0 }
    }
}

impl Checker {
    pub(super) fn update(&mut self, piece: &[u8]) {
        self.bytes += piece.len() as u64;
        let (begin, end) = piece.split_at(piece.len().saturating_sub(SHA256_OUTPUT_LEN));
        let old = (self.last.len() + end.len()).saturating_sub(SHA256_OUTPUT_LEN);
        self.hash.update(self.last.get(..old).unwrap_or_default());
        self.last.drain(..old);
        self.hash.update(begin);
        self.last.extend_from_slice(end);
    }

    /// Fails if the file has no hash at its end, or a wrong one.
    pub(super) fn finish(self) -> Result<(), Failure> {
        let is_whole = self.bytes % SECTOR_BYTES == SHA256_OUTPUT_LEN as u64;
        if !is_whole {
            return Err(Failure::error(format!(
                "sha256 checksum not found [bytes: {}]",
                self.bytes
            )));
        }
        let found = self.hash.finish();
        if found.as_ref() != self.last {
            let found = hex(found.as_ref());
            let expected = hex(&self.last);
            return Err(Failure::error(format!(
                "the snapshot arrived damaged: its SHA-256 is {found}, the one at its end {expected}"
            )));
        }
        Ok(())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
