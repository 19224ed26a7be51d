//! Requests that change users and roles, as entries hold them: etcd's own messages.

use std::fmt;
use std::sync::Arc;

use urd_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
};

/// A request of etcd's Auth service that goes through the log. `password` is always empty;
/// `hashed_password` has the bcrypt hash in base64, as in etcd.
#[derive(Clone, PartialEq, prost::Oneof)]
#[prost(skip_debug)]
pub enum AuthRequest {
    #[prost(message, tag = "1")]
    Enable(AuthEnableRequest),
    #[prost(message, tag = "2")]
    Disable(AuthDisableRequest),
    #[prost(message, tag = "3")]
    Authenticate(Authenticate),
    #[prost(message, tag = "4")]
    UserAdd(AuthUserAddRequest),
    #[prost(message, tag = "5")]
    UserDelete(AuthUserDeleteRequest),
    #[prost(message, tag = "6")]
    UserChangePassword(AuthUserChangePasswordRequest),
    #[prost(message, tag = "7")]
    UserGrantRole(AuthUserGrantRoleRequest),
    #[prost(message, tag = "8")]
    UserRevokeRole(AuthUserRevokeRoleRequest),
    #[prost(message, tag = "9")]
    RoleAdd(AuthRoleAddRequest),
    #[prost(message, tag = "10")]
    RoleDelete(AuthRoleDeleteRequest),
    #[prost(message, tag = "11")]
    RoleGrantPermission(AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "12")]
    RoleRevokePermission(AuthRoleRevokePermissionRequest),
}

/// A login, whose password the proposer has verified.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub struct Authenticate {
    #[prost(string, tag = "1")]
    pub user: String,
    /// The new token, which every member learns through [`TokenChange::Login`]. Empty for signed
    /// tokens, which members do not store.
    #[prost(string, tag = "2")]
    pub token: String,
    /// The auth revision at which the password was verified. If it has changed, the login is
    /// rejected with [`AuthOldRevision`](urd_base::error::Rejected::AuthOldRevision), and the
    /// proposer verifies the password again.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// A login, or a change that invalidates tokens. Each member that keeps tokens updates them
/// accordingly.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenChange {
    Login {
        user: Arc<str>,
        token: String,
    },
    /// The user's tokens become invalid: its password was changed, or it was deleted.
    Logout {
        user: Arc<str>,
    },
    Enabled,
    /// Authentication was disabled: all tokens become invalid.
    Disabled,
}

/// Omits the token.
impl fmt::Debug for TokenChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Login { user, .. } => write!(f, "Login({user})"),
            Self::Logout { user } => write!(f, "Logout({user})"),
            Self::Enabled => f.write_str("Enabled"),
            Self::Disabled => f.write_str("Disabled"),
        }
    }
}

/// Wraps the oneof [`AuthRequest`] in a protobuf message, as an entry holds it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Envelope {
    #[prost(oneof = "AuthRequest", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub(crate) request: Option<AuthRequest>,
}

impl AuthRequest {
    /// etcd's name of the request.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Enable(_) => "AuthEnable",
            Self::Disable(_) => "AuthDisable",
            Self::Authenticate(_) => "Authenticate",
            Self::UserAdd(_) => "AuthUserAdd",
            Self::UserDelete(_) => "AuthUserDelete",
            Self::UserChangePassword(_) => "AuthUserChangePassword",
            Self::UserGrantRole(_) => "AuthUserGrantRole",
            Self::UserRevokeRole(_) => "AuthUserRevokeRole",
            Self::RoleAdd(_) => "AuthRoleAdd",
            Self::RoleDelete(_) => "AuthRoleDelete",
            Self::RoleGrantPermission(_) => "AuthRoleGrantPermission",
            Self::RoleRevokePermission(_) => "AuthRoleRevokePermission",
        }
    }
}

/// Prints only the kind of the request, because its fields may hold a password hash or a token.
impl fmt::Debug for AuthRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Omits the token.
impl fmt::Debug for Authenticate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, revision, .. } = self;
        f.debug_struct("Authenticate").field("user", user).field("revision", revision).finish()
    }
}
