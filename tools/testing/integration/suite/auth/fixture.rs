//! The server, users, roles, keys and leases of these tests.
//!
//! | user | role | permission |
//! |---|---|---|
//! | `plain` | none | |
//! | `reader` | `read` | READ on the prefix `a/` |
//! | `writer` | `write` | WRITE on the prefix `a/` |
//! | `root` | `root` | everything |
//! | `spare`, `gone` | none | requests change and delete them |
//!
//! | lease | its keys |
//! |---|---|
//! | 7 | `a/leased`, which the roles include |
//! | 8 | `z`, which they do not |
//! | 9 | none |

use tonic::{Code, Status};
use urd_proto::authpb::permission::Type;
use urd_proto::authpb::{Permission, UserAddOptions};
use urd_proto::etcdserverpb as pb;

use crate::harness::grpc::Raw;
use crate::harness::{Client, Launch, Program, Server, ignore, put_request};

pub(crate) const PASSWORD: &str = "pw";

/// TTL of leases that do not expire during a test.
const TTL: i64 = 100_000;

/// A server with a cheap password hash.
pub(super) fn launch(program: Program) -> Launch {
    Launch::new(program).argument("--bcrypt-cost=4")
}

/// Whether a server is an etcd 3.4, which checks less. Then skips the test.
pub(super) async fn is_old(client: &mut Client) -> bool {
    let version = client.status(pb::StatusRequest {}).await.expect("status").version;
    let is_old = version.starts_with("3.4.");
    if is_old {
        ignore(&format!("the subject is etcd {version}, which checks less"));
    }
    is_old
}

/// Starts the subject with users, roles, keys and leases, and enables authentication. Returns
/// root's connection, or `None` if the subject [`is_old`].
pub(super) async fn start() -> Option<(Server, Client)> {
    let server = launch(Program::Subject).start();
    let mut client = Client::connect(&server.endpoint()).await;
    if is_old(&mut client).await {
        return None;
    }
    restore(&mut client).await;
    for (role, perm_type) in [("read", Type::Read), ("write", Type::Write)] {
        add_role(&mut client, role).await;
        grant(&mut client, role, perm_type, "a/", "a0").await;
    }
    for role in ["root", "spare", "gone"] {
        add_role(&mut client, role).await;
    }
    for user in ["plain", "reader", "writer", "root", "spare", "gone"] {
        add_user(&mut client, user).await;
    }
    for (user, role) in [("reader", "read"), ("writer", "write"), ("root", "root")] {
        give_role(&mut client, user, role).await;
    }
    do_it(&mut client, "/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}).await;
    let root = client.log_in("root", PASSWORD).await.expect("log in as root");
    Some((server, root))
}

/// Restores keys and leases that requests may have removed.
pub(super) async fn restore(root: &mut Client) {
    for id in [7, 8, 9] {
        match root.lease_grant(pb::LeaseGrantRequest { ttl: TTL, id }).await {
            Err(status) if status.code() == Code::FailedPrecondition => {}
            answer => _ = answer.expect("grant a lease"),
        }
    }
    for (key, lease) in [("a/1", 0), ("a/leased", 7), ("z", 8)] {
        let put = pb::PutRequest { lease, ..put_request(key, b"value") };
        root.put(put).await.expect("put");
    }
}

/// Makes a call that must succeed.
pub(crate) async fn do_it(client: &mut Client, path: &'static str, message: impl prost::Message) {
    let answer: Result<Raw, Status> = client.call(path, Raw::new(&message)).await;
    answer.unwrap_or_else(|status| panic!("{path}: {status}"));
}

pub(crate) async fn add_user(root: &mut Client, name: &str) {
    do_it(root, "/etcdserverpb.Auth/UserAdd", new_user(name)).await;
}

pub(super) fn new_user(name: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
        options: Some(UserAddOptions { no_password: false }),
        hashed_password: String::new(),
    }
}

pub(crate) async fn add_role(root: &mut Client, name: &str) {
    let request = pb::AuthRoleAddRequest { name: name.to_owned() };
    do_it(root, "/etcdserverpb.Auth/RoleAdd", request).await;
}

pub(crate) async fn give_role(root: &mut Client, user: &str, role: &str) {
    let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    do_it(root, "/etcdserverpb.Auth/UserGrantRole", request).await;
}

pub(super) fn new_grant(
    role: &str,
    perm_type: Type,
    key: &str,
    range_end: &str,
) -> pb::AuthRoleGrantPermissionRequest {
    let key = key.to_owned().into();
    let range_end = range_end.to_owned().into();
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm }
}

/// Grants a permission for a key, or for a range that ends before `range_end`.
pub(crate) async fn grant(root: &mut Client, role: &str, kind: Type, key: &str, range_end: &str) {
    let request = new_grant(role, kind, key, range_end);
    do_it(root, "/etcdserverpb.Auth/RoleGrantPermission", request).await;
}
