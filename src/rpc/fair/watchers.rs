//! The memory of watchers.
//!
//! Watchers last for days, and an application may have a million. If they counted toward the budget
//! for requests and responses, they would keep the member under pressure for good. They therefore
//! have an [allowance](super::shares) of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::memory::MemoryBudget;
use super::shares::Shares;

/// One shard's part of the allowance. Dropping it gives the memory back.
#[derive(Debug)]
pub struct WatcherMemory {
    memory: Arc<MemoryBudget>,
    charged_bytes: usize,
}

impl WatcherMemory {
    pub fn new(memory: Arc<MemoryBudget>) -> Self {
        Self { memory, charged_bytes: 0 }
    }

    /// Whether the allowance has room for `bytes` more. Its last quarter is kept for modest clients.
    /// Counts a refusal.
    pub fn admits(&self, bytes: usize, is_modest: bool) -> bool {
        // Connections keep a margin, so that watchers alone neither close any nor cost them streams.
        let connections = self.memory.connections_used() / 4 * 5;
        let beside = |requests| {
            Shares { requests, connections, watchers: 0 }.limits(self.memory.budget()).watchers
        };
        let bytes_max = if is_modest { beside(0) } else { beside(self.memory.used()) / 4 * 3 };
        let fits = self.memory.watcher_bytes.load(Relaxed) + bytes <= bytes_max;
        if !fits {
            self.memory.count_refused();
        }
        fits
    }

    /// Sets the total of this shard's watchers.
    pub fn set(&mut self, bytes: usize) {
        // A decrease wraps around, so that adding it subtracts.
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.charged_bytes, bytes));
        self.memory.watcher_bytes.fetch_add(change, Relaxed);
    }
}

impl Drop for WatcherMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}
