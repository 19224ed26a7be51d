//! Keeps a member with `--initial-root-password-file` closed while authentication is disabled.
//!
//! Such a member enables authentication before it accepts clients, and refuses to disable it. It
//! can still be disabled: by a member without the flag, or at the source of a migration, whose
//! users this cluster copies.

use urd_rpc::method::Method;
use urd_rpc::status::{Code, Status};

use crate::node::StateAccess;
use crate::v3::migration;

/// Why requests and probes fail.
pub const REASON: &str = "authentication is disabled, so a member with --initial-root-password-file serves no client. \
     During a migration, enable it at the source, or remove the flag";

/// Whether the member must refuse clients because authentication is disabled.
#[inline]
pub fn is_unmet<N: StateAccess>(node: &N) -> bool {
    node.state().limits.requires_auth && !node.is_auth_enabled()
}

/// Whether authentication is still to come, so that nobody may be taken for root meanwhile.
pub fn awaits_users<N: StateAccess>(node: &N) -> bool {
    is_unmet(node) || migration::awaits_etcd_users(node)
}

/// These methods show no data, and let an operator see why a migration has not copied the users.
pub(super) fn is_exempt(method: Method) -> bool {
    matches!(
        method,
        Method::HealthCheck
            | Method::HealthList
            | Method::HealthWatch
            | Method::Authenticate
            | Method::MigrationStatus
    )
}

pub(super) fn unmet_error() -> Status {
    Status::new(Code::Unavailable, format!("urd: {REASON}"))
}

pub(super) fn cannot_disable_error() -> Status {
    let text = "urd: this member has --initial-root-password-file, so authentication stays enabled: first restart all \
         members without that flag";
    Status::new(Code::FailedPrecondition, text)
}
