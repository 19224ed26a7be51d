//! What the slow responses of a shard share.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use tokio::sync::{Mutex, Notify};

/// Temporary files, for responses that cannot be produced again, and whose memory others need.
pub trait SpillSpace: Send + Sync {
    /// `None` if there is no room for `bytes` bytes. It may block, like the file's methods.
    fn create(self: Arc<Self>, bytes: u64) -> Option<Arc<dyn SpillFile>>;
}

/// Dropping it frees its space.
pub trait SpillFile: Send + Sync {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
}

/// The default has no space for temporary files.
#[derive(Default)]
pub struct SlowReaders {
    pub(crate) spill_space: Option<Arc<dyn SpillSpace>>,
    /// Responses make room one at a time, because the first may free enough.
    pub(crate) making_room: Mutex<()>,
    /// The newest checkpoint whose view any response has taken.
    pub(crate) checkpoint: Cell<u64>,
    pub(crate) checkpoint_changed: Notify,
}

impl SlowReaders {
    pub fn new(spill_space: Arc<dyn SpillSpace>) -> Self {
        Self { spill_space: Some(spill_space), ..Self::default() }
    }
}
