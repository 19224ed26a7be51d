//! Applies requests about leases.

use std::task::{Poll, ready};

use urd_base::error::Rejected;
use urd_base::ids::{Index, LeaseId};
use urd_engine::Checked;
use urd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};

use super::command::LeaseCheckpoints;
use super::encoding::header;
use super::failure::RequestFailure;
use super::lease::{Lease, LeaseChange, find, insert, remove};
use super::mvcc::KeyWriter;
use super::work::{self, spend};

pub(super) struct LeaseWriter<'a, 'engine> {
    pub(super) writer: &'a mut KeyWriter<'engine>,
    /// Raft index of the entry that is being applied.
    pub(super) index: Index,
    pub(super) changes: &'a mut Vec<LeaseChange>,
}

impl LeaseWriter<'_, '_> {
    pub(super) fn grant(
        &mut self,
        request: &LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, RequestFailure> {
        let id = LeaseId(request.id);
        let ttl = request.ttl;
        if id == Lease::NONE {
            return Err(Rejected::LeaseNotFound.into());
        }
        if find(self.writer.engine(), id)?.is_some() {
            return Err(Rejected::LeaseExists.into());
        }
        insert(self.writer.engine_mut(), id, &Lease { ttl, remaining: 0, granted: self.index })?;
        self.changes.push(LeaseChange::Granted { id, ttl });
        Ok(LeaseGrantResponse {
            header: header(self.writer.revision()),
            id: id.0,
            ttl,
            error: String::new(),
        })
    }

    pub(super) fn revoke(
        &mut self,
        request: &LeaseRevokeRequest,
        work: &mut usize,
    ) -> Poll<Result<LeaseRevokeResponse, RequestFailure>> {
        let id = LeaseId(request.id);
        find(self.writer.engine(), id)?.ok_or(Rejected::LeaseNotFound)?;
        ready!(self.remove(id, false, work))?;
        Poll::Ready(Ok(LeaseRevokeResponse { header: header(self.writer.revision()) }))
    }

    /// Revokes a lease that a leader found expired when it had applied entries up to `as_of`.
    pub(super) fn expire(
        &mut self,
        id: LeaseId,
        as_of: Index,
        work: &mut usize,
    ) -> Poll<Checked<()>> {
        if self.find_as_of(id, as_of)?.is_some() {
            ready!(self.remove(id, true, work))?;
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn checkpoint(&mut self, request: &LeaseCheckpoints) -> Checked<()> {
        for checkpoint in &request.checkpoints {
            let id = LeaseId(checkpoint.id);
            let remaining = checkpoint.remaining_ttl;
            if let Some(lease) = self.find_as_of(id, Index(request.as_of))? {
                insert(self.writer.engine_mut(), id, &Lease { remaining, ..lease })?;
            }
        }
        Ok(())
    }

    /// Finds the lease `id`, unless it was granted after raft index `as_of`: then it is a new lease that reuses the id.
    fn find_as_of(&self, id: LeaseId, as_of: Index) -> Checked<Option<Lease>> {
        Ok(find(self.writer.engine(), id)?.filter(|lease| lease.granted <= as_of))
    }

    /// Deletes a lease's keys, and then the lease. Returns `Pending` when the budget `work` is spent: call it again to continue.
    fn remove(&mut self, id: LeaseId, expired: bool, work: &mut usize) -> Poll<Checked<()>> {
        ready!(self.writer.delete_attached(id, work))?;
        spend(work, work::OPERATION);
        let found = remove(self.writer.engine_mut(), id)?;
        assert!(found, "invariant: lease {id} was found");
        self.changes.push(LeaseChange::Revoked { id, expired });
        Poll::Ready(Ok(()))
    }
}
