//! Applies one request: checks that it is allowed, and hands it to the part of the store that it
//! changes.

use std::task::{Poll, ready};

use urd_base::error::Rejected;
use urd_base::ids::{Index, LeaseId, Revision};
use urd_engine::{Checked, Engine};
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_proto::etcdserverpb::{
    CompactionResponse, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeResponse, PutRequest, TxnRequest,
};
use urd_proto::header::ResponseWithHeader;

use super::alarm::{self, RaisedAlarms};
use super::auth::{self, Caller};
use super::command::{Command, LeaseCheckpoints, LeaseExpiry};
use super::compactions::Compactions;
use super::compressed::ValueEncoding;
use super::draft::ResponseBuilder;
use super::encoding::header;
use super::failure::RequestFailure;
use super::lease::{self, Lease, LeaseChange};
use super::look_ups::LookUps;
use super::migration::{self, Migrator};
use super::mvcc::{KeyWriter, Scratch, check_put};
use super::outcome::CommandResponse;
use super::state::StoreState;
use super::work::{self, spend};
use super::{membership, old_entries, txn, v2};

/// How far one request of an entry is applied, so that applying can pause and resume.
#[derive(Debug, Default)]
pub(super) struct RequestProgress {
    /// Whether the request has passed the checks of alarms and permissions.
    is_admitted: bool,
    /// Number of key changes so far in the request's new revision.
    change_count: u32,
    response_builder: ResponseBuilder,
    txn: txn::TxnProgress,
    /// The position of the next lease in a `LeaseExpiry`.
    next_lease_position: usize,
    unwritten_changes: migration::UnwrittenChanges,
    v2: v2::V2Progress,
}

impl RequestProgress {
    /// Checks that a finished request has left no state behind.
    pub(super) fn assert_ended(&self) {
        debug_assert_eq!(self.change_count, 0, "invariant: a request ends its revision");
        debug_assert!(
            self.response_builder.is_empty(),
            "invariant: the response has the postponed reads"
        );
    }
}

/// Applies the requests of one raft entry. It borrows the parts of the store that requests change,
/// and cannot publish them.
pub(super) struct Applier<'a> {
    pub(super) engine: &'a mut Engine,
    pub(super) state: &'a mut StoreState,
    pub(super) compactions: &'a mut Compactions,
    pub(super) scratch: &'a mut Scratch,
    pub(super) look_ups: &'a mut LookUps,
    pub(super) lease_changes: &'a mut Vec<LeaseChange>,
    pub(super) auth_changes: &'a mut Vec<auth::TokenChange>,
    pub(super) index: Index,
    /// Whether the entry is [from etcd's log](super::command::FromEtcd).
    pub(super) is_from_etcd: bool,
}

