//! `etcdserverpb.Auth`: users, roles, permissions and logins.
//!
//! Changes go through the log, and the store checks them (`store::auth`). Passwords are hashed
//! here, so that the log has none in plain text. Reads are linearizable.
//!
//! A login compares the password with the user's hash. Then an entry assigns a token, or the member
//! signs one. The entry names the auth revision of the hash: if users have changed since, the login
//! starts again.
//!
//! Logins and new passwords wait for their turn at bcrypt until the client's deadline.

use std::rc::Rc;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Bytes, BytesMut};
use urd_base::error::Rejected;
use urd_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListResponse, AuthenticateRequest, AuthenticateResponse, ResponseHeader,
};
use urd_rpc::Redacted;
use urd_rpc::call::{ClientInfo, Credentials};
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::{Reply, response_to, unless_cancelled};
use urd_rpc::status::{Code, REQUEST_TOO_LARGE, Status};
use urd_store::auth::{Auth, AuthRequest, Authenticate, Caller};
use urd_store::command::CommandKind;

use super::access;
use super::answers::{CallPlan, encode_when_it_fits, plan_in_task};
use super::requests::decode;
use crate::auth::{Passwords, Tokens, new_token};
use crate::fair_queue::Requester;
use crate::node::{LogAccess, Tasks, linearizable};
use crate::password_check::{hash_password, verify_password};

pub fn call<N: LogAccess>(
    node: &Rc<N>,
    method: Method,
    message: Bytes,
    credentials: Credentials,
    reply: Box<dyn Reply>,
) {
    plan_in_task(node, reply, async move |node, reply| match method {
        Method::Authenticate => {
            let login = authenticate(node, &message, &credentials.client);
            unless_cancelled(reply, login).await.map(CallPlan::Respond)
        }
        _ => read_or_prepare_change(node, method, &message, &credentials.client, reply).await,
    });
}

/// Serves a read of users or roles. For a change, returns the request to propose, with its password
/// hashed.
async fn read_or_prepare_change<N: LogAccess>(
    node: &Rc<N>,
    method: Method,
    message: &Bytes,
    client: &ClientInfo,
    reply: &dyn Reply,
) -> Result<CallPlan, Status> {
    let requester = Requester::new(client, reply.scheduler_share().user);
    let change = match method {
        Method::AuthEnable => AuthRequest::Enable(decode(message)?),
        Method::AuthDisable => AuthRequest::Disable(decode(message)?),
        Method::AuthUserAdd => {
            let hashing = hash_new_user_password(node, &requester, decode(message)?);
            AuthRequest::UserAdd(unless_cancelled(reply, hashing).await?)
        }
        Method::AuthUserDelete => AuthRequest::UserDelete(decode(message)?),
        Method::AuthUserChangePassword => {
            let hashing = hash_changed_password(node, &requester, decode(message)?);
            AuthRequest::UserChangePassword(unless_cancelled(reply, hashing).await?)
        }
        Method::AuthUserGrantRole => AuthRequest::UserGrantRole(decode(message)?),
        Method::AuthUserRevokeRole => AuthRequest::UserRevokeRole(decode(message)?),
        Method::AuthRoleAdd => AuthRequest::RoleAdd(decode(message)?),
        Method::AuthRoleDelete => AuthRequest::RoleDelete(decode(message)?),
        Method::AuthRoleGrantPermission => AuthRequest::RoleGrantPermission(decode(message)?),
        Method::AuthRoleRevokePermission => AuthRequest::RoleRevokePermission(decode(message)?),
        _ => return serve_read(node, method, message, reply).await,
    };
    Ok(CallPlan::Propose(CommandKind::Auth, encode(node, &change)?))
}

async fn serve_read<N: LogAccess>(
    node: &Rc<N>,
    method: Method,
    message: &Bytes,
    reply: &dyn Reply,
) -> Result<CallPlan, Status> {
    linearizable(node).await?;
    // Lists of users, roles and permissions can be long.
    let encode = || encode_read(&**node, method, message, reply.caller());
    encode_when_it_fits(&**node, reply, encode).await
}

