//! How much disk space is missing for a snapshot.

use std::fmt::{self, Display};

use urd_base::ids::Index;
use urd_base::size::show_size;
use urd_wal::disk::Disk;

/// A snapshot that has failed needs at least this much more than was free, whatever its estimate.
const SNAPSHOT_SHORTAGE_MIN: u64 = 4 << 20;

/// The snapshot at `index` does not fit on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceShortage {
    pub(super) index: Index,
    needed_bytes: u64,
    pub(super) free_bytes: u64,
}

impl SpaceShortage {
    pub(super) async fn measure(disk: &impl Disk, index: Index, estimated_bytes: u64) -> Self {
        let free_bytes = disk.free_bytes().await;
        let needed_bytes = estimated_bytes.max(free_bytes + SNAPSHOT_SHORTAGE_MIN);
        Self { index, needed_bytes, free_bytes }
    }

    pub(super) fn missing_bytes(self) -> u64 {
        self.needed_bytes.saturating_sub(self.free_bytes)
    }
}

impl Display for SpaceShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [needed, free] = [self.needed_bytes, self.free_bytes].map(show_size);
        write!(f, "no space for the snapshot: it needs {needed}, and {free} is free")
    }
}