impl Applier<'_> {
    /// Rejects a request that an alarm, a running migration or missing permissions forbid.
    fn check_allowed(
        &self,
        command: &Command,
        caller: Option<&Caller>,
    ) -> Result<(), RequestFailure> {
        // Other members may have applied this v2 request while they ran etcd, where no alarm blocks
        // it. The result must be equal.
        if self.is_from_etcd && matches!(command, Command::V2(_)) {
            return Ok(());
        }
        if let Some(refusal) = self.state.alarms.rejection_of(command) {
            return Err(refusal.into());
        }
        if self.state.migration_record.is_some() && !command.rules().is_allowed_in_migration {
            return Err(Rejected::Migrating.into());
        }
        if self.state.auth.is_enabled() {
            // A guest may write to v2 only if v2's own users and roles guard that API.
            if matches!(command, Command::V2(request) if request.is_guest)
                && !self.state.v2.auth_enabled
            {
                return Err(Rejected::UserNameEmpty.into());
            }
            auth::permit(&self.state.auth, self.engine, caller, command)?;
        }
        Ok(())
    }

    /// Applies a request. After `Pending`, call it again with the same `progress`.
    pub(super) fn apply(
        &mut self,
        command: &Command,
        caller: Option<&Caller>,
        progress: &mut RequestProgress,
        work: &mut usize,
    ) -> Poll<Result<CommandResponse, RequestFailure>> {
        if !progress.is_admitted {
            progress.is_admitted = true;
            self.check_allowed(command, caller)?;
        }
        match command {
            Command::Put(put) => self.apply_put(put, ValueEncoding::Plain, progress, work),
            Command::CompressedPut(put) => {
                self.apply_put(put, ValueEncoding::WithCompressionByte, progress, work)
            }
            Command::Txn(txn) => self.apply_txn(txn, ValueEncoding::Plain, progress, work),
            Command::CompressedTxn(txn) => {
                self.apply_txn(txn, ValueEncoding::WithCompressionByte, progress, work)
            }
            Command::DeleteRange(request) => self.apply_delete(request, progress, work),
            Command::LeaseRevoke(request) => self.revoke_lease(LeaseId(request.id), progress, work),
            Command::LeaseExpiry(request) => self.expire_leases(request, progress, work),
            Command::Migration(request) => {
                ready!(self.migrator().apply(request, &mut progress.unwritten_changes, work))?;
                self.state.drop_compacted_gaps(self.engine)?;
                Poll::Ready(Ok(CommandResponse::Migration))
            }
            Command::V2(request) => {
                let version = self.state.members.version();
                let outcome =
                    progress.v2.apply(self.engine, &mut self.state.v2, request, version, work)?;
                outcome.map(|outcome| Ok(CommandResponse::V2(outcome)))
            }
            Command::V2Expiry(request) => {
                let events =
                    progress.v2.expire_nodes(self.engine, &mut self.state.v2, request, work)?;
                events.map(|events| Ok(CommandResponse::V2Expiry(events)))
            }
            _ => {
                spend(work, work::OPERATION_COST);
                Poll::Ready(self.apply_short(command))
            }
        }
    }

    /// Applies a request that never pauses.
    fn apply_short(&mut self, command: &Command) -> Result<CommandResponse, RequestFailure> {
        let header = header(self.state.meta.revision);
        match command {
            Command::Compaction(request) => {
                self.compact(Revision(request.revision)).map(CommandResponse::Compaction)
            }
            &Command::LeaseGrant(LeaseGrantRequest { id, ttl }) => {
                self.grant_lease(LeaseId(id), ttl)?;
                Ok(CommandResponse::LeaseGrant(LeaseGrantResponse {
                    header,
                    id,
                    ttl,
                    error: String::new(),
                }))
            }
            Command::LeaseCheckpoints(request) => {
                self.record_remaining_ttls(request)?;
                Ok(CommandResponse::LeaseCheckpoints)
            }
            Command::Alarm(request) => {
                let response = alarm::apply(self.engine, self.state.meta.revision, request)?;
                self.state.alarms = RaisedAlarms::read(self.engine)?;
                Ok(CommandResponse::Alarm(response))
            }
            Command::MemberAdd(_)
            | Command::MemberRemove(_)
            | Command::MemberPromote(_)
            | Command::MemberUpdate(_)
            | Command::MemberPublish(_)
            | Command::ClusterVersion(_)
            | Command::Identify(_)
            | Command::Downgrade(_) => membership::apply(self.engine, self.state, command),
            Command::Auth(request) => {
                auth::apply(self.engine, &mut self.state.auth, self.auth_changes, request)?;
                Ok(CommandResponse::Auth(ResponseWithHeader { header }))
            }
            Command::Put(_)
            | Command::CompressedPut(_)
            | Command::Txn(_)
            | Command::CompressedTxn(_)
            | Command::DeleteRange(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseExpiry(_)
            | Command::Migration(_)
            | Command::V2(_)
            | Command::V2Expiry(_) => unreachable!("invariant: the caller applies it"),
        }
    }

    /// A lost revision stands for the end of its gap, so that a watch can start at the compacted
    /// revision.
    fn compact(&mut self, requested: Revision) -> Result<CompactionResponse, RequestFailure> {
        let revision = self.state.gaps.losing(requested).map_or(requested, |gap| gap.end);
        if revision > self.state.meta.revision && revision != requested {
            self.state.pass_gap();
        }
        self.compactions.compact(&mut self.state.meta, revision)?;
        self.state.drop_compacted_gaps(self.engine)?;
        Ok(CompactionResponse { header: header(self.state.meta.revision) })
    }

    fn migrator(&mut self) -> Migrator<'_> {
        Migrator {
            engine: self.engine,
            state: self.state,
            compactions: self.compactions,
            scratch: self.scratch,
            lease_changes: self.lease_changes,
            auth_changes: self.auth_changes,
            index: self.index,
        }
    }

    /// Never returns `Pending`.
    fn apply_put(
        &mut self,
        request: &PutRequest,
        value_encoding: ValueEncoding,
        progress: &mut RequestProgress,
        work: &mut usize,
    ) -> Poll<Result<CommandResponse, RequestFailure>> {
        let RequestProgress { change_count, response_builder, .. } = progress;
        let response = ready!(self.write_keys(value_encoding, change_count, |writer, _state| {
            check_put(writer.engine(), request)?;
            Poll::Ready(Ok(response_builder.apply_put(writer, request, work)?))
        }))?;
        Poll::Ready(Ok(
            std::mem::take(response_builder).into_response(Operation::ResponsePut(response))
        ))
    }

    fn apply_delete(
        &mut self,
        request: &DeleteRangeRequest,
        progress: &mut RequestProgress,
        work: &mut usize,
    ) -> Poll<Result<CommandResponse, RequestFailure>> {
        let RequestProgress { change_count, response_builder, .. } = progress;
        let response =
            ready!(self.write_keys(ValueEncoding::Plain, change_count, |writer, _state| {
                response_builder.apply_delete(writer, request, work).map_err(RequestFailure::from)
            }))?;
        Poll::Ready(Ok(std::mem::take(response_builder)
            .into_response(Operation::ResponseDeleteRange(response))))
    }

    fn apply_txn(
        &mut self,
        request: &TxnRequest,
        value_encoding: ValueEncoding,
        progress: &mut RequestProgress,
        work: &mut usize,
    ) -> Poll<Result<CommandResponse, RequestFailure>> {
        let RequestProgress { change_count, response_builder, txn, .. } = progress;
        // etcd has applied its entries without a limit.
        let has_compare_limit = !self.is_from_etcd
            && !old_entries::has_unlimited_compares(self.state.members.version());
        let response = ready!(self.write_keys(value_encoding, change_count, |writer, state| {
            txn.apply(writer, response_builder, state, has_compare_limit, request, work)
        }))?;
        Poll::Ready(Ok(
            std::mem::take(response_builder).into_response(Operation::ResponseTxn(response))
        ))
    }

    /// The proposer must have chosen the id, so 0 is refused.
    fn grant_lease(&mut self, id: LeaseId, ttl: i64) -> Result<(), RequestFailure> {
        if id == Lease::NONE {
            return Err(Rejected::LeaseNotFound.into());
        }
        if lease::find(self.engine, id)?.is_some() {
            return Err(Rejected::LeaseExists.into());
        }
        lease::insert(
            self.engine,
            id,
            &Lease { ttl, remaining: Lease::NO_CHECKPOINT, granted: self.index },
        )?;
        self.lease_changes.push(LeaseChange::Granted { id, ttl });
        Ok(())
    }

    /// Records the remaining TTLs of leases for the next leader. Skips leases that were revoked
    /// since the leader read the TTLs.
    fn record_remaining_ttls(&mut self, request: &LeaseCheckpoints) -> Checked<()> {
        for checkpoint in &request.checkpoints {
            let id = LeaseId(checkpoint.id);
            let remaining = checkpoint.remaining_ttl;
            if let Some(lease) = lease::find_as_of(self.engine, id, Index(request.as_of))? {
                lease::insert(self.engine, id, &Lease { remaining, ..lease })?;
            }
        }
        Ok(())
    }

    fn revoke_lease(
        &mut self,
        id: LeaseId,
        progress: &mut RequestProgress,
        work: &mut usize,
    ) -> Poll<Result<CommandResponse, RequestFailure>> {
        lease::find(self.engine, id)?.ok_or(Rejected::LeaseNotFound)?;
        ready!(self.remove_lease(id, &mut progress.change_count, work))?;
        self.lease_changes.push(LeaseChange::Revoked { id, expired: false });
        Poll::Ready(Ok(CommandResponse::LeaseRevoke(LeaseRevokeResponse {
            header: header(self.state.meta.revision),
        })))
    }

    /// Each lease's keys are deleted in a separate revision.
    fn expire_leases(
        &mut self,
        request: &LeaseExpiry,
        progress: &mut RequestProgress,
        work: &mut usize,
    ) -> Poll<Result<CommandResponse, RequestFailure>> {
        while let Some(id) = request.leases.get(progress.next_lease_position).copied().map(LeaseId)
        {
            if *work == 0 {
                return Poll::Pending;
            }
            // Skip a lease that is gone, or whose id was granted again after the leader found it
            // expired.
            if lease::find_as_of(self.engine, id, Index(request.as_of))?.is_some() {
                ready!(self.remove_lease(id, &mut progress.change_count, work))?;
                self.lease_changes.push(LeaseChange::Revoked { id, expired: true });
            }
            progress.next_lease_position += 1;
        }
        Poll::Ready(Ok(CommandResponse::LeaseExpiry))
    }

    /// Deletes the keys of an existing lease, and then the lease.
    fn remove_lease(
        &mut self,
        id: LeaseId,
        change_count: &mut u32,
        work: &mut usize,
    ) -> Poll<Result<(), RequestFailure>> {
        ready!(self.write_keys(ValueEncoding::Plain, change_count, |writer, _state| {
            writer.delete_attached(id, work).map_err(RequestFailure::from)
        }))?;
        spend(work, work::OPERATION_COST);
        let existed = lease::remove(self.engine, id)?;
        assert!(existed, "invariant: lease {id} was found");
        Poll::Ready(Ok(()))
    }

    /// Runs `request`, which may change keys and may pause, and advances the store's revision once
    /// it has finished. `change_count` carries the number of its key changes across pauses.
    fn write_keys<T>(
        &mut self,
        value_encoding: ValueEncoding,
        change_count: &mut u32,
        request: impl FnOnce(&mut KeyWriter<'_>, &StoreState) -> Poll<Result<T, RequestFailure>>,
    ) -> Poll<Result<T, RequestFailure>> {
        if value_encoding == ValueEncoding::WithCompressionByte {
            self.state.record_has_compressed(self.engine)?;
        }
        let revision_before = self.state.meta.revision;
        let mut writer = KeyWriter::new(self.engine, self.scratch, revision_before)
            .skipping(&self.state.gaps)
            .with_progress(value_encoding, *change_count);
        let result = request(&mut writer, self.state);
        *change_count = writer.change_count();
        let result = ready!(result);
        // After damage the request may be applied in part, so the checks below do not hold. The
        // store applies nothing more.
        if let Err(RequestFailure::Damaged(_)) = result {
            return Poll::Ready(result);
        }
        assert!(
            result.is_ok() || *change_count == 0,
            "invariant: a rejected request changes no key"
        );
        debug_assert!(
            *change_count == 0 || writer.engine().change(writer.last_change()) != Ok(None),
            "invariant: the history has each revision that a request makes"
        );
        self.state.meta.revision = writer.revision();
        *change_count = 0;
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "a request ends its revision")]
    fn a_request_must_not_end_with_an_open_revision() {
        super::RequestProgress { change_count: 1, ..Default::default() }.assert_ended();
    }
}
