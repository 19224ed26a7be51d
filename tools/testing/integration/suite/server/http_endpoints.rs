//! The HTTP/1.1 endpoints, compared with etcd 3.4, or with 3.7's texts if 3.4 does not have them.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::harness::{Program, Server, http, only_urd};

fn get(server: &Server, path: &str) -> http::Answer {
    http::get(&server.endpoint(), path).unwrap_or_else(|error| panic!("GET {path}: {error}"))
}

fn json(answer: &http::Answer) -> Value {
    serde_json::from_str(&answer.body).unwrap_or_else(|error| panic!("{error}: {answer:?}"))
}

fn keys(value: &Value) -> BTreeSet<String> {
    value.as_object().expect("a JSON object").keys().cloned().collect()
}

#[test]
#[ignore = "needs etcd"]
fn version_and_health_have_etcds_shape() {
    let etcd = Server::start_fresh(Program::Etcd);
    let subject = Server::start_fresh(Program::Subject);
    for path in ["/version", "/health"] {
        let expected = get(&etcd, path);
        let found = get(&subject, path);
        assert_eq!((found.status, expected.status), (200, 200), "{path}");
        let expected_keys = keys(&json(&expected));
        let found_keys = keys(&json(&found));
        assert!(
            expected_keys.is_subset(&found_keys),
            "{path}: {expected_keys:?}, found {found_keys:?}"
        );
    }
    assert_eq!(json(&get(&subject, "/health"))["health"], "true");
}

#[test]
#[ignore = "needs etcd"]
fn methods_and_types_are_etcds() {
    let etcd = Server::start_fresh(Program::Etcd);
    let subject = Server::start_fresh(Program::Subject);
    let paths =
        ["/health", "/health/", "/version", "/metrics", "/debug/vars", "/debug", "/nothing"];
    for path in paths {
        for method in ["GET", "HEAD", "POST", "PUT"] {
            let ask = |server: &Server| {
                let answer = http::request(&server.endpoint(), method, path).expect("an answer");
                let names = ["content-type", "allow", "x-content-type-options"];
                let headers = names.map(|name| answer.header(name).map(str::to_owned));
                let refusal = if answer.status == 200 { None } else { Some(answer.body) };
                (answer.status, headers, refusal)
            };
            let expected = ask(&etcd);
            assert_eq!(ask(&subject), expected, "{method} {path}");
        }
    }
}

#[test]
#[ignore = "needs etcd"]
fn variables_are_those_of_etcd_but_gos_memory() {
    let etcd = Server::start_fresh(Program::Etcd);
    let subject = Server::start_fresh(Program::Subject);
    let expected = json(&get(&etcd, "/debug/vars"));
    let found = json(&get(&subject, "/debug/vars"));
    let mut names = keys(&expected);
    names.remove("memstats");
    assert!(names.is_subset(&keys(&found)), "{names:?}, found {:?}", keys(&found));
    let command = found["cmdline"].as_array().expect("an array");
    assert!(command.iter().any(|argument| argument == "--name=member"), "{command:?}");
    assert!(found["file_descriptor_limit"].as_u64() > Some(100), "{found}");
    let raft = &found["raft.status"];
    assert_eq!((&raft["raftState"], &raft["lead"]), (&Value::from("StateLeader"), &raft["id"]));
    assert!(raft["applied"].as_u64() > Some(0) && raft["term"].as_u64() > Some(0), "{raft}");
}

#[test]
fn version_is_etcd_3_7_and_names_urd() {
    if only_urd("it is another version") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let answer = get(&server, "/version");
    assert_eq!(answer.header("content-type"), Some("application/json"));
    let version = json(&answer);
    assert_eq!(version["etcdserver"], "3.7.1");
    assert_eq!(version["etcdcluster"], "3.7.0");
    assert!(version["urd"].is_string(), "{version}");
    assert_eq!(get(&server, "/health").body.trim_end(), r#"{"health":"true","reason":""}"#);
    assert_eq!(get(&server, "/health?serializable=true&exclude=NOSPACE").status, 200);
}

#[test]
fn livez_and_readyz_answer_as_etcd_3_7() {
    if only_urd("3.4.23 has neither") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let expected: &[(&str, &[&str])] = &[
        ("/livez", &["ok"]),
        ("/readyz", &["ok"]),
        ("/livez/serializable_read", &["ok"]),
        ("/readyz/data_corruption", &["ok"]),
        ("/readyz/serializable_read", &["ok"]),
        ("/readyz/linearizable_read", &["ok"]),
        ("/readyz/non_learner", &["ok"]),
        ("/livez?verbose", &["[+]serializable_read ok", "ok"]),
        ("/livez?exclude=serializable_read&verbose=true", &["ok"]),
        (
            "/readyz?verbose",
            &[
                "[+]data_corruption ok",
                "[+]linearizable_read ok",
                "[+]non_learner ok",
                "[+]serializable_read ok",
                "ok",
            ],
        ),
        (
            "/readyz?verbose&exclude=linearizable_read&exclude=non_learner",
            &["[+]data_corruption ok", "[+]serializable_read ok", "ok"],
        ),
        ("/readyz?exclude=no_such_check", &["ok"]),
        ("/readyz/linearizable_read?verbose", &["[+]linearizable_read ok", "ok"]),
        ("/readyz/disk_space?verbose", &["[+]disk_space ok", "ok"]),
    ];
    for (path, lines) in expected {
        let answer = get(&server, path);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        assert_eq!(answer.header("content-type"), Some("text/plain; charset=utf-8"), "{path}");
        assert_eq!(answer.header("x-content-type-options"), Some("nosniff"), "{path}");
        assert!(answer.body.ends_with("ok\n"), "{path}: {:?}", answer.body);
        // etcd prints the checks in the order of a Go map.
        let mut found: Vec<&str> = answer.body.lines().collect();
        found.sort_unstable();
        assert_eq!(&found, lines, "{path}");
    }
    let answer = http::request(&server.endpoint(), "POST", "/readyz").expect("an answer");
    assert_eq!((answer.status, answer.header("allow")), (405, Some("GET")), "{answer:?}");
    assert_eq!(get(&server, "/readyz/no_such_check").status, 404);
    let answer = get(&server, "//readyz?verbose");
    assert_eq!((answer.status, answer.header("location")), (307, Some("/readyz?verbose")));
}
