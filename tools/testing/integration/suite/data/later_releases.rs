//! Files of the releases `09a1923` (0.1.0), `a52e3c81` (0.2.0), `29d89920` (0.3.0), `01b3d601`
//! (0.4.0) and `2c0621e0` (0.5.0).
//!
//! `COMMIT.tar.zst` has the directory of a member that was `stopped` by SIGTERM, its `archive` and
//! its `snapshot.db`, and the directory of a member that was `killed` around a compaction. They
//! have users and roles, compressed values, long and binary keys, leases, a compacted history and
//! v2 keys. From 0.2.0 on there is also a member that has `taken` over from etcd, and 0.5.0 has one
//! that was `restored` without compression. From 0.3.0 on there is a cluster of three, and 0.4.0
//! has members in special states. These need fixed ports, so the cases
//! `cluster-of-an-earlier-release.sh` and `states-of-an-earlier-release.sh` start them.
//!
//! The files in `COMMIT` have that release's responses. `URD_TEST_RECORD=1` writes them, with that
//! release in `URD_BIN`. The two restores of `a52e3c81` were recorded with 0.3.0; that of the
//! snapshot equals the release's responses for `stopped`. The responses for `29d89920` were
//! recorded with its next commit, which only raises the version numbers.

use std::fmt::{self, Write as _};
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use rustix::process::Signal;
use tokio_stream::StreamExt as _;
use urd_proto::etcdserverpb as pb;
use urd_proto::etcdserverpb::watch_request::RequestUnion;
use urd_tools::lab::run;

use super::{NAME, PEER_URL, STOP_TIMEOUT, all, assert_eq_lines, history, leases, unpack};
use crate::harness::{
    Client, Launch, Program, Server, get_request, http, only_urd, put_request, scratch_directory,
};

/// Revisions before the newest one from which a watch starts.
const WATCHED: i64 = 400;

/// The tests that the files of each release must pass. The archive is restored to `$revision`.
macro_rules! tests_of {
    ($release:literal, $revision:literal) => {
        use super::{opens_whole, restore};

        #[tokio::test]
        async fn directory_of_a_stopped_member_opens_with_all_data() {
            opens_whole($release, "stopped", "stopped", |_| {}).await;
        }

        #[tokio::test]
        async fn directory_of_a_killed_member_opens_with_all_data() {
            opens_whole($release, "killed", "killed", |_| {}).await;
        }

        #[tokio::test]
        async fn snapshot_is_restored_with_all_data() {
            opens_whole($release, "snapshot.db", "from-snapshot", |directory| {
                restore(directory, "snapshot restore snapshot.db --data-dir=from-snapshot");
            })
            .await;
        }

        #[tokio::test]
        async fn archive_is_restored_with_all_data() {
            opens_whole($release, "archive", "from-archive", |directory| {
                let flags = "--archive=archive --data-dir=from-archive";
                restore(directory, &format!("restore {flags} --to-revision={}", $revision));
            })
            .await;
        }
    };
}

mod of_0_1 {
    tests_of!("09a1923", 1500);
}

mod of_0_2 {
    tests_of!("a52e3c81", 1500);

    #[tokio::test]
    async fn directory_that_was_taken_over_opens_with_all_data() {
        opens_whole("a52e3c81", "taken", "taken", |_| {}).await;
    }
}

mod of_0_3 {
    tests_of!("29d89920", 2300);

    #[tokio::test]
    async fn directory_that_was_taken_over_opens_with_all_data() {
        opens_whole("29d89920", "taken", "taken", |_| {}).await;
    }
}

mod of_0_4 {
    tests_of!("01b3d601", 2101);

    #[tokio::test]
    async fn directory_that_was_taken_over_opens_with_all_data() {
        opens_whole("01b3d601", "taken", "taken", |_| {}).await;
    }
}

mod of_0_5 {
    tests_of!("2c0621e0", 1700);

    #[tokio::test]
    async fn directory_that_was_taken_over_opens_with_all_data() {
        opens_whole("2c0621e0", "taken", "taken", |_| {}).await;
    }

    #[tokio::test]
    async fn directory_that_was_restored_opens_with_all_data() {
        opens_whole("2c0621e0", "restored", "restored", |_| {}).await;
    }
}

/// Runs the `urdutl` beside the subject in `directory`.
fn restore(directory: &Path, arguments: &str) {
    let mut urdutl = Command::new(Program::Subject.path().with_file_name("urdutl"));
    urdutl.current_dir(directory).args(arguments.split(' ')).args(["--name", NAME]);
    urdutl.args(["--initial-advertise-peer-urls", PEER_URL]);
    run(urdutl.arg(format!("--initial-cluster={NAME}={PEER_URL}"))).expect("restore");
}

