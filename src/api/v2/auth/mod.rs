//! `/v2/auth`: users and roles, and whether authentication is enabled.
//!
//! `model` has users and roles with their permissions, `records` their storage, and [`access`] the
//! checks of requests.

pub(super) mod access;
mod model;
mod records;

use std::rc::Rc;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use model::{GUEST, MalformedAuthJson, ROOT, V2Role, V2User, conflict};
use urd_rpc::call::ClientInfo;
use urd_rpc::responses;
use urd_store::v2::{AUTH_ENABLED, AUTH_IS_ENABLED, WriteAction};
use urd_store::{Checked, View};

use super::refusal::{V2Refusal, V2Result, into_cluster_response, refusal};
use super::{guard, json};
use crate::http::paths::below;
use crate::node::{LogAccess, fail_if_damaged, linearizable};

/// Most attempts to update a user or a role. An attempt fails if another request has changed the
/// same one meanwhile.
const UPDATE_ATTEMPTS_MAX: usize = 16;

/// The directory below `/v2/auth` that a request is for.
enum AuthDirectory {
    Users,
    Roles,
}

/// Answers a request to `/v2/auth`. `rest` is the path after that prefix.
pub(super) async fn serve<N: LogAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
    rest: &str,
) -> Response<Bytes> {
    let method = request.method();
    let is_method_allowed = [Method::GET, Method::PUT, Method::DELETE].contains(method);
    if rest == "/enable" {
        if !is_method_allowed {
            return responses::method_not_allowed("GET,PUT,DELETE");
        }
        if *method != Method::GET
            && let Err(refusal) = access::require_root(node, client, request).await
        {
            return refusal.into_response();
        }
        return into_cluster_response(
            node.state().identity.cluster,
            serve_enable(node, method).await,
        );
    }
    let (directory, name) = match (below(rest, records::USERS), below(rest, records::ROLES)) {
        (Some(name), _) => (AuthDirectory::Users, name),
        (_, Some(name)) => (AuthDirectory::Roles, name),
        (None, None) => return responses::not_found(),
    };
    let name = name.strip_prefix('/').unwrap_or(name);
    let name = name.strip_suffix('/').unwrap_or(name);
    if name.contains('/') {
        return refusal(StatusCode::BAD_REQUEST, "Invalid path").into_response();
    }
    if name.is_empty() && *method != Method::GET {
        return responses::method_not_allowed("GET");
    }
    if !is_method_allowed {
        return responses::method_not_allowed("GET,PUT,DELETE");
    }
    if let Err(refusal) = access::require_root(node, client, request).await {
        return refusal.into_response();
    }
    let outcome = match (directory, name, method) {
        (AuthDirectory::Users, "", _) => list_users(node).await,
        (AuthDirectory::Roles, "", _) => list_roles(node).await,
        (AuthDirectory::Users, name, &Method::GET) => get_user(node, name).await,
        (AuthDirectory::Roles, name, &Method::GET) => get_role(node, name).await,
        (AuthDirectory::Users, name, &Method::PUT) => {
            put_user(node, client, name, request.body()).await
        }
        (AuthDirectory::Roles, name, &Method::PUT) => put_role(node, name, request.body()).await,
        (AuthDirectory::Users, name, _) => delete_user(node, name).await,
        (AuthDirectory::Roles, name, _) => delete_role(node, name).await,
    };
    into_cluster_response(node.state().identity.cluster, outcome)
}

fn ok_empty() -> V2Result {
    Ok(responses::json(StatusCode::OK, String::new()))
}

fn ok_json(text: String) -> V2Result {
    Ok(responses::json(StatusCode::OK, text + "\n"))
}

async fn linearizable_view<N: LogAccess>(node: &Rc<N>) -> Result<View, V2Refusal> {
    linearizable(node).await.map_err(|_| V2Refusal::internal())?;
    Ok(node.published().view.clone())
}

async fn read_linearizably<N: LogAccess, T: Send + 'static>(
    node: &Rc<N>,
    work: impl FnOnce(&View) -> Checked<T> + Send + 'static,
) -> Result<T, V2Refusal> {
    let view = linearizable_view(node).await?;
    let read = node.state().turns.short_read(node.run_store_read(move || work(&view)));
    fail_if_damaged(&**node, read.await).map_err(|_| V2Refusal::internal())
}

/// Enabling requires the user `root`, and creates the role `guest`.
async fn serve_enable<N: LogAccess>(node: &Rc<N>, method: &Method) -> V2Result {
    let view = linearizable_view(node).await?;
    let is_enabled = view.v2_auth_enabled();
    let enabled_value = match *method {
        Method::GET => return ok_json(format!("{{\"enabled\":{is_enabled}}}")),
        Method::PUT if is_enabled => return Err(conflict("already enabled")),
        Method::DELETE if !is_enabled => return Err(conflict("already disabled")),
        Method::PUT => {
            if find(node, records::user, ROOT).await?.is_none() {
                return Err(conflict("No root user available, please create one"));
            }
            if find(node, records::role, GUEST).await?.is_none() {
                // If the v2 API has so far required a v3 user with the role `root`, create v2's
                // guest role without permissions. etcd's default guest role would open all v2 keys
                // to unauthenticated clients.
                let guest = if guard::requires_v3_root(&node.state().limits, &view) {
                    V2Role::guest_without_permissions()
                } else {
                    V2Role::guest()
                };
                // Another request may have created the guest role meanwhile, which is no error.
                records::create(node, records::ROLES, GUEST, &guest.to_json()).await?;
            }
            AUTH_IS_ENABLED
        }
        _ => "false",
    };
    records::propose_write(node, WriteAction::Set, AUTH_ENABLED, enabled_value, records::ANY_INDEX)
        .await?;
    ok_empty()
}

