//! Checks the permissions of requests.
//!
//! - A put needs write access to its key and to all keys of its lease, and read access for
//!   `prev_kv`.
//! - A deletion needs write access to its range, and read access for `prev_kv`.
//! - A transaction needs read access to what it compares, and whatever the operations of both
//!   branches need.
//! - Revoking a lease needs write access to all its keys.
//! - Changing users, roles, members or alarms needs the role `root`.
//!
//! A lease's keys are not checked one by one. Once a key falls in a permitted range, the search
//! continues after that range, so it takes one lookup per range, plus one.
//!
//! A caller without a name or with an old auth revision is rejected at the first key that a request
//! names. A request without keys passes, as in etcd. The methods of [`View`] allow everything while
//! authentication is disabled.

use urd_base::error::Rejected;
use urd_base::ids::LeaseId;
use urd_engine::{Checked, EngineReader};
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::ranges::{KeyAccess, RangeEnd};
use super::request::AuthRequest;
use super::state::{Access, Auth, Caller};
use crate::command::Command;
use crate::failure::{RequestFailure, separate_damage};
use crate::lease::{Lease, attached_keys_from};
use crate::view::View;

/// Checks that `caller` has the permissions for `command`. Call it only while authentication is
/// enabled.
pub(crate) fn permit(
    auth: &Auth,
    reader: &EngineReader,
    caller: Option<&Caller>,
    command: &Command,
) -> Result<(), RequestFailure> {
    let permit = Permit::new(auth, reader, caller);
    match command {
        Command::Put(request) | Command::CompressedPut(request) => permit.check_put(request),
        Command::DeleteRange(request) => permit.check_delete_range(request),
        Command::Txn(request) | Command::CompressedTxn(request) => permit.check_txn(request),
        Command::LeaseRevoke(request) => {
            permit.check_lease_keys(LeaseId(request.id), KeyAccess::Write)
        }
        Command::Auth(AuthRequest::Authenticate(_)) => Ok(()),
        Command::Auth(_) => Ok(auth.check_root(caller)?),
        // Membership changes and downgrades need `root`, unless they have no caller: those come
        // from a member, or from the v2 API, which has its own users.
        Command::MemberAdd(_)
        | Command::MemberRemove(_)
        | Command::MemberPromote(_)
        | Command::MemberUpdate(_)
        | Command::Downgrade(_) => caller.map_or(Ok(()), |_| Ok(auth.check_root(caller)?)),
        // A client needs `root` to raise or disarm an alarm. Members raise alarms without a caller.
        Command::Alarm(request) if caller.is_some() && request.action() != AlarmAction::Get => {
            Ok(auth.check_root(caller)?)
        }
        // These need no permission here. Members propose most of them, and v2 has its own users.
        Command::Alarm(_)
        | Command::Compaction(_)
        | Command::LeaseGrant(_)
        | Command::LeaseCheckpoints(_)
        | Command::LeaseExpiry(_)
        | Command::MemberPublish(_)
        | Command::V2(_)
        | Command::V2Expiry(_)
        | Command::Migration(_)
        | Command::Identify(_)
        | Command::ClusterVersion(_) => Ok(()),
    }
}

/// Checks requests against the permissions of one caller.
struct Permit<'a> {
    auth: &'a Auth,
    reader: &'a EngineReader,
    caller: Option<&'a Caller>,
    /// The keys that the caller may use. An error is reported only once a request names a key.
    access: Result<Access<'a>, Rejected>,
}

impl<'a> Permit<'a> {
    fn new(auth: &'a Auth, reader: &'a EngineReader, caller: Option<&'a Caller>) -> Self {
        Self { auth, reader, caller, access: auth.access(caller) }
    }

    fn check_read(&self, key: &[u8], range_end: &[u8]) -> Result<(), RequestFailure> {
        Ok(self.access?.check_range(KeyAccess::Read, key, range_end)?)
    }

    fn check_write(&self, key: &[u8], range_end: &[u8]) -> Result<(), RequestFailure> {
        Ok(self.access?.check_range(KeyAccess::Write, key, range_end)?)
    }