/// Unpacks the release's `file`, and starts a member on the data directory `name`, which is that
/// file or which `prepare` makes beside it. The member must respond as the release did, also after
/// a put and a restart.
async fn opens_whole(release: &str, file: &str, name: &str, prepare: impl FnOnce(&Path)) {
    if only_urd("the files are Urd's") {
        return;
    }
    let scratch = scratch_directory();
    unpack(&format!("{release}.tar.zst"), file, scratch.path());
    prepare(scratch.path());
    let mut server = Launch::new(Program::Subject)
        .name(NAME)
        .advertised_peer_url(PEER_URL)
        .argument("--enable-v2=true")
        .data_directory(&scratch.path().join(name))
        .start();
    let mut found = String::new();
    transcript(&mut server, /* is_restored */ file != name, &mut found)
        .await
        .expect("write to a string");

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("suite/data").join(release);
    let path = folder.join(name).with_extension("txt");
    if std::env::var_os("URD_TEST_RECORD").is_some() {
        std::fs::write(&path, &found).expect("write the responses");
    }
    assert_eq_lines(&std::fs::read_to_string(path).expect("read the responses"), &found);
}

async fn log_in(server: &Server, user: &str, password: &str) -> Client {
    Client::connect(&server.endpoint()).await.log_in(user, password).await.expect("log in")
}

async fn transcript(server: &mut Server, is_restored: bool, lines: &mut String) -> fmt::Result {
    let mut root = log_in(server, "root", "secret").await;
    let header = root.range(get_request("key")).await.expect("get").header;
    let newest = header.expect("a header").revision;
    // The first revision is compacted, the others are spread over the history.
    history(&mut root, [1, newest / 2, newest * 3 / 4, newest - 1, newest], newest, lines).await?;
    events(&mut root, newest, lines).await?;
    leases(&mut root, lines).await?;
    permissions(server, &mut root, lines).await?;

    let credentials = format!("Basic {}", BASE64_STANDARD.encode("root:secret"));
    let path = "/v2/keys/?recursive=true&sorted=true";
    let headers = &[("Authorization", credentials.as_str())];
    let request = http::RawRequest { method: "GET", path, headers, body: b"" };
    let v2 = http::exchange(&server.endpoint(), STOP_TIMEOUT, &request).expect("a response");
    writeln!(lines, "v2: {} {}", v2.status, super::brief(v2.body.as_bytes()))?;

    root.put(put_request("/small/7", b"again")).await.expect("put");
    server.signal(Signal::TERM);
    assert!(server.wait_exit(STOP_TIMEOUT).success());
    server.restart();
    let mut root = log_in(server, "root", "secret").await;
    let pair = root.range(get_request("/small/7")).await.expect("get").kvs.remove(0);
    let created = pair.create_revision;
    // The responses were recorded when a restore left no gap.
    assert_eq!(pair.mod_revision > newest + 1, is_restored, "{pair:?}");
    let changed = pair.mod_revision.min(newest + 1);
    let version = pair.version;
    let value = super::brief(&pair.value);
    writeln!(lines, "after a put and a restart: {value}, {created} to {changed}, version {version}")
}

/// A checksum of the events of the last revisions, with their previous values.
async fn events(root: &mut Client, newest: i64, lines: &mut String) -> fmt::Result {
    let pb::RangeRequest { key, range_end, .. } = all(0);
    let start_revision = newest - WATCHED;
    let create = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut watch: tonic::Streaming<pb::WatchResponse> =
        root.converse("/etcdserverpb.Watch/Watch", requests).await.expect("a watch");
    let mut count = 0;
    let mut crc = crc32fast::Hasher::new();
    let mut revision = 0;
    while revision < newest {
        let response = tokio::time::timeout(STOP_TIMEOUT, watch.message()).await.expect("in time");
        for event in response.expect("no error").expect("a response").events {
            crc.update(&event.encode_to_vec());
            count += 1;
            revision = event.kv.expect("a key").mod_revision;
        }
    }
    writeln!(lines, "{count} events since {start_revision}, crc32 {:08x}", crc.finalize())
}

/// Users and roles, and what they permit.
async fn permissions(server: &Server, root: &mut Client, lines: &mut String) -> fmt::Result {
    let path = "/etcdserverpb.Auth/UserList";
    let list: pb::AuthUserListResponse = root.call(path, ()).await.expect("list the users");
    for name in list.users {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let user: pb::AuthUserGetResponse =
            root.call("/etcdserverpb.Auth/UserGet", request).await.expect("get a user");
        writeln!(lines, "user {name}: {}", user.roles.join(" "))?;
    }
    let path = "/etcdserverpb.Auth/RoleList";
    let list: pb::AuthRoleListResponse = root.call(path, ()).await.expect("list the roles");
    for name in list.roles {
        let request = pb::AuthRoleGetRequest { role: name.clone() };
        let role: pb::AuthRoleGetResponse =
            root.call("/etcdserverpb.Auth/RoleGet", request).await.expect("get a role");
        for it in role.perm {
            writeln!(
                lines,
                "role {name}: {:?} {:?} to {:?}",
                it.perm_type(),
                it.key,
                it.range_end
            )?;
        }
    }
    let alice = log_in(server, "alice", "wonder").await;
    for (name, mut client) in [("a guest", alice.without_token()), ("alice", alice)] {
        for key in ["/objects/7", "/small/7"] {
            match client.range(get_request(key)).await {
                Ok(found) => writeln!(lines, "{name} reads {key}: {} key", found.count)?,
                Err(status) => writeln!(lines, "{name} reads {key}: {}", status.message())?,
            }
        }
    }
    Ok(())
}