fn encode_read(
    node: &impl LogAccess,
    method: Method,
    message: &Bytes,
    caller: Option<&Caller>,
) -> Result<Encoded, Status> {
    let published = node.published();
    let auth = published.view.auth();
    let header = Some(node.header(&published));
    Ok(match method {
        Method::AuthUserGet => get_user(auth, caller, header, &decode(message)?)?,
        Method::AuthRoleGet => get_role(auth, caller, header, &decode(message)?)?,
        Method::AuthUserList => {
            auth.check_root(caller)?;
            let users = auth.users().map(|user| user.name().to_string()).collect();
            Encoded::new(&AuthUserListResponse { header, users })
        }
        Method::AuthRoleList => {
            auth.check_root(caller)?;
            let roles = auth.roles().map(|role| role.name().to_string()).collect();
            Encoded::new(&AuthRoleListResponse { header, roles })
        }
        // The remaining method is `AuthStatus`, which needs no permission check.
        _ => Encoded::new(&AuthStatusResponse {
            header,
            enabled: auth.is_enabled(),
            auth_revision: auth.revision(),
        }),
    })
}

/// Answers `UserGet`. Root may read any user, and other users only themselves.
fn get_user(
    auth: &Auth,
    caller: Option<&Caller>,
    header: Option<ResponseHeader>,
    request: &AuthUserGetRequest,
) -> Result<Encoded, Rejected> {
    let is_caller = caller.map_or("", |caller| &caller.user) == request.name;
    if !is_caller {
        auth.check_root(caller)?;
    }
    let user = auth.user(&request.name).ok_or(Rejected::UserNotFound)?;
    Ok(Encoded::new(&AuthUserGetResponse { header, roles: user.roles().to_vec() }))
}

/// Answers `RoleGet`. Root may read any role, and other users only their own roles.
fn get_role(
    auth: &Auth,
    caller: Option<&Caller>,
    header: Option<ResponseHeader>,
    request: &AuthRoleGetRequest,
) -> Result<Encoded, Rejected> {
    let user = caller.and_then(|caller| auth.user(&caller.user));
    let caller_has_role = user.is_some_and(|user| user.has_role(&request.role));
    if !caller_has_role {
        auth.check_root(caller)?;
    }
    let role = auth.role(&request.role).ok_or(Rejected::RoleNotFound)?;
    Ok(Encoded::new(&AuthRoleGetResponse { header, perm: role.permissions() }))
}

/// Encodes a change of users and roles for the log. Fails above `--max-request-bytes`.
pub fn encode<N: Tasks>(node: &Rc<N>, request: &AuthRequest) -> Result<Bytes, Status> {
    let mut message = BytesMut::with_capacity(request.encoded_len());
    request.encode(&mut message);
    if message.len() > node.state().limits.request_bytes {
        return Err(REQUEST_TOO_LARGE);
    }
    Ok(message.freeze())
}

/// Hashes a password with bcrypt, and encodes the hash in base64, the form that raft entries have.
pub async fn hash<N: Tasks>(
    node: &Rc<N>,
    requester: &Requester,
    password: String,
) -> Result<String, Status> {
    if password.len() > Passwords::BYTES_MAX {
        let text = format!("bcrypt: password length exceeds {} bytes", Passwords::BYTES_MAX);
        return Err(Status::new(Code::Unknown, text));
    }
    let cost = node.state().authenticator.bcrypt_cost;
    let hashed = hash_password(&**node, requester, password, cost).await;
    let hash = hashed.map_err(|error| Status::new(Code::Internal, error.to_string()))?;
    Ok(BASE64.encode(hash))
}

/// Replaces a new user's `password` by its hash. As in etcd, this overwrites a `hashed_password`
/// that the client has sent.
async fn hash_new_user_password<N: Tasks>(
    node: &Rc<N>,
    requester: &Requester,
    mut request: AuthUserAddRequest,
) -> Result<AuthUserAddRequest, Status> {
    let password = std::mem::take(&mut request.password);
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = hash(node, requester, password).await?;
    }
    Ok(request)
}

