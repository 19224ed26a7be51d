//! Authenticates a plain HTTP request against the users of the v3 API.

use std::rc::Rc;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, header};
use urd_rpc::Redacted;
use urd_rpc::call::{ClientInfo, Credentials};
use urd_store::auth::User;

use crate::fair_queue::Requester;
use crate::node::{LogAccess, Tasks, linearizable};
use crate::password_check::verify_password;
use crate::{required_auth, v3};

/// The v3 user of an HTTP request.
#[derive(Clone)]
pub struct HttpUser {
    pub(crate) name: Arc<str>,
    /// The user's bcrypt hash when the request was authenticated.
    pub(crate) password_hash: Bytes,
}

/// Authenticates an HTTP request by password, token, or else client certificate. `None` if the
/// credentials are missing or wrong.
pub async fn identify<N: LogAccess>(
    node: &Rc<N>,
    client: &Rc<ClientInfo>,
    request: &Request<Bytes>,
) -> Option<HttpUser> {
    let http_user = |user: &User| HttpUser {
        name: Arc::clone(user.name()),
        password_hash: user.password_hash().clone(),
    };
    let authorization = request.headers().get(header::AUTHORIZATION).map(|value| value.as_bytes());
    if let Some((name, password)) = authorization.and_then(parse_basic_auth) {
        let find_user = || {
            let published = node.published();
            published.view.auth().user(&name).filter(|user| !user.has_no_password()).map(http_user)
        };
        let HttpUser { name, password_hash } = find_user()?;
        let requester = Requester::new(client, Some(name));
        let is_match = verify_password(&**node, &requester, &password_hash, &password).await;
        return find_user().filter(|user| is_match && user.password_hash == password_hash);
    }
    // Ignore the client certificate of a request with `Origin`: a browser presents it for the
    // scripts and forms of any site.
    if authorization.is_none() && request.headers().contains_key(header::ORIGIN) {
        return None;
    }
    let token = authorization.map(|token| Redacted(Bytes::copy_from_slice(token)));
    let credentials = Credentials { token, client: Rc::clone(client) };
    let find_user = || {
        let published = node.published();
        let auth = published.view.auth();
        let caller = v3::identify(&**node, auth, &credentials).ok()??;
        // Reject a JWT that was signed before the last change of users or roles, as v3's KV service
        // does.
        if caller.revision != auth.revision() {
            return None;
        }
        auth.user(&caller.user).map(http_user)
    };
    let user_found = find_user();
    // A new token may not have reached this shard yet, so catch up and retry.
    let may_be_new = user_found.is_none() && credentials.token.is_some() && !node.is_leaderless();
    if may_be_new && linearizable(node).await.is_ok() { find_user() } else { user_found }
}

/// How much information about the cluster an HTTP caller may see, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerRank {
    /// The caller has no valid token, and sees only public information such as the metrics.
    Nobody,
    /// An authenticated user without the role `root`, who may see the members and alarms.
    User,
    /// A caller with the role `root`, who may see all information. Every caller has this rank while
    /// authentication is disabled.
    Root,
}

/// The access level of the user whose token is in the request's `Authorization` header. Everybody
/// is `Root` while authentication is disabled, unless it is still to come: from a migration's copy
/// of etcd's users, or from `--initial-root-password-file`.
pub async fn caller_rank<N: LogAccess>(node: &Rc<N>, request: &Request<Bytes>) -> CallerRank {
    if required_auth::awaits_users(&**node) {
        return CallerRank::Nobody;
    }
    if !node.is_auth_enabled() {
        return CallerRank::Root;
    }
    if !request.headers().contains_key(header::AUTHORIZATION) {
        return CallerRank::Nobody;
    }
    let rank = rank_by_local_state(&**node, request);
    // As in `identify`, but catching up needs a leader.
    let may_be_new = rank == CallerRank::Nobody && !node.is_leaderless();
    if may_be_new && linearizable(node).await.is_ok() {
        rank_by_local_state(&**node, request)
    } else {
        rank
    }
}

/// The access level that a request's token proves, by the tokens and users that this shard knows
/// now.
pub(super) fn rank_by_local_state<N: Tasks>(node: &N, request: &Request<Bytes>) -> CallerRank {
    let token = request.headers().get(header::AUTHORIZATION);
    let token = token.map(|token| Redacted(Bytes::copy_from_slice(token.as_bytes())));
    let published = node.published();
    let auth = published.view.auth();
    match v3::identify(node, auth, &Credentials { token, client: Rc::default() }) {
        Ok(Some(caller)) if auth.check_root(Some(&caller)).is_ok() => CallerRank::Root,
        Ok(Some(_)) => CallerRank::User,
        Ok(None) | Err(_) => CallerRank::Nobody,
    }
}

/// The name and password in the value of an `Authorization: Basic` header. `None` for another
/// scheme or a malformed value.
pub fn parse_basic_auth(value: &[u8]) -> Option<(String, Vec<u8>)> {
    const SCHEME: &[u8] = b"Basic ";
    let (scheme, encoded) = value.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    let plain = STANDARD.decode(encoded).ok()?;
    let mut halves = plain.splitn(2, |&byte| byte == b':');
    let name = String::from_utf8(halves.next()?.to_vec()).ok()?;
    Some((name, halves.next()?.to_vec()))
}
