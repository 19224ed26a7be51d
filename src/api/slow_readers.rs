//! What the slow responses of a shard share.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use tokio::sync::{Mutex, Notify};
use urd_memory::{Account, Grant, Kind};

use crate::fair_queue::FairQueue;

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
    /// Hashes run one at a time, because each keeps a view and a state that grows with the store.
    pub(crate) hashing: FairQueue,
    /// For calls that a migration forwards, and whose responses may be long.
    pub(crate) forwarding: [OnceCell<FairQueue>; 2],
    /// The newest checkpoint whose view any response has taken.
    pub(crate) checkpoint: Cell<u64>,
    pub(crate) checkpoint_changed: Notify,
    /// The grants for the changes that old views keep in memory, by the last checkpoint of those views.
    pins: RefCell<BTreeMap<u64, Weak<RefCell<Grant>>>>,
}

impl SlowReaders {
    pub fn new(spill_space: Arc<dyn SpillSpace>) -> Self {
        Self { spill_space: Some(spill_space), ..Self::default() }
    }

    /// The grant that all views of `checkpoint` share, as they share their changes. A new one is empty.
    pub(crate) fn pin_of(&self, checkpoint: u64, shard: &Account) -> Rc<RefCell<Grant>> {
        let mut pins = self.pins.borrow_mut();
        pins.retain(|_, pin| pin.strong_count() > 0);
        pins.get(&checkpoint).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pin = Rc::new(RefCell::new(shard.grant(Kind::Work)));
            pins.insert(checkpoint, Rc::downgrade(&pin));
            pin
        })
    }
}