/// Looks up the user or role `name` after a linearizable read. `read` is [`records::user`] or
/// [`records::role`].
async fn find<N: LogAccess, T: Send + 'static>(
    node: &Rc<N>,
    read: fn(&View, &str) -> Checked<T>,
    name: &str,
) -> Result<T, V2Refusal> {
    let name = name.to_owned();
    read_linearizably(node, move |view| read(view, &name)).await
}

fn not_found_error(kind: &str, name: &str) -> V2Refusal {
    refusal(StatusCode::NOT_FOUND, format!("auth: {kind} {name} does not exist."))
}

fn malformed(_: MalformedAuthJson) -> V2Refusal {
    refusal(StatusCode::BAD_REQUEST, "Invalid JSON in request body.")
}

fn name_mismatch_error(kind: &str) -> V2Refusal {
    let text = format!("{kind} JSON name does not match the name in the URL");
    refusal(StatusCode::BAD_REQUEST, text)
}

async fn list_users<N: LogAccess>(node: &Rc<N>) -> V2Result {
    let list = |view: &View| {
        let mut users = Vec::new();
        for name in records::names(view, records::USERS)? {
            if let Some((user, _)) = records::user(view, &name)? {
                // A user's roles that do not exist are left out.
                users.push(user_json_with_roles(view, &user).map(|(json, _missing_role)| json)?);
            }
        }
        Ok(users)
    };
    let users = read_linearizably(node, list).await?;
    ok_json(match users.as_slice() {
        [] => r#"{"users":null}"#.to_owned(),
        users => format!("{{\"users\":[{}]}}", users.join(",")),
    })
}

/// Responds with 404 if the user or one of its roles does not exist.
async fn get_user<N: LogAccess>(node: &Rc<N>, name: &str) -> V2Result {
    let user_name = name.to_owned();
    let reading = read_linearizably(node, move |view| {
        records::user(view, &user_name)?
            .map(|(user, _)| user_json_with_roles(view, &user))
            .transpose()
    });
    match reading.await? {
        None => Err(not_found_error("User", name)),
        Some((_, Some(missing_role))) => Err(not_found_error("Role", &missing_role)),
        Some((text, None)) => ok_json(text),
    }
}

/// The JSON of a user with its existing roles, and the name of its first role that does not exist,
/// if there is one.
fn user_json_with_roles(view: &View, user: &V2User) -> Checked<(String, Option<String>)> {
    let mut roles = Vec::new();
    let mut missing_role = None;
    for name in user.roles.iter().flatten() {
        match records::role(view, name)? {
            Some((role, _)) => roles.push(role.to_json()),
            None => missing_role = missing_role.or_else(|| Some(name.clone())),
        }
    }
    let name = json::quoted(&user.name);
    let text = if roles.is_empty() {
        format!(r#"{{"user":{name}}}"#)
    } else {
        format!(r#"{{"user":{name},"roles":[{}]}}"#, roles.join(","))
    };
    Ok((text, missing_role))
}

/// Includes `root`, which has no stored record.
async fn list_roles<N: LogAccess>(node: &Rc<N>) -> V2Result {
    let list = |view: &View| {
        let mut names = records::names(view, records::ROLES)?;
        names.push(ROOT.to_owned());
        names.sort_unstable();
        let mut roles = Vec::new();
        for name in &names {
            roles.extend(records::role(view, name)?.map(|(role, _)| role.to_json()));
        }
        Ok(roles)
    };
    let roles = read_linearizably(node, list).await?;
    ok_json(format!("{{\"roles\":[{}]}}", roles.join(",")))
}

async fn get_role<N: LogAccess>(node: &Rc<N>, name: &str) -> V2Result {
    let (role, _) =
        find(node, records::role, name).await?.ok_or_else(|| not_found_error("Role", name))?;
    ok_json(role.to_json())
}

/// Answers `PUT /v2/auth/users/NAME`. A body with `grant` or `revoke` updates the user, and one
/// with `roles` creates it. A body with neither changes the password, or creates the user if it
/// does not exist.
async fn put_user<N: LogAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    name: &str,
    body: &[u8],
) -> V2Result {
    let request = V2User::parse(body).map_err(malformed)?;
    if request.name != name {
        return Err(name_mismatch_error("User"));
    }
    let grants_or_revokes = !request.grant.is_empty() || !request.revoke.is_empty();
    let has_roles = request.roles.iter().flatten().next().is_some();
    match (grants_or_revokes, has_roles) {
        (true, true) => {
            let text = "User JSON contains both roles and grant/revoke";
            Err(refusal(StatusCode::BAD_REQUEST, text))
        }
        (true, false) => update_user(node, client, request).await,
        // etcd responds with 201 only if the body has no roles.
        (false, true) => create_user(node, client, request, StatusCode::OK).await,
        (false, false) => match find(node, records::user, name).await? {
            Some(_) => update_user(node, client, request).await,
            None => create_user(node, client, request, StatusCode::CREATED).await,
        },
    }
}

async fn create_user<N: LogAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    user: V2User,
    status: StatusCode,
) -> V2Result {
    if user.password.is_empty() {
        let text = format!("auth: Cannot create user {} with an empty password", user.name);
        return Err(refusal(StatusCode::BAD_REQUEST, text));
    }
    let mut user = user.with_root_role_if_root();
    user.password = access::hash(node, client, user.password).await?;
    if !records::create(node, records::USERS, &user.name, &user.to_record()).await? {
        return Err(conflict(format!("User {} already exists.", user.name)));
    }
    Ok(responses::json(status, user.to_json() + "\n"))
}

