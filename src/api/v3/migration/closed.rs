//! Admits calls while a migration has not copied etcd's users yet, and so does not know whether
//! authentication is enabled.
//!
//! The cluster is *closed* then. It serves only health checks, logins and administrative calls.
//! Logins go to etcd. For an administrative call, etcd must confirm that the caller has the role
//! `root`, or have authentication disabled.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use urd_base::error::{Rejected, Unavailable};
use urd_proto::etcdserverpb::AuthenticateRequest;
use urd_proto::urdpb::StatusResponse;
use urd_rpc::Redacted;
use urd_rpc::call::Call;
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::status::{Code, Status};

use super::common::{ASK_TIMEOUT, NO_CLIENT, charge_call_to_etcd, encoded, within_ask_timeout};
use super::status;
use crate::node::{ApiNode, Serve, StateAccess, Tasks};

/// Whether callers may need credentials although authentication is disabled here: a migration has
/// not copied etcd's users yet.
#[inline]
pub(crate) fn awaits_etcd_users<N: StateAccess>(node: &N) -> bool {
    let migration = &node.state().migration;
    migration.is_incomplete() && !migration.has_users() && !node.is_auth_enabled()
}

pub(super) fn admit<N: ApiNode>(node: &Rc<N>, call: Call, serve: impl Serve<N>) {
    match call.method {
        Method::HealthCheck | Method::HealthList | Method::HealthWatch => return serve(node, call),
        Method::Authenticate
        | Method::Status
        | Method::MemberList
        | Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::MoveLeader
        | Method::MigrationStatus
        | Method::MigrationFinish
        | Method::MigrationAbort => {}
        _ => return call.reply.fail(Unavailable::Incomplete.into()),
    }
    node.spawn_with(|node| async move {
        let _charge = charge_call_to_etcd(&*node);
        if call.method == Method::Authenticate {
            let response = ask_etcd_as_caller(&*node, call.method, None, call.message).await;
            let response = response
                .unwrap_or_else(|problem| Err(unchecked_caller_error(call.method, &problem)));
            return call.reply.respond(response.map(|response| encoded(&response)));
        }
        match check_root(&*node, call.credentials.token.clone()).await {
            Ok(Ok(())) => serve(&node, call),
            Ok(Err(refusal)) => call.reply.fail(refusal),
            // If etcd is unreachable, anybody gets the migration's status, which explains why other
            // calls are refused.
            Err(problem) if call.method == Method::MigrationStatus => {
                call.reply.unary(Encoded::new(&StatusResponse {
                    problem,
                    ..status::local_status(&*node)
                }));
            }
            Err(problem) => call.reply.fail(unchecked_caller_error(call.method, &problem)),
        }
    });
}

/// The outcome of a request to etcd. The inner error is etcd's refusal, and the outer one says why
/// etcd did not respond.
type Verdict<T> = Result<Result<T, Status>, String>;

/// Asks etcd whether the caller is root. Without a token, the caller passes only if etcd has
/// authentication disabled.
async fn check_root<N: Tasks>(node: &N, token: Option<Redacted<Bytes>>) -> Verdict<()> {
    // Forward the caller's token only if it is a valid, non-blank header value. Otherwise etcd
    // would see no token, and take the user from this member's client certificate.
    let is_sendable = |token: &Bytes| {
        token.iter().any(u8::is_ascii_graphic)
            && token.iter().all(|byte| (b' '..=b'~').contains(byte))
    };
    if let Some(token) = token.map(|Redacted(token)| token).filter(is_sendable) {
        // Only root may list users.
        return Ok(ask_etcd_as_caller(node, Method::AuthUserList, Some(token), Bytes::new())
            .await?
            .map(drop));
    }
    // A login without a name shows whether authentication is enabled.
    let empty_login = AuthenticateRequest::default().encode_to_vec().into();
    let is_auth_disabled = ask_etcd_as_caller(node, Method::Authenticate, None, empty_login)
        .await?
        == Err(Rejected::AuthNotEnabled.into());
    Ok(if is_auth_disabled { Ok(()) } else { Err(Rejected::UserNameEmpty.into()) })
}

/// Sends a request to etcd with `token` instead of the token of `--migrate-from-user`.
async fn ask_etcd_as_caller<N: Tasks>(
    node: &N,
    method: Method,
    token: Option<Bytes>,
    message: Bytes,
) -> Verdict<Bytes> {
    let client = node.state().migration.client().ok_or(NO_CLIENT)?;
    let request = async {
        match client.link().call_as(token, ASK_TIMEOUT, method, message).await {
            Err(status) if status.code == Code::Unavailable => Err(status),
            verdict => Ok(verdict),
        }
    };
    within_ask_timeout(node, request).await.map_err(|status| status.message.into_owned())
}

/// The error of a call whose credentials etcd could not be asked to check.
fn unchecked_caller_error(method: Method, problem: &str) -> Status {
    let advice = match method {
        Method::MigrationAbort => "; to abort without etcd, stop the members of this cluster",
        _ => "",
    };
    let text = format!(
        "urd: this cluster has not copied etcd's users, so etcd has to check the caller: {problem}{advice}"
    );
    Status::new(Code::Unavailable, text)
}
