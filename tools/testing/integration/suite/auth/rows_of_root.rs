//! The requests of the table for members, maintenance, users and roles.
//!
//! Most use names that do not exist, so root's request fails after the permission check and changes
//! nothing.

use urd_proto::authpb::permission::Type;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;

use super::fixture::{PASSWORD, new_grant, new_user};
use super::rows::DescribedRequest;
use crate::harness::grpc::Raw;

/// No member has this id.
const STRANGER: u64 = 1;

pub(super) fn compact() -> Vec<DescribedRequest> {
    let at = |revision| Raw::new(&pb::CompactionRequest { revision, physical: false });
    vec![("a future revision", at(i64::MAX))]
}

pub(super) fn member_add() -> Vec<DescribedRequest> {
    vec![("the address of a member", Raw::default())]
}

pub(super) fn member_remove() -> Vec<DescribedRequest> {
    vec![("an unknown member", Raw::new(&pb::MemberRemoveRequest { id: STRANGER }))]
}

pub(super) fn member_update() -> Vec<DescribedRequest> {
    let peer_urls = vec!["http://127.0.0.1:1".to_owned()];
    vec![("an unknown member", Raw::new(&pb::MemberUpdateRequest { id: STRANGER, peer_urls }))]
}

pub(super) fn member_promote() -> Vec<DescribedRequest> {
    vec![("an unknown member", Raw::new(&pb::MemberPromoteRequest { id: STRANGER }))]
}

pub(super) fn member_list() -> Vec<DescribedRequest> {
    let list = |linearizable| Raw::new(&pb::MemberListRequest { linearizable });
    vec![("local", list(false)), ("linearizable", list(true))]
}

pub(super) fn alarm() -> Vec<DescribedRequest> {
    let request = |action: AlarmAction| {
        let action = action.into();
        let alarm = pb::AlarmType::Corrupt.into();
        Raw::new(&pb::AlarmRequest { action, alarm, member_id: STRANGER })
    };
    vec![("get", request(AlarmAction::Get)), ("deactivate", request(AlarmAction::Deactivate))]
}

pub(super) fn defragment() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn status() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn hash() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn hash_kv() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn snapshot() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn downgrade() -> Vec<DescribedRequest> {
    let request = pb::DowngradeRequest { version: "3.6.0".to_owned(), action: 0 };
    vec![("validate", Raw::new(&request))]
}

pub(super) fn move_leader() -> Vec<DescribedRequest> {
    vec![("to an unknown member", Raw::new(&pb::MoveLeaderRequest { target_id: STRANGER }))]
}

pub(super) fn auth_enable() -> Vec<DescribedRequest> {
    vec![("once more", Raw::default())]
}

pub(super) fn auth_disable() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn auth_status() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn authenticate() -> Vec<DescribedRequest> {
    let with = |name: &str, password: &str| {
        Raw::new(&pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() })
    };
    vec![
        ("with the right password", with("plain", PASSWORD)),
        ("with a wrong password", with("plain", "wrong")),
        ("without a password", with("plain", "")),
        ("without a name", with("", PASSWORD)),
        ("an unknown user", with("nobody", PASSWORD)),
    ]
}

fn names(request: impl Fn(String) -> Raw, names: &[(&'static str, &str)]) -> Vec<DescribedRequest> {
    names.iter().map(|(what, name)| (*what, request((*name).to_owned()))).collect()
}

pub(super) fn user_add() -> Vec<DescribedRequest> {
    let nameless = Raw::new(&new_user(""));
    vec![
        ("a new user", Raw::new(&new_user("new"))),
        ("a user that exists", Raw::new(&new_user("plain"))),
        ("without a name", nameless),
    ]
}

pub(super) fn user_get() -> Vec<DescribedRequest> {
    let of = [("the user reader", "reader"), ("the user root", "root"), ("an unknown user", "no")];
    names(|name| Raw::new(&pb::AuthUserGetRequest { name }), &of)
}

pub(super) fn user_list() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn user_delete() -> Vec<DescribedRequest> {
    let of = [("a user", "gone"), ("an unknown user", "nobody"), ("the user root", "root")];
    names(|name| Raw::new(&pb::AuthUserDeleteRequest { name }), &of)
}

pub(super) fn user_change_password() -> Vec<DescribedRequest> {
    let of = [
        ("another user's", "spare"),
        ("the password of reader", "reader"),
        ("an unknown user's", "no"),
    ];
    let password = || PASSWORD.to_owned();
    names(
        |name| {
            let hashed_password = String::new();
            let password = password();
            Raw::new(&pb::AuthUserChangePasswordRequest { name, password, hashed_password })
        },
        &of,
    )
}

pub(super) fn user_grant_role() -> Vec<DescribedRequest> {
    let grant = |user: &str, role: &str| {
        Raw::new(&pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
    };
    vec![
        ("a role", grant("spare", "spare")),
        ("an unknown role", grant("spare", "nothing")),
        ("to an unknown user", grant("nobody", "spare")),
    ]
}

pub(super) fn user_revoke_role() -> Vec<DescribedRequest> {
    let revoke = |name: &str, role: &str| {
        Raw::new(&pb::AuthUserRevokeRoleRequest { name: name.to_owned(), role: role.to_owned() })
    };
    vec![
        ("a role", revoke("spare", "spare")),
        ("a role that the user does not have", revoke("plain", "read")),
        ("the role root from the user root", revoke("root", "root")),
    ]
}

pub(super) fn role_add() -> Vec<DescribedRequest> {
    let of = [("a new role", "new"), ("a role that exists", "read"), ("without a name", "")];
    names(|name| Raw::new(&pb::AuthRoleAddRequest { name }), &of)
}

pub(super) fn role_get() -> Vec<DescribedRequest> {
    let of = [("the role of reader", "read"), ("the role root", "root"), ("an unknown role", "no")];
    names(|role| Raw::new(&pb::AuthRoleGetRequest { role }), &of)
}

pub(super) fn role_list() -> Vec<DescribedRequest> {
    vec![("", Raw::default())]
}

pub(super) fn role_delete() -> Vec<DescribedRequest> {
    let of = [("a role", "gone"), ("an unknown role", "nothing"), ("the role root", "root")];
    names(|role| Raw::new(&pb::AuthRoleDeleteRequest { role }), &of)
}

pub(super) fn role_grant_permission() -> Vec<DescribedRequest> {
    vec![
        ("for a key", Raw::new(&new_grant("spare", Type::Read, "s", ""))),
        ("of an unknown role", Raw::new(&new_grant("nothing", Type::Read, "s", ""))),
        ("for an invalid range", Raw::new(&new_grant("spare", Type::Read, "b", "a"))),
    ]
}

pub(super) fn role_revoke_permission() -> Vec<DescribedRequest> {
    let revoke = |role: &str, key: &'static str| {
        let role = role.to_owned();
        let range_end = "".into();
        Raw::new(&pb::AuthRoleRevokePermissionRequest { role, key: key.into(), range_end })
    };
    vec![
        ("for a key", revoke("spare", "s")),
        ("that was not granted", revoke("spare", "t")),
        ("of an unknown role", revoke("nothing", "s")),
    ]
}
