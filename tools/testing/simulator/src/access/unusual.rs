//! Unusual requests of the Auth service: passwords, logins, a pause of authentication, and changes
//! that must be refused.

use fastrand::Rng;
use urd_proto::authpb::Permission;
use urd_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
};
use urd_rpc::Method;
use urd_store::auth::{Auth, ROOT};

use super::{OperatorCall, ROLES, USERS, add_user};

/// The only user with a password. It is never deleted. The salt of the hash is random, but no
/// decision of a run depends on it.
const PASSWORD_USER: &str = "cid";
/// A password change sets the same password again, with another salt.
const PASSWORD: &str = "secret";

/// A login, and whether its user and password are right. `None` if the user with the password has
/// not been added yet.
pub(crate) fn login(auth: &Auth, rng: &mut Rng) -> Option<(OperatorCall, bool)> {
    auth.user(PASSWORD_USER)?;
    let (name, password) = match rng.u32(0..6) {
        0 => (PASSWORD_USER, "wrong"),
        1 => (USERS[rng.usize(..USERS.len())], ""),
        _ => (PASSWORD_USER, PASSWORD),
    };
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    Some((OperatorCall::new(Method::Authenticate, &request), password == PASSWORD))
}

/// A change. Those that concern `root` succeed only while authentication is disabled.
pub(crate) fn change(auth: &Auth, rng: &mut Rng) -> OperatorCall {
    let password = PASSWORD.to_owned();
    if auth.user(PASSWORD_USER).is_none() {
        let name = PASSWORD_USER.to_owned();
        let request = AuthUserAddRequest { name, password, ..Default::default() };
        return OperatorCall::new(Method::AuthUserAdd, &request);
    }
    let root = || ROOT.to_owned();
    match rng.u32(0..9) {
        0 => OperatorCall::new(Method::AuthDisable, &AuthDisableRequest {}),
        1 => OperatorCall::new(Method::AuthEnable, &AuthEnableRequest {}),
        2 => {
            let name = if rng.bool() { PASSWORD_USER } else { USERS[1] }.to_owned();
            let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
            OperatorCall::new(Method::AuthUserChangePassword, &request)
        }
        3 => OperatorCall::new(Method::AuthUserDelete, &AuthUserDeleteRequest { name: root() }),
        4 => {
            let request = AuthUserRevokeRoleRequest { name: root(), role: root() };
            OperatorCall::new(Method::AuthUserRevokeRole, &request)
        }
        5 => OperatorCall::new(Method::AuthRoleDelete, &AuthRoleDeleteRequest { role: root() }),
        6 => add_user(""),
        7 => OperatorCall::new(Method::AuthRoleAdd, &AuthRoleAddRequest::default()),
        _ => {
            let inverted = Permission { key: "k3".into(), range_end: "k1".into(), perm_type: 0 };
            let perm = rng.bool().then_some(inverted);
            let request = AuthRoleGrantPermissionRequest { name: ROLES[0].to_owned(), perm };
            OperatorCall::new(Method::AuthRoleGrantPermission, &request)
        }
    }
}
