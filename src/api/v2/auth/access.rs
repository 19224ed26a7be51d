//! The user that makes a request, and its permissions.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use urd_rpc::status::Status;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, header};

use super::model::{GUEST, ROOT, V2User};
use super::records;
use crate::http::user::parse_basic_auth;
use crate::node::{Tasks, fail_if_damaged};
use crate::password_check::verify_password;
use crate::v2::refusal::V2Refusal;

/// Hashes a password on another thread. Fails if the bcrypt queue is full.
pub(super) async fn hash<N: Tasks>(node: &Rc<N>, password: String) -> Result<String, V2Refusal> {
    let _permit =
        node.state().v2_logins.passwords.try_bcrypt_permit().ok_or_else(V2Refusal::internal)?;
    let bcrypt_cost = node.state().v2_logins.bcrypt_cost;
    let hashed = node.compute(move || bcrypt::hash(password, bcrypt_cost)).await;
    hashed.map_err(|error| {
        tracing::warn!(%error, "cannot hash a password");
        V2Refusal::internal()
    })
}

async fn password_matches<N: Tasks>(node: &Rc<N>, user: &V2User, password: Vec<u8>) -> bool {
    let cache = &node.state().v2_logins.passwords;
    let hash = user.password.clone().into();
    // If the queue for bcrypt is full, the password counts as wrong.
    verify_password(&**node, cache, &user.name, &hash, &password.into()).await.unwrap_or(false)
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
    request: &Request<Bytes>,
    name: String,
    password: Vec<u8>,
) -> Result<Option<V2User>, Status> {
    let view = node.published().view.clone();
    let found = node.run_store_read(move || records::user(&view, &name)).await;
    let Some((user, _)) = fail_if_damaged(&**node, found)? else { return Ok(None) };
    if !password_matches(node, &user, password).await {
        return Ok(None);
    }
    report_user(request, &user.name);
    Ok(Some(user))
}

/// Whether a request has the rights of root. Always true while v2's authentication is disabled.
pub(crate) async fn is_root<N: Tasks>(
    node: &Rc<N>,
    request: &Request<Bytes>,
) -> Result<bool, Status> {
    if !node.published().view.v2_auth_enabled() {
        return Ok(true);
    }
    Ok(match claimed_caller(request.headers()) {
        Caller::Named(name, password) => authenticate(node, request, name, password)
            .await?
            .is_some_and(|user| user.has_role(ROOT)),
        Caller::Guest | Caller::Unknown => false,
    })
}

pub(in crate::v2) async fn require_root<N: Tasks>(
    node: &Rc<N>,
    request: &Request<Bytes>,
) -> Result<(), V2Refusal> {
    match is_root(node, request).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(V2Refusal::unauthorized()),
        Err(_) => Err(V2Refusal::internal()),
    }
}

/// Whether v2's roles let a request read or write a key, and with `recursive` all below it. A
/// request without credentials has the role `guest`, for which `recursive` is ignored, as in etcd.
pub(in crate::v2) async fn is_permitted<N: Tasks>(
    node: &Rc<N>,
    request: &Request<Bytes>,
    key: &str,
    recursive: bool,
) -> Result<bool, Status> {
    let view = node.published().view.clone();
    if !view.v2_auth_enabled() {
        return Ok(true);
    }
    let writes = ![Method::GET, Method::HEAD].contains(request.method());
    let (roles, recursive) = match claimed_caller(request.headers()) {
        Caller::Guest => (vec![GUEST.to_owned()], false),
        Caller::Unknown => return Ok(false),
        Caller::Named(name, password) => match authenticate(node, request, name, password).await? {
            Some(user) => (user.roles.unwrap_or_default(), recursive),
            None => return Ok(false),
        },
    };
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
