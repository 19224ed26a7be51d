//! Guards the v2 API with v3's users, while v3's authentication is enabled and v2's own is not.
//!
//! Both APIs share the log and the quota, so a guest (a v2 client without credentials) could stop
//! the writes of v3's users. Every request therefore needs a v3 user with the role `root`. Only an
//! explicit `--enable-v2=true` (`is_v2_open`) leaves the API open, as in etcd 3.4.
//!
//! A lagging member must not accept a guest just because it has not applied `auth enable` yet. So
//! the entry of a guest's write carries a flag, by which the store rejects it. Before any other
//! write, the member makes a linearizable read and checks the user again.

use std::rc::Rc;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use urd_rpc::call::ClientInfo;
use urd_rpc::status::Status;
use urd_store::View;
use urd_store::auth::ROOT;

use super::auth::access;
use super::refusal::{V2Refusal, refusal};
use crate::http::user::{HttpUser, identify};
use crate::limits::ServiceLimits;
use crate::node::{LogAccess, Tasks, linearizable};

pub(super) const NEEDS_ROOT: &str = "Insufficient credentials: authentication is enabled, so the v2 API needs a v3 user \
     with the role root";

pub(super) const NOT_COPIED: &str =
    "this cluster follows another one, and does not copy its v2 data: send v2 requests there";

/// Why a request is not served.
pub(super) enum Denied {
    /// The request has no valid credentials of a user with the role `root`.
    NotRoot,
    /// The credentials cannot be checked now.
    Unavailable(Status),
    /// This cluster follows another one, whose v2 keys and users it does not have.
    Following,
}

/// The result of a v2 request's access check, kept so that access can be checked again on later
/// states of the store.
#[derive(Clone, Default)]
pub(super) struct Admission {
    /// The request's v3 user. `None` if the request needed no user.
    user: Option<HttpUser>,
    /// The write has no user. The store rejects its entry if authentication requires a user by the
    /// time it is applied.
    pub(super) is_guest: bool,
}

impl Admission {
    /// Whether a request that was admitted earlier, such as a watch, may still read `view`.
    pub(super) fn permits_access(&self, limits: &ServiceLimits, view: &View) -> bool {
        !requires_v3_root(limits, view) || self.is_root(view)
    }

    /// Whether the user still has the role `root`, and an unchanged password.
    pub(super) fn is_root(&self, view: &View) -> bool {
        self.user.as_ref().is_some_and(|HttpUser { name, password_hash }| {
            let user = view.auth().user(name);
            user.is_some_and(|user| user.has_role(ROOT) && user.password_hash() == password_hash)
        })
    }
}

fn is_only_v3_auth_enabled(view: &View) -> bool {
    view.auth().is_enabled() && !view.v2_auth_enabled()
}

pub(super) fn requires_v3_root(limits: &ServiceLimits, view: &View) -> bool {
    !limits.is_v2_open && is_only_v3_auth_enabled(view)
}

/// Whether guests can use the v2 API although v3's authentication is enabled.
pub fn is_open_to_guests(limits: &ServiceLimits, view: &View) -> bool {
    limits.is_v2_open && is_only_v3_auth_enabled(view)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EndpointGroup {
    Keys,
    /// `/v2/auth`, which has v2's users and roles. Even its reads are linearizable.
    Auth,
    Other,
}

pub(super) async fn admit<N: LogAccess>(
    node: &Rc<N>,
    client: &Rc<ClientInfo>,
    request: &Request<Bytes>,
    endpoint_group: EndpointGroup,
) -> Result<Admission, Denied> {
    // Check locally first, so that a denied request costs no linearizable read.
    let admission = check_locally(node, client, request).await?;
    if endpoint_group != EndpointGroup::Other && node.state().migration.is_on() {
        return Err(Denied::Following);
    }
    if node.state().limits.is_v2_open {
        return Ok(admission);
    }
    let is_write = [Method::PUT, Method::POST, Method::DELETE].contains(request.method());
    if !is_write && endpoint_group != EndpointGroup::Auth {
        return Ok(admission);
    }
    // A guest's key write needs no linearizable read, because the store checks it.
    if endpoint_group == EndpointGroup::Keys && admission.user.is_none() {
        return Ok(Admission { user: None, is_guest: true });
    }
    linearizable(node).await.map_err(|unavailable| Denied::Unavailable(unavailable.into()))?;
    check_locally(node, client, request).await
}

/// Checks against this member's state, which may lag.
async fn check_locally<N: LogAccess>(
    node: &Rc<N>,
    client: &Rc<ClientInfo>,
    request: &Request<Bytes>,
) -> Result<Admission, Denied> {
    let limits = &node.state().limits;
    if !requires_v3_root(limits, &node.published().view) {
        return Ok(Admission::default());
    }
    let user = identify(node, client, request).await;
    let admission = Admission { user, is_guest: false };
    let user = admission.user.as_ref().map(|user| &*user.name);
    if let Some(user) = user {
        // The audit log records the user, also of a denied request.
        access::report_user(request, user);
    }
    if admission.permits_access(limits, &node.published().view) {
        return Ok(admission);
    }
    log_denial(&**node, client, user.unwrap_or_default());
    Err(Denied::NotRoot)
}

/// Logs a denied v2 request, at a limited rate.
fn log_denial<N: Tasks>(node: &N, client: &ClientInfo, user: &str) {
    if let Some(suppressed_lines) =
        node.state().authenticator.refusal_log_limit.admit(node.unix_seconds())
    {
        let address = client.address.map(|address| address.to_string()).unwrap_or_default();
        tracing::warn!(
            user,
            address,
            reason = NEEDS_ROOT,
            left_out = suppressed_lines,
            "refused a v2 request"
        );
    }
}

impl From<Denied> for V2Refusal {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NotRoot => refusal(StatusCode::UNAUTHORIZED, NEEDS_ROOT),
            Denied::Unavailable(_) => Self::internal(),
            Denied::Following => refusal(StatusCode::SERVICE_UNAVAILABLE, NOT_COPIED),
        }
    }
}
