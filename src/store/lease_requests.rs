//! Changes the records of leases for requests about them. [`apply`](super::apply) deletes the keys of a revoked lease first.

use urd_base::error::Rejected;
use urd_base::ids::{Index, LeaseId};
use urd_engine::{Checked, Engine};

use super::command::LeaseCheckpoints;
use super::failure::RequestFailure;
use super::lease::{Lease, LeaseChange, find, insert, remove};

pub(super) struct LeaseWriter<'a> {
    pub(super) engine: &'a mut Engine,
    /// Raft index of the entry that is being applied.
    pub(super) index: Index,
    pub(super) lease_changes: &'a mut Vec<LeaseChange>,
}

impl LeaseWriter<'_> {
    /// Creates a lease of `ttl` seconds, and reports it in `lease_changes` for the leader's expiry timers. The proposer must have
    /// chosen the id: 0 is refused.
    pub(super) fn grant(&mut self, id: LeaseId, ttl: i64) -> Result<(), RequestFailure> {
        if id == Lease::NONE {
            return Err(Rejected::LeaseNotFound.into());
        }
        if find(self.engine, id)?.is_some() {
            return Err(Rejected::LeaseExists.into());
        }
        insert(self.engine, id, &Lease { ttl, remaining: 0, granted: self.index })?;
        self.lease_changes.push(LeaseChange::Granted { id, ttl });
        Ok(())
    }

    /// Records the remaining TTLs of leases for the next leader. Skips leases that were revoked since the leader read the TTLs.
    pub(super) fn record_remaining_ttls(&mut self, request: &LeaseCheckpoints) -> Checked<()> {
        for checkpoint in &request.checkpoints {
            let id = LeaseId(checkpoint.id);
            let remaining = checkpoint.remaining_ttl;
            if let Some(lease) = self.find_as_of(id, Index(request.as_of))? {
                insert(self.engine, id, &Lease { remaining, ..lease })?;
            }
        }
        Ok(())
    }

    /// Finds the lease `id`, unless it was granted after raft index `as_of`: then it is a new lease that reuses the id.
    pub(super) fn find_as_of(&self, id: LeaseId, as_of: Index) -> Checked<Option<Lease>> {
        Ok(find(self.engine, id)?.filter(|lease| lease.granted <= as_of))
    }

    /// Removes a lease that exists and has no keys left, and reports it in `lease_changes` for the leader's expiry timers.
    /// `expired` is false if a client has revoked it.
    pub(super) fn remove(&mut self, id: LeaseId, expired: bool) -> Checked<()> {
        let existed = remove(self.engine, id)?;
        assert!(existed, "invariant: lease {id} was found");
        self.lease_changes.push(LeaseChange::Revoked { id, expired });
        Ok(())
    }
}
