//! etcd's v3 gRPC services: one file each.

mod access;
mod agent;
pub mod answers;
pub mod auth;
pub(crate) mod cluster;
pub mod cost;
pub mod diagnostics;
pub(crate) mod downgrade;
pub(crate) mod election;
mod granted;
pub(crate) mod health;
mod held_view;
mod keep_alive;
mod key_length;
pub mod kv;
mod large;
pub(crate) mod lease;
mod lease_listing;
pub(crate) mod lock;
mod long_message;
pub(crate) mod maintenance;
pub mod migration;
mod movable;
mod parts;
mod pipe;
mod queue;
mod range_stream;
pub mod reflection;
pub mod requests;
mod snapshot;
mod snapshot_barrier;
pub mod txn;
mod waits;
pub mod watch;

use std::rc::Rc;

use urd_base::error::Unavailable;
use urd_proto::etcdserverpb::RangeRequest;
use urd_rpc::call::Call;
use urd_rpc::method::Method;
use urd_rpc::observed::CallObserver;
use urd_rpc::slow::SlowCallDetails;

pub(super) use self::access::identify;
pub use self::access::log_refusal;
use self::agent::{QueueAgent, Routes};
use self::requests::decode;
use super::node::HostUpkeep;
use super::node::{ApiNode, MaintenanceAccess};
use super::read::WaitingRead;
use super::required_auth;

/// Checks that this member may serve a call, finds its user, and passes it to its service. The
/// response goes to `call.reply`, now or later.
pub fn dispatch<N: ApiNode>(node: &Rc<N>, mut call: Call) {
    if let Some(sample) = node.state().sampler.sample_call(&call) {
        call.reply = sample.attach(call.reply);
    }
    if call.method.is_reflection() {
        // gRPC reflection skips all admission checks: it needs no user, no leader and no data.
        return serve_here(node, call);
    }
    if !is_allowed_in_role(&**node, &call) {
        // At this error, etcd's newer clients repeat any call at another endpoint.
        return call.reply.fail(Unavailable::Learner.into());
    }
    if call.needs_leader && node.is_leaderless() {
        return call.reply.fail(Unavailable::NoLeader.into());
    }
    if required_auth::is_unmet(&**node) && !required_auth::is_exempt(call.method) {
        return call.reply.fail(required_auth::unmet_error());
    }
    if node.state().migration.is_on() {
        migration::dispatch(node, call, serve_here);
    } else if node.is_auth_enabled() {
        access::admit(node, call, serve_here);
    } else {
        serve_here(node, call);
    }
}

/// Passes a call to the service of this member that handles its method.
fn serve_here<N: ApiNode>(node: &Rc<N>, call: Call) {
    let Call { method, needs_leader, credentials, message, reply, .. } = call;
    let agent = |credentials| {
        QueueAgent::new(
            node,
            credentials,
            Routes {
                authenticating: dispatch,
                already_authenticated: |node, call| migration::serve(node, call, serve_here),
            },
        )
    };
    match method {
        Method::Range => kv::range(node, &message, reply),
        Method::RangeStream => range_stream::call(node, &message, reply),
        Method::Put => kv::put(node, &message, reply),
        Method::DeleteRange => kv::delete_range(node, &message, reply),
        Method::Txn => kv::txn(node, &message, reply),
        Method::Compact => kv::compact(node, &message, reply),
        Method::Watch => watch::watch(node, needs_leader, credentials, reply),
        Method::LeaseGrant => lease::grant(node, &message, reply),
        Method::LeaseRevoke => lease::revoke(node, &message, reply),
        Method::LeaseKeepAlive => keep_alive::keep_alive(node, needs_leader, credentials, reply),
        Method::LeaseTimeToLive => lease::time_to_live(node, &message, reply),
        Method::LeaseLeases => lease::leases(node, message, reply),
        Method::MemberAdd => cluster::member_add(node, &message, reply),
        Method::MemberRemove => cluster::member_remove(node, &message, reply),
        Method::MemberUpdate => cluster::member_update(node, &message, reply),
        Method::MemberPromote => cluster::member_promote(node, &message, reply),
        Method::MemberList => cluster::member_list(node, &message, reply),
        Method::Alarm => maintenance::alarm(node, &message, reply),
        Method::Status => reply.respond(maintenance::status(&**node, &message)),
        Method::Defragment
        | Method::Hash
        | Method::HashKv
        | Method::MoveLeader
        | Method::Scrub
        | Method::RepairHashKv => maintenance::call(node, method, message, reply),
        Method::Usage => diagnostics::usage(node, message, reply),
        Method::Load | Method::Progress => {
            node.upkeep().report_on_members(node, method, message, reply)
        }
        Method::Snapshot => snapshot::snapshot(node, needs_leader, &message, reply),
        Method::Downgrade => downgrade::downgrade(node, message, reply),
        Method::AuthEnable
        | Method::AuthDisable
        | Method::AuthStatus
        | Method::Authenticate
        | Method::AuthUserAdd
        | Method::AuthUserGet
        | Method::AuthUserList
        | Method::AuthUserDelete
        | Method::AuthUserChangePassword
        | Method::AuthUserGrantRole
        | Method::AuthUserRevokeRole
        | Method::AuthRoleAdd
        | Method::AuthRoleGet
        | Method::AuthRoleList
        | Method::AuthRoleDelete
        | Method::AuthRoleGrantPermission
        | Method::AuthRoleRevokePermission => auth::call(node, method, message, credentials, reply),
        Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Leader
        | Method::Resign => election::call(agent(credentials), method, message, reply),
        Method::Observe => election::observe(agent(credentials), needs_leader, &message, reply),
        Method::MigrationStatus
        | Method::MigrationFinish
        | Method::MigrationAbort
        | Method::MigrationRelease => migration::call(node, method, message, reply),
        Method::HealthCheck => reply.respond(health::check(&**node, &message)),
        Method::HealthList => reply.respond(health::list(&**node, &message)),
        Method::HealthWatch => health::watch(node, &message, reply),
        Method::Reflection | Method::ReflectionAlpha => {
            node.spawn(reflection::serve(reply.stream(), node.until_draining()));
        }
    }
}

