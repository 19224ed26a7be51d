//! Finds the user of a call, and checks that the method allows it.
//!
//! While authentication is enabled, [`admit`] finds the user of each call: by its token, or else by
//! the common name of the client's certificate, as in etcd. The call's reply handle then carries
//! the user. Permissions for keys are checked later: by the service or by the store.
//!
//! The requests of a stream have its credentials. The user is looked up for each request
//! ([`identify`]), since a token may expire.

use std::rc::Rc;
use std::time::Instant;

use bytes::Bytes;
use urd_base::error::Rejected;
use urd_base::limits;
use urd_proto::etcdserverpb::AlarmRequest;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_rpc::Redacted;
use urd_rpc::call::{Call, ClientInfo, Credentials};
use urd_rpc::layer::{CallStep, Layer};
use urd_rpc::method::Method;
use urd_rpc::reply::{CallEvent, Proven, Reply};
use urd_rpc::status::{Code, Status};
use urd_store::auth::{Auth, Caller};

use super::kv;
use super::requests::{decode, is_heavy};
use crate::auth::{Now, Proof};
use crate::node::{ApiNode, Serve, Tasks, linearizable};
use crate::required_auth;

const LOGGED_NAME_BYTES: usize = 64;

/// The credentials that a gRPC method requires of its caller while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// The method needs no user, and the credentials are not read.
    NoCheck,
    /// For lock and election methods: credentials are checked only in the calls that these make on
    /// the caller's behalf.
    CheckInInnerCalls,
    /// The method admits anonymous callers, but rejects invalid credentials. Its service checks the
    /// permissions.
    ValidOrAnonymous,
    /// The stream admits any caller. Its service checks credentials and permissions for each
    /// request on the stream.
    CheckPerRequest,
    /// The method needs an authenticated user, with any roles.
    User,
    Root,
}

/// These are etcd's rules.
fn required_credentials(method: Method, message: &Bytes) -> Need {
    match method {
        Method::Authenticate
        | Method::HealthCheck
        | Method::HealthList
        | Method::HealthWatch
        | Method::Reflection
        | Method::ReflectionAlpha => Need::NoCheck,
        Method::Lock
        | Method::Unlock
        | Method::Campaign
        | Method::Proclaim
        | Method::Leader
        | Method::Observe
        | Method::Resign => Need::CheckInInnerCalls,
        Method::Range
        | Method::RangeStream
        | Method::Put
        | Method::DeleteRange
        | Method::Txn
        | Method::LeaseLeases
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::AuthStatus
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
        | Method::AuthRoleRevokePermission => Need::ValidOrAnonymous,
        Method::Watch | Method::LeaseKeepAlive => Need::CheckPerRequest,
        Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::LeaseTimeToLive
        | Method::MemberList
        | Method::Progress
        | Method::Usage
        | Method::Status => Need::User,
        Method::Alarm => match decode::<AlarmRequest>(message) {
            Ok(request) if request.action() != AlarmAction::Get => Need::Root,
            _ => Need::User,
        },
        Method::Compact
        | Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::Defragment
        | Method::Scrub
        | Method::Load
        | Method::Hash
        | Method::HashKv
        | Method::RepairHashKv
        | Method::Snapshot
        | Method::MoveLeader
        | Method::Downgrade
        | Method::MigrationStatus
        | Method::MigrationFinish
        | Method::MigrationAbort
        | Method::MigrationRelease => Need::Root,
    }
}

pub(super) fn admit<N: ApiNode>(node: &Rc<N>, call: Call, serve: impl Serve<N>) {
    let needed = required_credentials(call.method, &call.message);
    if needed == Need::NoCheck {
        return serve(node, call);
    }
    let proof = check_credentials(&**node, node.published().view.auth(), &call.credentials);
    if proof != Proof::Unknown {
        return serve_if_sufficient(node, call, needed, proof, serve);
    }
    node.spawn_with(|node| async move {
        // A new token may not have reached this shard yet, so catch up and retry.
        if let Err(unavailable) = linearizable(&node).await {
            return call.reply.fail(unavailable.into());
        }
        let proof = check_credentials(&*node, node.published().view.auth(), &call.credentials);
        serve_if_sufficient(&node, call, needed, proof, serve);
    });
}

fn serve_if_sufficient<N: ApiNode>(
    node: &Rc<N>,
    mut call: Call,
    needed: Need,
    proof: Proof,
    serve: impl Serve<N>,
) {
    if needed == Need::CheckPerRequest {
        return serve(node, call);
    }
    let published = node.published();
    let auth = published.view.auth();
    // A JWT names the auth revision at which it was signed, and is outdated once users or roles
    // change.
    let is_tied_to_auth_revision = matches!(proof, Proof::UserAt(..));
    let caller = caller_of(proof, auth);
    if let Ok(Some(caller)) = &caller {
        call.reply.record(CallEvent::Identified(caller));
    }
    if needed == Need::CheckInInnerCalls {
        return serve(node, call);
    }
    let user = caller
        .clone()
        .unwrap_or_default()
        .map(|caller| Proven { caller, is_tied_to_auth_revision });
    let method = call.method;
    let client = Rc::clone(&call.credentials.client);
    call.reply = ReplyWithUser { node: Rc::clone(node), method, client, user }.wrap(call.reply);
    match check_caller(&**node, auth, &call, needed, caller) {
        Ok(()) => serve(node, call),
        Err(status) => call.reply.fail(status),
    }
}

