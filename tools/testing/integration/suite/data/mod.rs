//! Data directories of the first release. [`later_releases`] has the files of the others.
//!
//! `first-release.tar.zst` has the directories of two members, each in a cluster with a learner
//! that was never started. `stopped` was ended by SIGTERM while the NOSPACE alarm was raised.
//! `killed` was ended by SIGKILL while sixteen clients wrote. Both have keys with a history that
//! was compacted at revision 20, keys that are empty, large or binary, transactions, leases of some
//! hundred years, and v2 nodes, users and roles. `stopped.txt` and `killed.txt` have the first
//! release's responses for them.

mod later_releases;

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message as _;
use rustix::process::Signal;
use serde_json::Value;
use urd_proto::{etcdserverpb as pb, mvccpb};

use crate::harness::{
    Client, Launch, Program, Server, get_request, http, only_urd, put_request, scratch_directory,
};

/// The member's name and peer URL. No process listens at the URL, so tests need no fixed port.
const NAME: &str = "old";
const PEER_URL: &str = "http://127.0.0.1:45101";
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn directory_of_a_stopped_member_opens_with_all_data() {
    opens_whole("stopped", include_str!("stopped.txt")).await;
}

#[tokio::test]
async fn directory_of_a_killed_member_opens_with_all_data() {
    opens_whole("killed", include_str!("killed.txt")).await;
}

async fn opens_whole(member: &str, expected: &str) {
    if only_urd("the directory is Urd's") {
        return;
    }
    let scratch = scratch_directory();
    unpack("first-release.tar.zst", member, scratch.path());
    let mut server = Launch::new(Program::Subject)
        .name(NAME)
        .advertised_peer_url(PEER_URL)
        .argument("--initial-cluster-token=kept")
        .argument("--auto-disarm=false")
        .data_directory(&scratch.path().join(member))
        .start();
    let mut client = Client::connect(&server.endpoint()).await;
    let found = transcript(&server, &mut client).await;
    assert_eq_lines(expected, &found);

    if member == "stopped" {
        let refused = client.put(put_request("new", b"1")).await.expect_err("the alarm is up");
        assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
        for alarm in client.alarm(pb::AlarmRequest::default()).await.expect("list alarms").alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            let pb::AlarmMember { member_id, alarm } = alarm;
            let disarm = pb::AlarmRequest { action, member_id, alarm };
            client.alarm(disarm).await.expect("disarm");
        }
    }
    client.put(put_request("new", b"1")).await.expect("put");
    server.signal(Signal::TERM);
    assert!(server.wait_exit(STOP_TIMEOUT).success());
    server.restart();
    let mut client = Client::connect(&server.endpoint()).await;
    let pairs = client.range(get_request("new")).await.expect("range").kvs;
    assert_eq!(pairs.first().map(|pair| &*pair.value), Some(&b"1"[..]));
}

/// Unpacks one file or directory of an archive in this folder.
fn unpack(archive: &str, name: &str, directory: &Path) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("suite/data").join(archive);
    let archive = std::fs::File::open(archive).expect("open the archive");
    let mut tar = Command::new("tar");
    // With `--ignore-zeros`, tar reads its input to the end instead of closing the pipe early.
    tar.args(["--ignore-zeros", "-xf", "-", "-C"]).arg(directory).arg(name);
    let mut tar = tar.stdin(Stdio::piped()).spawn().expect("run tar");
    let copied = zstd::stream::copy_decode(archive, tar.stdin.take().expect("it is piped"));
    assert!(tar.wait().expect("wait for tar").success(), "tar cannot unpack {name}: {copied:?}");
    copied.expect("decompress the archive");
}

/// Panics with the lines that differ, if any do.
fn assert_eq_lines(expected: &str, found: &str) {
    let without = |lines: &str, others: &str, sign: char| -> String {
        let others: std::collections::HashSet<&str> = others.lines().collect();
        let missing = lines.lines().filter(|line| !others.contains(line));
        missing.map(|line| format!("{sign} {line}\n")).collect()
    };
    let lost = without(expected, found, '-');
    let new = without(found, expected, '+');
    assert!(expected == found, "- as that release responded, + as it is now:\n{lost}{new}");
}

/// All data as text that is equal for equal data.
async fn transcript(server: &Server, client: &mut Client) -> String {
    let mut lines = String::new();
    keys(client, &mut lines).await.expect("write to a string");
    leases(client, &mut lines).await.expect("write to a string");
    cluster(client, &mut lines).await.expect("write to a string");
    v2(&server.endpoint(), &mut lines).expect("write to a string");
    lines
}

async fn keys(client: &mut Client, lines: &mut String) -> std::fmt::Result {
    let now = client.range(all(0)).await.expect("range");
    for pair in &now.kvs {
        let mvccpb::KeyValue { create_revision, mod_revision, version, lease, .. } = pair;
        let key = brief(&pair.key);
        let value = brief(&pair.value);
        writeln!(
            lines,
            "{key} = {value} create {create_revision} mod {mod_revision} version {version} lease {lease:x}"
        )?;
    }
    let revision = now.header.expect("a header").revision;
    history(client, 1..=revision, revision, lines).await
}