    fn check_put(&self, request: &PutRequest) -> Result<(), RequestFailure> {
        self.check_write(&request.key, &[])?;
        // A put needs write access to all keys of its lease, so that a caller cannot use a lease
        // that it may not revoke.
        self.check_lease_keys(LeaseId(request.lease), KeyAccess::Write)?;
        if request.prev_kv { self.check_read(&request.key, &[]) } else { Ok(()) }
    }

    fn check_delete_range(&self, request: &DeleteRangeRequest) -> Result<(), RequestFailure> {
        self.check_write(&request.key, &request.range_end)?;
        if request.prev_kv { self.check_read(&request.key, &request.range_end) } else { Ok(()) }
    }

    fn check_txn(&self, request: &TxnRequest) -> Result<(), RequestFailure> {
        let TxnRequest { compare, success, failure } = request;
        compare.iter().try_for_each(|compare| self.check_read(&compare.key, &compare.range_end))?;
        success.iter().chain(failure).try_for_each(|op| self.check_operation(op))
    }

    fn check_operation(&self, op: &RequestOp) -> Result<(), RequestFailure> {
        match &op.request {
            Some(Op::RequestRange(request)) => self.check_read(&request.key, &request.range_end),
            Some(Op::RequestPut(request)) => self.check_put(request),
            Some(Op::RequestDeleteRange(request)) => self.check_delete_range(request),
            Some(Op::RequestTxn(request)) => self.check_txn(request),
            None => Ok(()),
        }
    }

    /// Checks that the caller has the `needed` access to every key that is attached to the lease.
    fn check_lease_keys(&self, id: LeaseId, needed: KeyAccess) -> Result<(), RequestFailure> {
        // A caller with the role `root` may use any lease, even with an outdated auth revision.
        if id == Lease::NONE || self.auth.check_root(self.caller).is_ok() {
            return Ok(());
        }
        let mut start_key: &[u8] = &[];
        while let Some(user_key) = attached_keys_from(self.reader, id, start_key)?.try_next()? {
            // A lease without keys needs no permission, so an error in `access` only counts here.
            let Some(ranges) = self.access?.permitted_ranges(needed) else { return Ok(()) };
            let end = ranges.end_of_range_with(user_key).ok_or(Rejected::PermissionDenied)?;
            match end {
                RangeEnd::Before(next_key) => start_key = next_key,
                RangeEnd::Unbounded => break,
            }
        }
        Ok(())
    }
}

impl View {
    /// Checks that `caller` may run `command`.
    pub fn permit(
        &self,
        caller: Option<&Caller>,
        command: &Command,
    ) -> Checked<Result<(), Rejected>> {
        self.check_if_enabled(|| permit(self.auth(), self.snapshot(), caller, command))
    }

    /// Checks that `caller` may run a read-only transaction.
    pub fn permit_txn(
        &self,
        caller: Option<&Caller>,
        request: &TxnRequest,
    ) -> Checked<Result<(), Rejected>> {
        self.check_if_enabled(|| {
            Permit::new(self.auth(), self.snapshot(), caller).check_txn(request)?;
            Ok(self.auth().check_revision(caller)?)
        })
    }

    /// Checks that `caller` may list a lease's keys.
    pub fn permit_lease_keys(
        &self,
        caller: Option<&Caller>,
        id: LeaseId,
    ) -> Checked<Result<(), Rejected>> {
        self.permit_lease(caller, id, KeyAccess::Read)
    }

    /// Checks that `caller` may keep a lease alive.
    pub fn permit_lease_renewal(
        &self,
        caller: Option<&Caller>,
        id: LeaseId,
    ) -> Checked<Result<(), Rejected>> {
        self.permit_lease(caller, id, KeyAccess::Write)
    }

    fn permit_lease(
        &self,
        caller: Option<&Caller>,
        id: LeaseId,
        needed: KeyAccess,
    ) -> Checked<Result<(), Rejected>> {
        self.check_if_enabled(|| {
            Permit::new(self.auth(), self.snapshot(), caller).check_lease_keys(id, needed)
        })
    }

    fn check_if_enabled(
        &self,
        check: impl FnOnce() -> Result<(), RequestFailure>,
    ) -> Checked<Result<(), Rejected>> {
        if !self.auth().is_enabled() {
            return Ok(Ok(()));
        }
        separate_damage(check())
    }
}