/// Retries if another request changes the user between the read and the write. The password is
/// hashed only once, because bcrypt is slow.
async fn update_user<N: LogAccess>(node: &Rc<N>, client: &ClientInfo, request: V2User) -> V2Result {
    let mut password_hash = None;
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let stored = find(node, records::user, &request.name).await?;
        let (stored, modified_index) =
            stored.ok_or_else(|| not_found_error("User", &request.name))?;
        let mut changed = stored.with_changes(&request)?;
        if password_hash.is_none() && !request.password.is_empty() {
            password_hash = Some(access::hash(node, client, request.password.clone()).await?);
        }
        if let Some(password_hash) = &password_hash {
            changed.password.clone_from(password_hash);
        }
        if changed == stored {
            let text = "auth: User not updated. Use grant/revoke/password to update the user.";
            return Err(refusal(StatusCode::BAD_REQUEST, text));
        }
        if records::replace(
            node,
            records::USERS,
            &request.name,
            &changed.to_record(),
            modified_index,
        )
        .await?
        {
            return ok_json(changed.to_json());
        }
    }
    Err(V2Refusal::internal())
}

async fn delete_user<N: LogAccess>(node: &Rc<N>, name: &str) -> V2Result {
    if name == ROOT && linearizable_view(node).await?.v2_auth_enabled() {
        let text = "auth: Cannot delete root user while auth is enabled.";
        return Err(refusal(StatusCode::FORBIDDEN, text));
    }
    if !records::remove(node, records::USERS, name).await? {
        let text = format!("auth: User {name} does not exist");
        return Err(refusal(StatusCode::NOT_FOUND, text));
    }
    ok_empty()
}

fn check_not_root(name: &str) -> Result<(), V2Refusal> {
    if name == ROOT {
        let text = format!("auth: Cannot modify role {name}: is root role.");
        return Err(refusal(StatusCode::FORBIDDEN, text));
    }
    Ok(())
}

/// Answers `PUT /v2/auth/roles/NAME`. A body with `grant` or `revoke` updates the role, and any
/// other body creates it.
async fn put_role<N: LogAccess>(node: &Rc<N>, name: &str, body: &[u8]) -> V2Result {
    let request = V2Role::parse(body).map_err(malformed)?;
    if request.name != name {
        return Err(name_mismatch_error("Role"));
    }
    if request.grants_or_revokes() && !request.permissions.is_empty() {
        let text = "Role JSON contains both permissions and grant/revoke";
        return Err(refusal(StatusCode::BAD_REQUEST, text));
    }
    check_not_root(name)?;
    if request.grants_or_revokes() {
        return update_role(node, request).await;
    }
    if !records::create(node, records::ROLES, name, &request.to_json()).await? {
        return Err(conflict(format!("Role {name} already exists.")));
    }
    Ok(responses::json(StatusCode::CREATED, request.to_json() + "\n"))
}

/// Retries if another request changes the role between the read and the write.
async fn update_role<N: LogAccess>(node: &Rc<N>, request: V2Role) -> V2Result {
    for _ in 0..UPDATE_ATTEMPTS_MAX {
        let stored = find(node, records::role, &request.name).await?;
        let (stored, modified_index) =
            stored.ok_or_else(|| not_found_error("Role", &request.name))?;
        let changed = stored.with_changes(&request)?;
        if changed == stored {
            let text = "auth: Role not updated. Use grant/revoke to update the role.";
            return Err(refusal(StatusCode::BAD_REQUEST, text));
        }
        if records::replace(node, records::ROLES, &request.name, &changed.to_json(), modified_index)
            .await?
        {
            return ok_json(changed.to_json());
        }
    }
    Err(V2Refusal::internal())
}

async fn delete_role<N: LogAccess>(node: &Rc<N>, name: &str) -> V2Result {
    check_not_root(name)?;
    if !records::remove(node, records::ROLES, name).await? {
        let text = format!("auth: Role {name} doesn't exist.");
        return Err(refusal(StatusCode::NOT_FOUND, text));
    }
    ok_empty()
}
