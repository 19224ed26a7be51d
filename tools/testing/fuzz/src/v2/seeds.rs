//! Initial inputs: the requests of etcd's v2 client, and states of a member.

use fastrand::Rng;
use urd_proto::etcdserverpb::AlarmRequest;
use urd_store::command::Command;
use urd_store::v2::{AUTH_ENABLED, AUTH_IS_ENABLED, V2Request, WriteAction};

use super::dictionary::AUTHORIZATIONS;
use super::request::RequestParts;
use super::step::{InputStep, encode, state, who};

const FORM: &str = "application/x-www-form-urlencoded";
const JSON: &str = "application/json";
const ROOT: &str = AUTHORIZATIONS[0];
const ALICE: &str = AUTHORIZATIONS[1];

/// Requests of etcdctl: method, target, authorization, content type and body.
type Sent = (&'static str, &'static str, &'static str, &'static str, &'static str);

const KEYS: &[Sent] = &[
    ("PUT", "/v2/keys/dir/b", "", FORM, "value=a+value"),
    ("GET", "/v2/keys/dir/b?quorum=false&recursive=false&sorted=false", "", "", ""),
    ("PUT", "/v2/keys/t", "", FORM, "ttl=60&value=x"),
    ("PUT", "/v2/keys/m?prevExist=false", "", FORM, "value=v"),
    ("POST", "/v2/keys/q", "", FORM, "value=v"),
    ("PUT", "/v2/keys/new?dir=true&prevExist=false", "", FORM, ""),
    ("PUT", "/v2/keys/dir2?dir=true", "", FORM, "ttl=30"),
    ("PUT", "/v2/keys/a?prevExist=true", "", FORM, "value=w"),
    ("PUT", "/v2/keys/dir?dir=true&prevExist=true", "", FORM, "ttl=9"),
    ("PUT", "/v2/keys/a?prevValue=v", "", FORM, "value=z"),
    ("PUT", "/v2/keys/a?prevIndex=5", "", FORM, "value=y"),
    ("PUT", "/v2/keys/a?prevExist=true", "", FORM, "refresh=true&ttl=5"),
    ("GET", "/v2/keys/?quorum=false&recursive=true&sorted=true", "", "", ""),
    ("GET", "/v2/keys/a?quorum=true&recursive=false&sorted=false", "", "", ""),
    ("DELETE", "/v2/keys/a?prevValue=v", "", FORM, ""),
    ("DELETE", "/v2/keys/empty?dir=true", "", FORM, ""),
    ("DELETE", "/v2/keys/dir?recursive=true", "", FORM, ""),
];

const WATCHES: &[Sent] = &[
    ("GET", "/v2/keys/dir?recursive=true&wait=true&waitIndex=5", "", "", ""),
    ("GET", "/v2/keys/a?recursive=false&wait=true&waitIndex=0", "", "", ""),
    ("GET", "/v2/keys/?recursive=true&wait=true&stream=true", "", "", ""),
];

const MEMBERS: &[Sent] = &[
    ("GET", "/v2/members", "", "", ""),
    ("GET", "/v2/members/leader", "", "", ""),
    ("GET", "/v2/machines", "", "", ""),
    ("GET", "/v2/stats/store", "", "", ""),
    ("POST", "/v2/members", "", JSON, "{\"peerURLs\":[\"http://127.0.0.1:9\"]}"),
    ("PUT", "/v2/members/2", "", JSON, "{\"peerURLs\":[\"http://127.0.0.1:8\"]}"),
    ("DELETE", "/v2/members/3", "", "", ""),
];

const AUTH: &[Sent] = &[
    (
        "PUT",
        "/v2/auth/users/new",
        "",
        JSON,
        "{\"user\":\"new\",\"password\":\"pw\",\"roles\":null}",
    ),
    (
        "PUT",
        "/v2/auth/roles/s",
        "",
        JSON,
        "{\"role\":\"s\",\"permissions\":{\"kv\":{\"read\":null,\"write\":null}}}",
    ),
    (
        "PUT",
        "/v2/auth/roles/r",
        ROOT,
        JSON,
        "{\"role\":\"r\",\"permissions\":{\"kv\":{\"read\":null,\"write\":null}},\
         \"grant\":{\"kv\":{\"read\":[\"/foo*\"],\"write\":[\"/foo*\"]}},\"revoke\":null}",
    ),
    (
        "PUT",
        "/v2/auth/roles/r",
        ROOT,
        JSON,
        "{\"role\":\"r\",\"permissions\":{\"kv\":{\"read\":null,\"write\":null}},\
         \"grant\":null,\"revoke\":{\"kv\":{\"read\":[],\"write\":[\"/open/*\"]}}}",
    ),
    (
        "PUT",
        "/v2/auth/users/alice",
        ROOT,
        JSON,
        "{\"user\":\"alice\",\"roles\":null,\"grant\":[\"guest\"]}",
    ),
    (
        "PUT",
        "/v2/auth/users/alice",
        ROOT,
        JSON,
        "{\"user\":\"alice\",\"roles\":null,\"revoke\":[\"r\"]}",
    ),
    ("PUT", "/v2/auth/users/alice", ROOT, JSON, "{\"user\":\"alice\",\"password\":\"other\"}"),
    ("PUT", "/v2/keys/open/x", ALICE, FORM, "value=1"),
    ("GET", "/v2/keys/?recursive=true", ROOT, "", ""),
    ("GET", "/v2/auth/users", ROOT, JSON, ""),
    ("GET", "/v2/auth/users/alice", ROOT, "", ""),
    ("GET", "/v2/auth/roles", ROOT, JSON, ""),
    ("GET", "/v2/auth/roles/r", ROOT, "", ""),
    ("DELETE", "/v2/auth/users/alice", ROOT, "", ""),
    ("DELETE", "/v2/auth/roles/r", ROOT, "", ""),
    ("GET", "/v2/auth/enable", "", "", ""),
    ("PUT", "/v2/auth/enable", "", "", ""),
    ("DELETE", "/v2/auth/enable", ROOT, "", ""),
];

fn sent((method, target, authorization, kind, body): &Sent) -> Vec<u8> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut headers = vec![("Host", "127.0.0.1:2379"), ("User-Agent", "Go-http-client/1.1")];
    let more = [("Authorization", *authorization), ("Content-Type", *kind)];
    headers.extend(more.into_iter().filter(|(_, value)| !value.is_empty()));
    headers.push(("Accept-Encoding", "gzip"));
    let headers = headers.into_iter().map(|(name, value)| (name.into(), value.into()));
    let request = RequestParts {
        method: (*method).into(),
        path: path.into(),
        query: query.into(),
        version: "HTTP/1.1".into(),
        headers: headers.collect(),
        body: (*body).into(),
    };
    request.encode()
}

