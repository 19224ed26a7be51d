//! The user that makes a request, and its permissions.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, header};
use urd_rpc::call::ClientInfo;
use urd_rpc::status::Status;

use super::model::{GUEST, ROOT, V2User};
use super::records;
use crate::fair_queue::Requester;
use crate::http::user::parse_basic_auth;
use crate::node::{Tasks, fail_if_damaged};
use crate::password_check::{hash_password, verify_password};
use crate::v2::refusal::V2Refusal;

pub(super) async fn hash<N: Tasks>(
    node: &Rc<N>,
    client: &ClientInfo,
    password: String,
) -> Result<String, V2Refusal> {
    let requester = Requester::new(client, None);
    let hashed = hash_password(&**node, &requester, password, node.state().v2_bcrypt_cost).await;
    hashed.map_err(|error| {
        tracing::warn!(%error, "cannot hash a password");
        V2Refusal::internal()
    })
}

/// The user that a request names.
#[derive(Debug, PartialEq, Eq)]
enum Caller {
    Guest,
    Named(String, Vec<u8>),
    /// The `Authorization` header is malformed, or its scheme is not `Basic`.
    Unknown,
}

/// The user and password that the `Authorization` header claims, not verified yet. A request
/// without it is a guest's.
fn claimed_caller(headers: &HeaderMap) -> Caller {
    let value = headers.get(header::AUTHORIZATION).map_or(&b""[..], |value| value.as_bytes());
    if value.is_empty() {
        return Caller::Guest;
    }
    parse_basic_auth(value)
        .map_or(Caller::Unknown, |(name, password)| Caller::Named(name, password))
}

/// An HTTP request extension in which authentication stores the user's name, for the audit log.
#[derive(Clone, Debug, Default)]
pub struct ProvenUser(pub Arc<OnceLock<Arc<str>>>);

pub(in crate::v2) fn report_user(request: &Request<Bytes>, name: &str) {
    if let Some(ProvenUser(user)) = request.extensions().get() {
        user.get_or_init(|| name.into());
    }
}

/// Looks up a v2 user, and verifies its password. `None` if the user is unknown or the password is
/// wrong.
async fn authenticate<N: Tasks>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
    name: String,
    password: Vec<u8>,
) -> Result<Option<V2User>, Status> {
    let find_user = async || {
        let (view, name) = (node.published().view.clone(), name.clone());
        let found = node.run_store_read(move || records::user(&view, &name)).await;
        fail_if_damaged(&**node, found).map(|found| found.map(|(user, _)| user))
    };
    let Some(user) = find_user().await? else { return Ok(None) };
    let passwords = &node.state().authenticator.passwords;
    let user = match passwords.cached(user.password.as_bytes(), &password, node.unix_seconds()) {
        Some(is_match) => is_match.then_some(user),
        None => {
            let requester = Requester::new(client, Some(user.name.into()));
            let hash = Bytes::from(user.password);
            let is_match = verify_password(&**node, &requester, &hash, &password).await;
            find_user().await?.filter(|user| is_match && hash == user.password)
        }
    };
    Ok(user.inspect(|user| report_user(request, &user.name)))
}

/// Whether a request has the rights of root. Always true while v2's authentication is disabled.
pub(crate) async fn is_root<N: Tasks>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
) -> Result<bool, Status> {
    if !node.published().view.v2_auth_enabled() {
        return Ok(true);
    }
    Ok(match claimed_caller(request.headers()) {
        Caller::Named(name, password) => authenticate(node, client, request, name, password)
            .await?
            .is_some_and(|user| user.has_role(ROOT)),
        Caller::Guest | Caller::Unknown => false,
    })
}

pub(in crate::v2) async fn require_root<N: Tasks>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
) -> Result<(), V2Refusal> {
    match is_root(node, client, request).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(V2Refusal::unauthorized()),
        Err(_) => Err(V2Refusal::internal()),
    }
}

/// Whether v2's roles let a request read or write a key, and with `recursive` all below it. A
/// request without credentials has the role `guest`, for which `recursive` is ignored, as in etcd.
pub(in crate::v2) async fn is_permitted<N: Tasks>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
    key: &str,
    recursive: bool,
) -> Result<bool, Status> {
    if !node.published().view.v2_auth_enabled() {
        return Ok(true);
    }
    let writes = ![Method::GET, Method::HEAD].contains(request.method());
    let (roles, recursive) = match claimed_caller(request.headers()) {
        Caller::Guest => (vec![GUEST.to_owned()], false),
        Caller::Unknown => return Ok(false),
        Caller::Named(name, password) => {
            match authenticate(node, client, request, name, password).await? {
                Some(user) => (user.roles.unwrap_or_default(), recursive),
                None => return Ok(false),
            }
        }
    };
    let view = node.published().view.clone();
    let key = key.to_owned();
    let is_permitted = move || {
        for name in &roles {
            let role = records::role(&view, name)?;
            if role.is_some_and(|(role, _)| role.permits(&key, writes, recursive)) {
                return Ok(true);
            }
        }
        Ok(false)
    };
    fail_if_damaged(&**node, node.run_store_read(is_permitted).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_caller() {
        let named = |password: &str| Caller::Named("root".to_owned(), password.into());
        for (value, expected) in [
            ("", Caller::Guest),
            ("Basic cm9vdDpwdzI=", named("pw2")),
            ("bASIC cm9vdDphOmI=", named("a:b")),
            ("Basic cm9vdDo=", named("")),
            ("Basic cm9vdA==", Caller::Unknown),
            ("Basic !!", Caller::Unknown),
            ("Bearer x", Caller::Unknown),
            ("Basic", Caller::Unknown),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
            assert_eq!(claimed_caller(&headers), expected, "{value}");
        }
        assert_eq!(claimed_caller(&HeaderMap::new()), Caller::Guest);
    }
}