/// Whether this member's role lets it serve a call. A learner without `--learner-serves-clients`
/// refuses most calls. An arbiter serves all, because clients that discover endpoints cannot tell
/// it from other voters.
fn is_allowed_in_role(node: &impl ApiNode, call: &Call) -> bool {
    node.state().limits.learner_serves_clients
        || !node.is_learner()
        || is_allowed_on_learner(call.method, &call.message)
}

/// Whether a learner serves a call: as in etcd, only its status, snapshots and serializable reads;
/// and Urd's services `Repair` and `Diagnostics`.
fn is_allowed_on_learner(method: Method, message: &bytes::Bytes) -> bool {
    match method {
        Method::Status
        | Method::Snapshot
        | Method::Scrub
        | Method::Progress
        | Method::Usage
        | Method::Load
        | Method::RepairHashKv => true,
        Method::Range => decode::<RangeRequest>(message).is_ok_and(|range| range.serializable),
        _ => false,
    }
}

/// Serves a linearizable read once its read index is applied, or fails it with the error in
/// `outcome`.
pub fn resume_read<N: MaintenanceAccess>(
    node: &Rc<N>,
    read: WaitingRead,
    outcome: Result<(), Unavailable>,
) {
    match (read, outcome) {
        (WaitingRead::Wake(sender), outcome) => {
            // The waiting task may have ended.
            sender.send(outcome).ok();
        }
        (WaitingRead::Range(request, reply), Ok(())) => kv::answer_range(node, request, reply),
        (WaitingRead::RangeStream(request, reply), Ok(())) => {
            range_stream::answer(node, request, reply)
        }
        (WaitingRead::Txn(request, reply), Ok(())) => txn::answer_read(node, request, reply),
        (WaitingRead::MemberList(reply), Ok(())) => cluster::answer_member_list(node, reply),
        (
            WaitingRead::Range(request, reply) | WaitingRead::RangeStream(request, reply),
            Err(error),
        ) => {
            let details = || SlowCallDetails::of_range(&request, None);
            node.state().slow_calls.answer(|| reply.fail(error.into()), details);
        }
        (WaitingRead::Txn(request, reply), Err(error)) => {
            let details = || SlowCallDetails::of_txn(&request);
            node.state().slow_calls.answer(|| reply.fail(error.into()), details);
        }
        (WaitingRead::MemberList(reply), Err(error)) => reply.fail(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;

    #[test]
    fn learners_serve_few_calls() {
        let range = |serializable| {
            let request = RangeRequest { key: "a".into(), serializable, ..RangeRequest::default() };
            Bytes::from(request.encode_to_vec())
        };
        assert!(is_allowed_on_learner(Method::Status, &Bytes::new()));
        assert!(is_allowed_on_learner(Method::Snapshot, &Bytes::new()));
        assert!(is_allowed_on_learner(Method::Scrub, &Bytes::new()));
        assert!(is_allowed_on_learner(Method::Range, &range(true)));
        assert!(!is_allowed_on_learner(Method::Range, &range(false)));
        assert!(!is_allowed_on_learner(Method::Range, &Bytes::from_static(b"\x0a")));
        assert!(!is_allowed_on_learner(Method::RangeStream, &range(true)));
        for method in [
            Method::Put,
            Method::Txn,
            Method::Watch,
            Method::LeaseGrant,
            Method::MemberList,
            Method::MemberAdd,
            Method::MemberPromote,
            Method::Alarm,
            Method::HashKv,
            Method::HealthCheck,
        ] {
            assert!(!is_allowed_on_learner(method, &Bytes::new()), "{method:?}");
        }
    }
}
