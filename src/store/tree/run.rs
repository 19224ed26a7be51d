//! A run: consecutive pages that hold one long key or value, whole and contiguous.
//!
//! In memory a run is one allocation of its header and data, so that a value of any length is one slice. In a file it takes
//! as many pages as header, data and trailer need. A run is never changed: a new value means a new run.

use urd_base::ids::PageId;

use super::layout::{PAGE_BYTES, TRAILER_BYTES, seal, u64_at};
use super::page::{KIND_AT, KIND_RUN};

/// Kind (1), zero (3), length (4), version (8).
pub(super) const RUN_HEADER_BYTES: usize = 16;
pub(super) const RUN_LEN_AT: usize = 4;
pub(super) const RUN_VERSION_AT: usize = 8;

pub struct Run {
    bytes: Box<[u8]>,
}

impl Run {
    /// A run of `data`, written by batch `version`.
    pub(super) fn new(data: &[u8], version: u64) -> Run {
        let len = u32::try_from(data.len()).expect("invariant: keys and values are bounded");
        let mut header = [0; RUN_HEADER_BYTES];
        header[KIND_AT] = KIND_RUN;
        header[RUN_LEN_AT..RUN_LEN_AT + 4].copy_from_slice(&len.to_le_bytes());
        header[RUN_VERSION_AT..].copy_from_slice(&version.to_le_bytes());
        let mut bytes = Vec::with_capacity(RUN_HEADER_BYTES + data.len());
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(data);
        Run { bytes: bytes.into_boxed_slice() }
    }

    #[inline]
    pub(super) fn data(&self) -> &[u8] {
        &self.bytes[RUN_HEADER_BYTES..]
    }

    /// The version of a run, given its bytes.
    pub(super) fn version_of(bytes: &[u8]) -> u64 {
        u64_at(bytes, RUN_VERSION_AT)
    }

    /// Appends the run to `out`, as a file holds it from page `id` on.
    pub(super) fn write(&self, id: PageId, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&self.bytes);
        out.resize(begin + run_pages(self.data().len()) * PAGE_BYTES, 0);
        seal(id, &mut out[begin..]);
    }
}

/// Number of pages that a run of `len` bytes takes.
pub(super) fn run_pages(len: usize) -> usize {
    (RUN_HEADER_BYTES + len + TRAILER_BYTES).div_ceil(PAGE_BYTES)
}
