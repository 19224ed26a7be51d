//! The division of the memory limit.

/// The most bytes that each part of a member may use. Mapped files are not among them, because the
/// kernel evicts their pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    pub limit: u64,
    /// The [`Pool`](crate::Pool).
    pub pool: u64,
    /// The store's changes that no checkpoint has written yet.
    pub store_changes: u64,
    /// The buffers of checkpoints and merges.
    pub store_jobs: u64,
    /// Applied entries that the leader keeps for lagging members.
    pub log_window: u64,
    /// Messages that wait to be sent to a member. The queues of several members mostly share their entries.
    pub peer_queue: u64,
    /// The timers of leases.
    pub leases: u64,
    /// Lines that wait to be written to the audit log.
    pub audit_queue: u64,
    /// Tokens that were issued or verified.
    pub tokens: u64,
    /// The shards' own buffers, and what one step of a call allocates and frees again.
    pub shards: u64,
}

impl MemoryPlan {
    pub fn of(limit: u64) -> Self {
        let sixty_fourths = |count: u64| limit / 64 * count;
        let plan = Self {
            limit,
            pool: sixty_fourths(28),
            store_changes: sixty_fourths(14),
            store_jobs: sixty_fourths(3),
            log_window: sixty_fourths(2),
            peer_queue: sixty_fourths(4),
            leases: sixty_fourths(4),
            audit_queue: sixty_fourths(2),
            tokens: sixty_fourths(2),
            shards: sixty_fourths(5),
        };
        // Without `..`, a new part cannot be left out of the sum.
        let Self {
            limit,
            pool,
            store_changes,
            store_jobs,
            log_window,
            peer_queue,
            leases,
            audit_queue,
            tokens,
            shards,
        } = plan;
        let store = store_changes + store_jobs;
        let sum = pool + store + log_window + peer_queue + leases + audit_queue + tokens + shards;
        assert!(sum <= limit, "invariant: the parts fit into the memory limit");
        plan
    }
}
