//! Memory for a call that needs much of it until it ends: a sort, a v2 listing or a snapshot.
//!
//! Under severe pressure such calls wait before they grow. They may themselves be the cause of the
//! pressure, so one call of the member goes on regardless, with the *overdraft*, which it keeps until
//! it ends. A call fails only if it alone needs more than three quarters of the budget.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use urd_rpc::fair::{HeldMemory, MemoryPressure, Share};

use crate::node::Tasks;

/// Other shards free memory too, so the first call in a queue for memory polls.
pub(crate) const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(2);

const NOTICEABLE_BYTES: usize = 16 * 1024;

pub(crate) struct Workspace {
    held: HeldMemory,
    bytes: usize,
    bytes_max: usize,
    overdraft: Option<OwnedSemaphorePermit>,
}

/// A call needs more memory than it can ever get.
pub(crate) struct NoMemory;

impl Workspace {
    pub(crate) fn new(node: &impl Tasks) -> Self {
        let budget = node.state().turns.memory();
        let held = HeldMemory::new(Arc::clone(budget));
        Self { held, bytes: 0, bytes_max: budget.budget() / 4 * 3, overdraft: None }
    }

    /// Records how much memory the call holds now.
    pub(crate) fn set(&mut self, bytes: usize) -> Result<(), NoMemory> {
        self.bytes = bytes;
        self.held.set(bytes);
        if bytes > self.bytes_max { Err(NoMemory) } else { Ok(()) }
    }

    /// Whether other calls may have to wait for this one under severe pressure.
    pub(crate) fn may_delay_others(&self) -> bool {
        self.overdraft.is_some() || self.bytes >= NOTICEABLE_BYTES
    }

    pub(crate) fn may_grow(&self, node: &impl Tasks) -> bool {
        self.overdraft.is_some() || node.state().turns.memory().pressure() < MemoryPressure::Severe
    }

    /// Waits until the call may grow by one step.
    pub(crate) async fn wait_to_grow(&mut self, node: &impl Tasks, share: &Share) {
        if self.may_grow(node) {
            return;
        }
        let memory = &node.state().memory;
        let _place = memory.workspace_queue.enter(&share.into()).await;
        while !self.may_grow(node) {
            self.overdraft = Arc::clone(&memory.shared.overdraft).try_acquire_owned().ok();
            match self.overdraft {
                Some(_) => self.held.make_overdraft(),
                None => node.sleep(MEMORY_POLL_INTERVAL).await,
            }
        }
    }
}