/// A range of all keys at a revision.
fn all(revision: i64) -> pb::RangeRequest {
    let zero = || Bytes::from_static(&[0]);
    pb::RangeRequest { key: zero(), range_end: zero(), revision, ..Default::default() }
}

/// Checksums of all keys at these revisions, and the hash of the store, which is at revision
/// `newest`.
async fn history(
    client: &mut Client,
    revisions: impl IntoIterator<Item = i64>,
    newest: i64,
    lines: &mut String,
) -> std::fmt::Result {
    for revision in revisions {
        match client.range(all(revision)).await {
            Ok(then) => {
                let bytes: Vec<u8> = then.kvs.iter().flat_map(|kv| kv.encode_to_vec()).collect();
                let crc = crc32fast::hash(&bytes);
                writeln!(lines, "revision {revision}: {} keys, crc32 {crc:08x}", then.kvs.len())?;
            }
            Err(status) => writeln!(lines, "revision {revision}: {}", status.message())?,
        }
    }
    let hash = client.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("hash");
    writeln!(lines, "HashKV at {newest}: {}", hash.hash)
}

/// Up to 64 bytes as text, more as their length and checksum.
fn brief(bytes: &[u8]) -> String {
    match bytes.len() {
        0..=64 => format!("{:?}", String::from_utf8_lossy(bytes)),
        length => format!("{length} bytes, crc32 {:08x}", crc32fast::hash(bytes)),
    }
}

async fn leases(client: &mut Client, lines: &mut String) -> std::fmt::Result {
    let leases = client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("list").leases;
    let mut ids: Vec<i64> = leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    for id in ids {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = client.lease_time_to_live(request).await.expect("its time");
        assert!(lease.ttl > lease.granted_ttl / 10 * 9, "too little is left: {lease:?}");
        let keys: Vec<String> = lease.keys.iter().map(|key| brief(key)).collect();
        writeln!(lines, "lease {id:x} of {} s: {}", lease.granted_ttl, keys.join(" "))?;
    }
    Ok(())
}

async fn cluster(client: &mut Client, lines: &mut String) -> std::fmt::Result {
    let list: pb::MemberListResponse = client
        .call("/etcdserverpb.Cluster/MemberList", pb::MemberListRequest::default())
        .await
        .expect("list the members");
    for member in list.members {
        let pb::Member { id, name, peer_urls, is_learner, .. } = member;
        writeln!(lines, "member {id:x} {name:?} {peer_urls:?} learner {is_learner}")?;
    }
    for alarm in client.alarm(pb::AlarmRequest::default()).await.expect("list alarms").alarms {
        writeln!(lines, "alarm {:?} of {:x}", alarm.alarm(), alarm.member_id)?;
    }
    Ok(())
}

/// Responses of the v2 API for several users, also those that are refused.
fn v2(endpoint: &str, lines: &mut String) -> std::fmt::Result {
    const ROOT: &str = "root:secret";
    let gets = [
        (ROOT, "keys/?recursive=true&sorted=true"),
        ("", "keys/?recursive=true&sorted=true"),
        ("alice:wonder", "keys/?recursive=true&sorted=true"),
        ("alice:wrong", "keys/?recursive=true&sorted=true"),
        (ROOT, "keys/dir/_hidden"),
        (ROOT, "keys/ttl"),
        (ROOT, "keys/missing"),
        (ROOT, "auth/enable"),
        (ROOT, "auth/users"),
        (ROOT, "auth/roles"),
        (ROOT, "auth/users/alice"),
        (ROOT, "auth/roles/ops"),
        (ROOT, "auth/roles/guest"),
        (ROOT, "keys/message?wait=true&waitIndex=5"),
    ];
    let puts = [("", "keys/x?value=1"), ("alice:wonder", "keys/x?value=1")];
    let requests = gets.map(|(user, path)| ("GET", user, path));
    for (method, user, path) in
        requests.into_iter().chain(puts.map(|(user, path)| ("PUT", user, path)))
    {
        let credentials = format!("Basic {}", BASE64_STANDARD.encode(user));
        let headers: &[_] =
            if user.is_empty() { &[] } else { &[("Authorization", credentials.as_str())] };
        let path = format!("/v2/{path}");
        let request = http::RawRequest { method, path: &path, headers, body: b"" };
        let answer = http::exchange(endpoint, STOP_TIMEOUT, &request).expect("an answer");
        let mut body: Value = serde_json::from_str(&answer.body).expect("JSON");
        forget_time_left(&mut body);
        writeln!(lines, "{method} {path} by {user:?}: {} {body}", answer.status)?;
    }
    Ok(())
}

/// Removes the remaining seconds of TTLs, which differ between runs. The time of expiry stays.
fn forget_time_left(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.remove("ttl");
            fields.values_mut().for_each(forget_time_left);
        }
        Value::Array(values) => values.iter_mut().for_each(forget_time_left),
        _ => {}
    }
}