/// Returns a random request.
pub(super) fn request(random: &mut Rng) -> Vec<u8> {
    let group = [KEYS, KEYS, WATCHES, MEMBERS, AUTH][random.usize(..5)];
    sent(&group[random.usize(..group.len())])
}

/// Returns inputs with single requests and with sequences of them.
pub(super) fn all() -> Vec<Vec<u8>> {
    let groups = [KEYS, WATCHES, MEMBERS, AUTH];
    let step = |who: u8| move |request: &Sent| InputStep { who, bytes: sent(request) };
    let mut seeds = Vec::new();
    for request in groups.into_iter().flatten() {
        let is_judged = AUTH.contains(request);
        seeds.push(encode(if is_judged { state::AUTH } else { 0 }, &[step(0)(request)]));
    }
    for group in groups {
        seeds.push(encode(0, &group.iter().map(step(0)).collect::<Vec<_>>()));
    }
    let time = InputStep { who: who::TIME, bytes: vec![100, 0] };
    let mut waits: Vec<InputStep> =
        WATCHES.iter().zip(1..).map(|(request, connection)| step(connection)(request)).collect();
    waits.extend(KEYS.iter().map(step(0)));
    waits.push(time);
    seeds.push(encode(0, &waits));
    waits.truncate(WATCHES.len() + 1);
    for (state, who) in [(state::NO_SPACE, 0), (state::CORRUPT, 0), (state::AUTH, who::LEAVES)] {
        waits.last_mut().expect("steps").who = who;
        seeds.push(encode(state, &waits));
    }
    // Requests in pieces, and several requests together.
    let first = sent(&KEYS[0]);
    let second = sent(&KEYS[1]);
    let wire = [&first[..], &second[..]].concat();
    let pieces =
        wire.chunks(wire.len() / 3).map(|bytes| InputStep { who: 0, bytes: bytes.to_vec() });
    seeds.push(encode(0, &pieces.collect::<Vec<_>>()));
    let chunked = "PUT /v2/keys/a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\
                   Content-Type: application/x-www-form-urlencoded\r\n\r\n7\r\nvalue=x\r\n0\r\n\r\n";
    let old = "GET /v2/keys/a?wait=true HTTP/1.0\r\n\r\n";
    for text in [chunked, old] {
        seeds.push(encode(
            0,
            &[InputStep { who: 0, bytes: text.as_bytes().to_vec() }, step(1)(&KEYS[7])],
        ));
    }
    seeds
}

