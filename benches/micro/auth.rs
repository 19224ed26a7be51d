//! Permission checks, which every request pays while authentication is enabled, and changes of a
//! user.

use bytes::Bytes;
use urd_base::ids::{Index, Term};
use urd_benches::micro::{Hash, Micro};
use urd_proto::authpb::{Permission, permission};
use urd_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
};
use urd_store::auth::{AuthRequest, Caller, ROOT};
use urd_store::command::{Batch, BatchBuilder, Command};
use urd_store::{Store, View};

const ROLES: u64 = 100;
const RANGES_PER_ROLE: u64 = 100;
const ROLES_PER_USER: u64 = 3;

fn main() {
    let micro = Micro::from_arguments();
    let checked = |view: View, operations| {
        let mut hash = Hash::default();
        for nth in 0..operations {
            let user = user(nth * 7 % 1000).into();
            let caller = Caller { user, revision: view.auth().revision() };
            let key = key(nth % ROLES, nth % RANGES_PER_ROLE);
            let permitted = view.auth().check_range(Some(&caller), &key, b"");
            hash.add_number(u64::from(permitted.is_ok()));
        }
        hash.finish()
    };
    // The first check merges each user's ranges.
    let warm = |_| {
        let view = store_with_users(1000).view();
        checked(view.clone(), 1000);
        view
    };
    micro.run("permission check, 1,000 users", 2_000_000, warm, checked);
    micro.run("change of a user among 10,000", 1_000, |_| store_with_users(10_000), changes);
}

fn user(nth: u64) -> String {
    format!("user{nth:05}")
}

fn role(nth: u64) -> String {
    format!("role{nth:03}")
}

fn key(role: u64, range: u64) -> Bytes {
    format!("/{role:03}/{range:03}/key").into()
}

/// A store with this number of users and authentication enabled.
fn store_with_users(users: u64) -> Store {
    let mut requests = vec![AuthRequest::UserAdd(AuthUserAddRequest {
        name: ROOT.to_owned(),
        ..AuthUserAddRequest::default()
    })];
    requests.push(grant(ROOT.to_owned(), ROOT.to_owned()));
    for nth in 0..ROLES {
        requests.push(AuthRequest::RoleAdd(AuthRoleAddRequest { name: role(nth) }));
        for range in 0..RANGES_PER_ROLE {
            let key = format!("/{nth:03}/{range:03}/").into();
            let range_end = format!("/{nth:03}/{range:03}0").into();
            let perm_type = permission::Type::Readwrite.into();
            let perm = Some(Permission { perm_type, key, range_end });
            let request = AuthRoleGrantPermissionRequest { name: role(nth), perm };
            requests.push(AuthRequest::RoleGrantPermission(request));
        }
    }
    for nth in 0..users {
        let name = user(nth);
        requests.push(AuthRequest::UserAdd(AuthUserAddRequest {
            name,
            ..AuthUserAddRequest::default()
        }));
        let roles = (0..ROLES_PER_USER).map(|of| role((nth + of * 31) % ROLES));
        requests.extend(roles.map(|role| grant(user(nth), role)));
    }
    requests.push(AuthRequest::Enable(AuthEnableRequest {}));
    let mut store = Store::new();
    apply(&mut store, requests);
    store.publish();
    store
}

fn grant(user: String, role: String) -> AuthRequest {
    AuthRequest::UserGrantRole(AuthUserGrantRoleRequest { user, role })
}

/// Applies all requests in one entry.
fn apply(store: &mut Store, requests: Vec<AuthRequest>) {
    let mut batch = BatchBuilder::default();
    let root = Caller { user: ROOT.into(), revision: store.auth().revision() };
    for request in requests {
        batch.append_caller(&root);
        batch.append_command(&Command::Auth(request));
    }
    let batch = Batch::decode(batch.finish()).expect("own bytes");
    let outcomes =
        store.apply(Index(store.applied().0 + 1), Term(1), &batch).expect("the files are sound");
    assert!(outcomes.iter().all(Result::is_ok), "each request is right");
}

/// Revokes and grants a role again and again. Readers hold the snapshot from before each change, as
/// shards do.
fn changes(mut store: Store, operations: u64) -> u64 {
    for nth in 0..operations {
        let name = user(nth / 2 % 1000);
        let role = role(nth / 2 % 1000 % ROLES);
        let request = match nth % 2 {
            0 => AuthRequest::UserRevokeRole(AuthUserRevokeRoleRequest { name, role }),
            _ => grant(name, role),
        };
        let before = store.view();
        apply(&mut store, vec![request]);
        store.publish();
        drop(before);
    }
    store.auth().revision()
}