/// `caller` is `Ok(None)` without credentials, and an error for invalid ones.
fn check_caller<N: Tasks>(
    node: &N,
    auth: &Auth,
    call: &Call,
    needed: Need,
    caller: Result<Option<Caller>, Rejected>,
) -> Result<(), Status> {
    let verdict = caller.and_then(|caller| match needed {
        Need::User if caller.is_none() => Err(Rejected::UserNameEmpty),
        // The store would reject an anonymous write, so do not decode or replicate a large one
        // first.
        Need::ValidOrAnonymous if caller.is_none() && is_costly_write(call) => {
            Err(Rejected::UserNameEmpty)
        }
        Need::Root => auth.check_root(caller.as_ref()),
        _ => Ok(()),
    });
    // As in etcd, a validation error has precedence over invalid credentials, unless the request is
    // costly to decode.
    if matches!(verdict, Err(Rejected::InvalidAuthToken | Rejected::UserNameEmpty))
        && !is_heavy(call.method, &call.message)
    {
        kv::validate_request(node, call.method, &call.message)?;
    }
    verdict?;
    // With `--initial-root-password-file`, authentication stays enabled. Only root gets that
    // reason.
    if call.method == Method::AuthDisable && node.state().limits.requires_auth {
        auth.check_root(call.reply.caller())?;
        return Err(required_auth::cannot_disable_error());
    }
    Ok(())
}

fn is_costly_write(call: &Call) -> bool {
    matches!(call.method, Method::Put | Method::DeleteRange | Method::Txn)
        && (call.message.len() > limits::GUEST_WRITE_BYTES_MAX
            || is_heavy(call.method, &call.message))
}

fn check_credentials<N: Tasks>(node: &N, auth: &Auth, credentials: &Credentials) -> Proof {
    let now = Now { instant: Instant::now(), unix_seconds: node.unix_seconds() };
    let Credentials { token, client } = credentials;
    let password_hash_of = |user: &str| auth.user(user).map(|user| user.password_hash());
    let common_name = client.common_name.as_ref();
    let token = token.as_ref().map(|Redacted(token)| &token[..]);
    node.state().authenticator.identify(token, common_name, now, password_hash_of)
}

fn caller_of(proof: Proof, auth: &Auth) -> Result<Option<Caller>, Rejected> {
    match proof {
        Proof::Nothing => Ok(None),
        Proof::User(user) => Ok(Some(Caller { user, revision: auth.revision() })),
        Proof::UserAt(user, revision) => Ok(Some(Caller { user, revision })),
        Proof::Unknown | Proof::Invalid => Err(Rejected::InvalidAuthToken),
    }
}

/// The user that `credentials` authenticate; `Ok(None)` without a token or a certificate. Does not
/// wait for a newly issued token to reach this shard.
pub(crate) fn identify<N: Tasks>(
    node: &N,
    auth: &Auth,
    credentials: &Credentials,
) -> Result<Option<Caller>, Rejected> {
    caller_of(check_credentials(node, auth, credentials), auth)
}

/// Wraps a call's reply handle, so that it carries the authenticated user and logs requests that
/// are denied.
struct ReplyWithUser<N> {
    node: Rc<N>,
    method: Method,
    client: Rc<ClientInfo>,
    user: Option<Proven>,
}

impl<N: Tasks> Layer for ReplyWithUser<N> {
    const FOLLOWS_STREAM: bool = false;

    fn observe(&mut self, step: CallStep<'_>) {
        if let CallStep::Status(status) = step {
            let user = self.user.as_ref().map(|proven| &*proven.caller.user);
            log_refusal(&*self.node, self.method, &self.client, user, status);
        }
    }

    fn authenticated_user<'a>(&'a self, _: &'a dyn Reply) -> Option<&'a Proven> {
        self.user.as_ref()
    }
}

/// Logs a request that was rejected because of its user or its credentials, at a limited rate.
/// Ignores other errors.
pub fn log_refusal<N: Tasks>(
    node: &N,
    method: Method,
    client: &ClientInfo,
    user: Option<&str>,
    status: &Status,
) {
    let is_refusal = matches!(status.code, Code::PermissionDenied | Code::Unauthenticated)
        || [Rejected::UserNameEmpty, Rejected::AuthFailed, Rejected::NoPasswordUser]
            .iter()
            .any(|rejected| *status == (*rejected).into());
    if !is_refusal {
        return;
    }
    let Some(suppressed_lines) =
        node.state().authenticator.refusal_log_limit.admit(node.unix_seconds())
    else {
        return;
    };
    let user = user.unwrap_or_default();
    let user = user.get(..user.floor_char_boundary(LOGGED_NAME_BYTES)).unwrap_or_default();
    let (service, method) = method.names();
    let address = client.address.map(|address| address.to_string()).unwrap_or_default();
    let reason = &*status.message;
    tracing::warn!(
        user,
        service,
        method,
        address,
        reason,
        left_out = suppressed_lines,
        "refused a request"
    );
}

pub(super) fn log_stream_refusal<N: Tasks>(
    node: &N,
    method: Method,
    credentials: &Credentials,
    caller: Option<&Caller>,
    rejected: Rejected,
) -> Status {
    let status = Status::from(rejected);
    let user = caller.map(|caller| &*caller.user);
    log_refusal(node, method, &credentials.client, user, &status);
    status
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn to_list_alarms_needs_any_user_and_to_change_them_root() {
        let needed = |action: AlarmAction| {
            let request = AlarmRequest { action: action.into(), ..AlarmRequest::default() };
            required_credentials(Method::Alarm, &request.encode_to_vec().into())
        };
        assert_eq!(needed(AlarmAction::Get), Need::User);
        assert_eq!(needed(AlarmAction::Activate), Need::Root);
        assert_eq!(needed(AlarmAction::Deactivate), Need::Root);
    }
}