/// Returns the commands that a member in this state has applied.
pub(super) fn commands(state: u8) -> Vec<Command> {
    const SECOND: i64 = 1_000_000_000;
    const NOW: i64 = 1_700_000_000 * SECOND;
    let change = |path: &str, value: &str, seconds: Option<i64>| V2Request {
        action: WriteAction::Set.into(),
        path: path.to_owned(),
        value: value.to_owned().into(),
        expiration: seconds.map(|seconds| NOW + seconds * SECOND),
        now: NOW,
        history: 20,
        ..V2Request::default()
    };
    let directory = |path: &str| V2Request { dir: true, ..change(path, "", None) };
    let mut changes = vec![
        change("/a", "v", None),
        change("/dir/b", "w", Some(50)),
        change("/dir/sub/c", "", None),
        directory("/empty"),
        change("/_hidden/x", "h", None),
        change("/open/x", "o", Some(5000)),
    ];
    if state & self::state::AUTH != 0 {
        let records = [
            ("/users/root", format!(r#"{{"user":"root","password":"{PW}","roles":["root"]}}"#)),
            ("/users/alice", format!(r#"{{"user":"alice","password":"{SECRET}","roles":["r"]}}"#)),
            ("/roles/r", role("r", r#"["/open/*","/dir/*"]"#, r#"["/open/*"]"#)),
            ("/roles/guest", role("guest", r#"["/a"]"#, "null")),
            (AUTH_ENABLED, AUTH_IS_ENABLED.to_owned()),
        ];
        let records = records.iter().map(|(path, text)| change(path, text, None));
        changes.extend(records.map(|record| V2Request { auth: true, ..record }));
    }
    let mut commands: Vec<Command> = changes.into_iter().map(Command::V2).collect();
    for (bit, alarm) in [(self::state::NO_SPACE, 1), (self::state::CORRUPT, 2)] {
        if state & bit != 0 {
            commands.push(Command::Alarm(AlarmRequest { action: 1, member_id: 1, alarm }));
        }
    }
    commands
}

fn role(name: &str, read: &str, write: &str) -> String {
    format!(r#"{{"role":"{name}","permissions":{{"kv":{{"read":{read},"write":{write}}}}}}}"#)
}

/// The hash of `pw` with the lowest cost.
const PW: &str = "$2b$04$abcdefghijklmnopqrstuuyvPXIbu7xe6/CED2DzX8z6Si09MlzlW";
/// The hash of `secret`.
const SECRET: &str = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";
