//! Only root may read the status of a migration and end it.

use tonic::{Code, Status};
use urd_proto::{etcdserverpb as pb, urdpb};

use crate::harness::{Client, Program, Server, only_urd};

const PASSWORD: &str = "sesame";

async fn add_user(client: &mut Client, name: &str) {
    let name = name.to_owned();
    let password = PASSWORD.to_owned();
    let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
    let path = "/etcdserverpb.Auth/UserAdd";
    let _: pb::AuthUserAddResponse = client.call(path, request).await.expect("add a user");
}

async fn ask(client: &mut Client) -> [Result<(), Status>; 4] {
    let status = client
        .call::<_, urdpb::StatusResponse>("/urdpb.Migration/Status", urdpb::StatusRequest {})
        .await;
    let request = urdpb::FinishRequest { dry_run: true, ..Default::default() };
    let finish = client.call::<_, urdpb::FinishResponse>("/urdpb.Migration/Finish", request).await;
    let abort = client
        .call::<_, urdpb::AbortResponse>("/urdpb.Migration/Abort", urdpb::AbortRequest {})
        .await;
    let release = client.call::<_, ()>("/urdpb.Migration/Release", urdpb::ReleaseRequest {}).await;
    [status.map(drop), finish.map(drop), abort.map(drop), release]
}

#[tokio::test]
async fn only_root_may_read_and_end_a_migration() {
    if only_urd("etcd has no such service") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let mut client = Client::connect(&server.endpoint()).await;
    add_user(&mut client, "root").await;
    add_user(&mut client, "plain").await;
    let path = "/etcdserverpb.Auth/UserGrantRole";
    let request = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    let _: pb::AuthUserGrantRoleResponse = client.call(path, request).await.expect("grant root");
    let path = "/etcdserverpb.Auth/AuthEnable";
    let _: pb::AuthEnableResponse =
        client.call(path, pb::AuthEnableRequest {}).await.expect("enable authentication");

    for answer in ask(&mut client).await {
        assert_eq!(answer.unwrap_err().message(), "etcdserver: user name is empty");
    }
    let mut plain = client.log_in("plain", PASSWORD).await.expect("log in");
    for answer in ask(&mut plain).await {
        assert_eq!(answer.unwrap_err().code(), Code::PermissionDenied);
    }
    let mut root = client.log_in("root", PASSWORD).await.expect("log in");
    let [status, finish, abort, release] = ask(&mut root).await;
    status.expect("root may ask");
    for answer in [finish, abort, release] {
        let text = answer.unwrap_err().message().to_owned();
        assert!(text.starts_with("urd: no migration is under way"), "{text}");
    }
}
