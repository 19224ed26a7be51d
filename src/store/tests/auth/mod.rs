//! Users, roles and permissions: their changes, their effects, and their storage.

mod changes;
mod permissions;
mod persistence;

use bytes::Bytes;
use urd_base::error::Rejected;
use urd_base::ids::Term;
use urd_proto::authpb::permission::Type;
use urd_proto::authpb::{Permission, UserAddOptions};
use urd_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
};

use super::{Feed, bytes, ok};
use crate::CommandOutcome;
use crate::auth::{AuthRequest, Authenticate, Caller};
use crate::command::{Batch, BatchBuilder, Command};

const HASHED: &str = "aGFzaA==";

fn enable() -> Command {
    Command::Auth(AuthRequest::Enable(AuthEnableRequest {}))
}

fn disable() -> Command {
    Command::Auth(AuthRequest::Disable(AuthDisableRequest {}))
}

fn add_user(name: &str) -> Command {
    let hashed_password = HASHED.to_owned();
    let name = name.to_owned();
    Command::Auth(AuthRequest::UserAdd(AuthUserAddRequest {
        name,
        hashed_password,
        ..AuthUserAddRequest::default()
    }))
}

fn add_user_without_password(name: &str) -> Command {
    Command::Auth(AuthRequest::UserAdd(AuthUserAddRequest {
        name: name.to_owned(),
        options: Some(UserAddOptions { no_password: true }),
        ..AuthUserAddRequest::default()
    }))
}

fn delete_user(name: &str) -> Command {
    Command::Auth(AuthRequest::UserDelete(AuthUserDeleteRequest { name: name.to_owned() }))
}

fn change_password(name: &str, hashed_password: &str) -> Command {
    Command::Auth(AuthRequest::UserChangePassword(AuthUserChangePasswordRequest {
        name: name.to_owned(),
        hashed_password: hashed_password.to_owned(),
        password: String::new(),
    }))
}

fn grant_role(user: &str, role: &str) -> Command {
    let user = user.to_owned();
    let role = role.to_owned();
    Command::Auth(AuthRequest::UserGrantRole(AuthUserGrantRoleRequest { user, role }))
}

fn revoke_role(user: &str, role: &str) -> Command {
    let name = user.to_owned();
    let role = role.to_owned();
    Command::Auth(AuthRequest::UserRevokeRole(AuthUserRevokeRoleRequest { name, role }))
}

fn add_role(name: &str) -> Command {
    Command::Auth(AuthRequest::RoleAdd(AuthRoleAddRequest { name: name.to_owned() }))
}

fn delete_role(role: &str) -> Command {
    Command::Auth(AuthRequest::RoleDelete(AuthRoleDeleteRequest { role: role.to_owned() }))
}

fn permission(perm_type: Type, key: &str, range_end: &str) -> Permission {
    Permission { perm_type: perm_type as i32, key: bytes(key), range_end: bytes(range_end) }
}

fn grant(role: &str, perm_type: Type, key: &str, range_end: &str) -> Command {
    let perm = Some(permission(perm_type, key, range_end));
    let name = role.to_owned();
    Command::Auth(AuthRequest::RoleGrantPermission(AuthRoleGrantPermissionRequest { name, perm }))
}

fn revoke(role: &str, key: &str, range_end: &str) -> Command {
    Command::Auth(AuthRequest::RoleRevokePermission(AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: bytes(key),
        range_end: bytes(range_end),
    }))
}

fn login(user: &str, token: &str, revision: u64) -> Command {
    let user = user.to_owned();
    let token = token.to_owned();
    Command::Auth(AuthRequest::Authenticate(Authenticate { user, token, revision }))
}

/// The caller, with credentials that were verified just now.
fn caller(feed: &Feed, user: &str) -> Caller {
    Caller { user: user.into(), revision: feed.store.auth().revision() }
}

impl Feed {
    fn apply_by(&mut self, caller: &Caller, command: &Command) -> CommandOutcome {
        let mut batch = BatchBuilder::default();
        batch.append_caller(caller);
        batch.append_command(command);
        assert_eq!(batch.len(), 1);
        self.index = self.index.next();
        let batch = Batch::decode(batch.finish()).expect("own bytes");
        let [outcome] =
            <[CommandOutcome; 1]>::try_from(self.store.apply(self.index, Term(1), &batch).unwrap())
                .expect("one outcome");
        outcome
    }

    fn apply_as(&mut self, user: &str, command: &Command) -> CommandOutcome {
        self.apply_by(&caller(self, user), command)
    }

    /// Applies each of them as `root`, or without a caller while authentication is disabled.
    fn manage(&mut self, commands: &[Command]) {
        for command in commands {
            ok(self.apply_as("root", command));
        }
    }

    fn refusal(&mut self, user: &str, command: &Command) -> Option<Rejected> {
        self.apply_as(user, command).err()
    }
}

/// A store with authentication, `root`, and `ann`, whose two roles may read `[a, m)` and write
/// `[c, p)`.
fn guarded() -> Feed {
    let mut feed = Feed::new();
    feed.manage(&[
        add_user("root"),
        grant_role("root", "root"),
        add_role("reader"),
        grant("reader", Type::Read, "a", "m"),
        add_role("writer"),
        grant("writer", Type::Write, "c", "g"),
        grant("writer", Type::Write, "g", "p"),
        add_user("ann"),
        grant_role("ann", "writer"),
        grant_role("ann", "reader"),
        enable(),
    ]);
    feed
}

fn hash() -> Bytes {
    bytes("hash")
}
