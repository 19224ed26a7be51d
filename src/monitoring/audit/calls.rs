//! Observes the gRPC calls that change something.

use std::sync::Arc;

use bytes::Bytes;
use urd_rpc::layer::CallStep;
use urd_rpc::observed::{CallEnding, CallObserver};
use urd_rpc::{Call, CallEvent, Method};

use super::record::{Actor, AuditOutcome, AuditRecord, AuditedRequest};
use super::{AuditLog, changes};

/// Requests up to this size are copied for the audit log's thread. For a larger one, the shard
/// builds the audit record's JSON fields itself. Sharing the request's bytes would keep the
/// connection's whole receive buffer in memory.
const COPIED_BYTES_MAX: usize = 4096;

/// Whether a method may change something. Logins and renewed leases do not count.
fn is_change(method: Method) -> bool {
    match method {
        Method::Put
        | Method::DeleteRange
        // Read-only transactions are filtered out once the request is decoded.
        | Method::Txn
        | Method::Compact
        | Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        // Requests that only list alarms are filtered out later, when the request is decoded.
        | Method::Alarm
        | Method::Defragment
        | Method::Scrub
        | Method::MoveLeader
        | Method::Downgrade
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::AuthUserAdd
        | Method::AuthUserDelete
        | Method::AuthUserChangePassword
        | Method::AuthUserGrantRole
        | Method::AuthUserRevokeRole
        | Method::AuthRoleAdd
        | Method::AuthRoleDelete
        | Method::AuthRoleGrantPermission
        | Method::AuthRoleRevokePermission
        | Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Resign
        | Method::MigrationFinish
        | Method::MigrationAbort
        | Method::MigrationRelease => true,
        Method::Range
        | Method::RangeStream
        | Method::Watch
        | Method::LeaseKeepAlive
        | Method::LeaseTimeToLive
        | Method::LeaseLeases
        | Method::MemberList
        | Method::Status
        | Method::Progress
        | Method::Usage
        | Method::Load
        | Method::Hash
        | Method::HashKv | Method::RepairHashKv
        | Method::Snapshot
        | Method::AuthStatus
        | Method::Authenticate
        | Method::AuthUserGet
        | Method::AuthUserList
        | Method::AuthRoleGet
        | Method::AuthRoleList
        | Method::Leader
        | Method::Observe
        | Method::MigrationStatus
        | Method::HealthCheck
        | Method::HealthList
        | Method::HealthWatch
        | Method::Reflection
        | Method::ReflectionAlpha => false,
    }
}

/// If the call may change something, arranges for it to be logged when it ends.
pub fn observe(log: &Arc<AuditLog>, mut call: Call) -> Call {
    if !is_change(call.method) {
        return call;
    }
    let audited_call = AuditedCall {
        log: Arc::clone(log),
        actor: Actor::from(&*call.credentials.client),
        method: call.method,
        message: call.message.clone(),
    };
    call.reply = audited_call.attach(call.reply);
    call
}

/// A call in progress, which the audit log records when it ends.
struct AuditedCall {
    log: Arc<AuditLog>,
    actor: Actor,
    method: Method,
    message: Bytes,
}

impl CallObserver for AuditedCall {
    fn observe(&mut self, step: CallStep<'_>) {
        match step {
            CallStep::Event(CallEvent::Identified(caller)) => {
                self.actor.user = Some(Arc::clone(&caller.user));
            }
            // A write has ended by now, so this transaction only reads, like an empty one. Nobody
            // would count its request while a slow client reads the response.
            CallStep::SentInParts(_) if self.method == Method::Txn => self.message = Bytes::new(),
            _ => {}
        }
    }

    /// A failed call is logged with its error, which does not prove that its write was not applied.
    fn ended(self, end: CallEnding<'_>) {
        let Self { log, actor, method, message } = self;
        let outcome = match end {
            CallEnding::Message(response) => AuditOutcome::from_response(response),
            CallEnding::Status(status) => AuditOutcome::Failed(status.message.clone()),
            CallEnding::Dropped => AuditOutcome::Failed("there was no response".into()),
        };
        let request = if message.len() <= COPIED_BYTES_MAX {
            AuditedRequest::Call(method, Bytes::copy_from_slice(&message))
        } else {
            match changes::describe(method, &message, outcome.response_prefix()) {
                Some(fields) => AuditedRequest::Described(method, fields),
                None => return,
            }
        };
        log.push(AuditRecord::new(actor, request, outcome));
    }
}