/// Replaces the request's `password` by its hash. If it is empty, keeps the `hashed_password` that
/// the client sent, as etcd does.
async fn hash_changed_password<N: Tasks>(
    node: &Rc<N>,
    requester: &Requester,
    mut request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordRequest, Status> {
    let password = std::mem::take(&mut request.password);
    if !password.is_empty() {
        request.hashed_password = hash(node, requester, password).await?;
    }
    Ok(request)
}

async fn authenticate<N: LogAccess>(
    node: &Rc<N>,
    message: &Bytes,
    client: &ClientInfo,
) -> Result<Encoded, Status> {
    let AuthenticateRequest { name, password } = decode(message)?;
    let password = Redacted(Bytes::from(password));
    loop {
        match login(node, client, &name, &password).await {
            Err(status) if status == Rejected::AuthOldRevision.into() => {}
            Err(status) => {
                access::log_refusal(&**node, Method::Authenticate, client, Some(&name), &status);
                return Err(status);
            }
            Ok(response) => return Ok(response),
        }
    }
}

/// The name and the password's hash of a user who may log in.
fn find_login(auth: &Auth, name: &str) -> Result<(Arc<str>, Bytes), Rejected> {
    if !auth.is_enabled() {
        return Err(Rejected::AuthNotEnabled);
    }
    let user = auth.user(name).ok_or(Rejected::AuthFailed)?;
    if user.has_no_password() {
        return Err(Rejected::NoPasswordUser);
    }
    Ok((Arc::clone(user.name()), user.password_hash().clone()))
}

/// One attempt to log in: checks the password, and issues a token. Fails with `AuthOldRevision` if
/// users or roles change between these two steps.
async fn login<N: LogAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    name: &str,
    Redacted(password): &Redacted<Bytes>,
) -> Result<Encoded, Status> {
    linearizable(node).await?;
    let (user, hash) = find_login(node.published().view.auth(), name)?;
    let requester = Requester::new(client, Some(user));
    if !verify_password(&**node, &requester, &hash, password).await {
        return Err(Rejected::AuthFailed.into());
    }
    // The wait for bcrypt may have been long, so the token is for the users as they are now.
    let current_auth_revision = || {
        let published = node.published();
        let auth = published.view.auth();
        let (_, current_hash) = find_login(auth, name)?;
        if current_hash == hash { Ok(auth.revision()) } else { Err(Rejected::AuthOldRevision) }
    };
    match &*node.state().authenticator.tokens {
        // As in etcd, logins fail if no tokens are configured.
        Tokens::None => Err(Rejected::AuthFailed.into()),
        Tokens::Jwt(jwt) => {
            let place = node.state().authenticator.signing.enter(&requester).await;
            let auth_revision = current_auth_revision()?;
            let jwt = Arc::clone(jwt);
            let user = name.to_owned();
            let now = node.unix_seconds();
            let signed = node.compute(move || {
                let _place = place;
                jwt.sign(&user, auth_revision, now)
            });
            let token = signed.await.ok_or_else(|| {
                let text = "auth: token signing attempted with verify-only key";
                Status::new(Code::Unknown, text)
            })?;
            let published = node.published();
            if published.view.auth().revision() != auth_revision {
                return Err(Rejected::AuthOldRevision.into());
            }
            let header = Some(node.header(&published));
            Ok(Encoded::new(&AuthenticateResponse { header, token }))
        }
        // A simple token goes through the log, so that all members know it. As in etcd, it ends in
        // a raft index.
        Tokens::Simple { .. } => {
            let token = new_token(node.published().view.applied().0);
            let Redacted(token) =
                token.map_err(|_| Status::new(Code::Internal, "no random numbers"))?;
            let request = Authenticate {
                user: name.to_owned(),
                token: token.clone(),
                revision: current_auth_revision()?,
            };
            let message = encode(node, &AuthRequest::Authenticate(request))?;
            let proposal = response_to(|reply| node.propose(CommandKind::Auth, &message, reply));
            let mut response = proposal.await?;
            // The outcome of the entry has the header. Append the token to it: protobuf decoders
            // merge the two messages.
            response.append(&AuthenticateResponse { header: None, token });
            Ok(response)
        }
    }
}
