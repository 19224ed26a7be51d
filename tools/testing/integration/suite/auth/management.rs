//! Calls that change or list users and roles, with responses as comparable text, and random calls.

use bytes::Bytes;
use fastrand::Rng;
use tonic::{Code, Status};
use urd_proto::authpb::{Permission, UserAddOptions};
use urd_proto::etcdserverpb as pb;

use super::fixture::PASSWORD;
use crate::harness::Client;

/// A response as text, without the ids and the term.
pub(super) type ResponseText = Result<String, (Code, String)>;

macro_rules! calls {
    ($($name:ident $path:literal $request:ident $response:ident)+) => {
        #[derive(Clone, Debug)]
        pub(super) enum Management {
            $($name(pb::$request),)+
        }

        impl Management {
            pub(super) async fn send(self, client: &mut Client) -> ResponseText {
                let answer: Result<String, Status> = match self {
                    $(Self::$name(request) => {
                        let answer = client.call::<_, pb::$response>($path, request).await;
                        answer.map(|mut answer| {
                            mask(&mut answer.header);
                            format!("{answer:?}")
                        })
                    })+
                };
                answer.map_err(|status| (status.code(), status.message().to_owned()))
            }
        }
    };
}

calls! {
    Enable "/etcdserverpb.Auth/AuthEnable" AuthEnableRequest AuthEnableResponse
    Disable "/etcdserverpb.Auth/AuthDisable" AuthDisableRequest AuthDisableResponse
    Status "/etcdserverpb.Auth/AuthStatus" AuthStatusRequest AuthStatusResponse
    UserAdd "/etcdserverpb.Auth/UserAdd" AuthUserAddRequest AuthUserAddResponse
    UserGet "/etcdserverpb.Auth/UserGet" AuthUserGetRequest AuthUserGetResponse
    UserList "/etcdserverpb.Auth/UserList" AuthUserListRequest AuthUserListResponse
    UserDelete "/etcdserverpb.Auth/UserDelete" AuthUserDeleteRequest AuthUserDeleteResponse
    UserChangePassword "/etcdserverpb.Auth/UserChangePassword" AuthUserChangePasswordRequest AuthUserChangePasswordResponse
    UserGrantRole "/etcdserverpb.Auth/UserGrantRole" AuthUserGrantRoleRequest AuthUserGrantRoleResponse
    UserRevokeRole "/etcdserverpb.Auth/UserRevokeRole" AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse
    RoleAdd "/etcdserverpb.Auth/RoleAdd" AuthRoleAddRequest AuthRoleAddResponse
    RoleGet "/etcdserverpb.Auth/RoleGet" AuthRoleGetRequest AuthRoleGetResponse
    RoleList "/etcdserverpb.Auth/RoleList" AuthRoleListRequest AuthRoleListResponse
    RoleDelete "/etcdserverpb.Auth/RoleDelete" AuthRoleDeleteRequest AuthRoleDeleteResponse
    RoleGrantPermission "/etcdserverpb.Auth/RoleGrantPermission" AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse
    RoleRevokePermission "/etcdserverpb.Auth/RoleRevokePermission" AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse
}

impl Management {
    /// Whether etcd 3.4 responds differently from 3.7. It accepts invalid ranges, lists no
    /// permissions of root, has no `AuthStatus`, and refuses old tokens after authentication was
    /// disabled.
    pub(super) fn differs_in_3_4(&self) -> bool {
        let request = match self {
            Self::RoleGrantPermission(request) => request,
            Self::RoleGet(request) => return request.role == "root",
            Self::Status(_) | Self::Disable(_) => return true,
            _ => return false,
        };
        request.perm.as_ref().is_none_or(|permission| {
            let Permission { key, range_end, .. } = permission;
            let is_range = range_end.is_empty() || range_end == "\0" || key < range_end;
            key.is_empty() || !is_range
        })
    }
}

fn mask(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = 0;
        header.member_id = 0;
        header.raft_term = 0;
    }
}

pub(super) const USERS: [&str; 5] = ["root", "amy", "bob", "cay", "dan"];
const ROLES: [&str; 5] = ["root", "r1", "r2", "r3", "r4"];

/// Ranges for roles: keys, prefixes, neighbouring ranges, ranges to the last key, and some that are
/// refused.
const RANGES: [(&[u8], &[u8]); 16] = [
    (b"a", b""),
    (b"b/1", b""),
    (b"a", b"b"),
    (b"b", b"c"),
    (b"b/", b"b0"),
    (b"b", b"b/2"),
    (b"b/2", b"b0"),
    (b"c", b"\0"),
    (b"key", b"\0"),
    (b"a\0", b"a\xff"),
    (b"\0", b"\0"),
    (b"\0", b"b"),
    (b"\xff", b""),
    (b"", b""),
    (b"", b"\0"),
    (b"c", b"a"),
];

pub(super) fn random(rng: &mut Rng) -> Management {
    let mut user = || USERS[rng.usize(..USERS.len())].to_owned();
    let name = user();
    let user = user();
    let role = match rng.u32(0..30) {
        0 => String::new(),
        // Few users get the role root, which allows everything.
        1..=3 => "root".to_owned(),
        _ => ROLES[rng.usize(1..ROLES.len())].to_owned(),
    };
    match rng.u32(0..100) {
        0 => Management::Disable(pb::AuthDisableRequest {}),
        1..=2 => Management::Enable(pb::AuthEnableRequest {}),
        3..=7 => Management::Status(pb::AuthStatusRequest {}),
        8..=19 => Management::UserAdd(new_user(rng, name)),
        20..=25 => Management::UserGet(pb::AuthUserGetRequest { name }),
        26..=28 => Management::UserList(pb::AuthUserListRequest {}),
        29..=32 => Management::UserDelete(pb::AuthUserDeleteRequest { name }),
        33..=36 => Management::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name,
            password: PASSWORD.to_owned(),
            hashed_password: String::new(),
        }),
        37..=54 => Management::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }),
        55..=59 => Management::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role }),
        60..=65 => Management::RoleAdd(pb::AuthRoleAddRequest { name: role }),
        66..=71 => Management::RoleGet(pb::AuthRoleGetRequest { role }),
        72..=73 => Management::RoleList(pb::AuthRoleListRequest {}),
        74..=75 => Management::RoleDelete(pb::AuthRoleDeleteRequest { role }),
        76..=93 => {
            let perm = if rng.u32(0..50) > 0 { Some(permission(rng)) } else { None };
            Management::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: role, perm })
        }
        _ => {
            let (key, range_end) = range(rng);
            let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            Management::RoleRevokePermission(request)
        }
    }
}

fn new_user(rng: &mut Rng, name: String) -> pb::AuthUserAddRequest {
    // A user without a password cannot authenticate.
    let no_password = rng.u32(0..20) == 0;
    pb::AuthUserAddRequest {
        name,
        password: if no_password { String::new() } else { PASSWORD.to_owned() },
        options: Some(UserAddOptions { no_password }),
        hashed_password: String::new(),
    }
}

fn range(rng: &mut Rng) -> (Bytes, Bytes) {
    let (key, end) = RANGES[rng.usize(..RANGES.len())];
    (Bytes::from_static(key), Bytes::from_static(end))
}

fn permission(rng: &mut Rng) -> Permission {
    let (key, range_end) = range(rng);
    // READ, WRITE, and READWRITE twice as often.
    let perm_type = rng.i32(0..4).min(2);
    Permission { perm_type, key, range_end }
}
