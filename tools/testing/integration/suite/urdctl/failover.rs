//! Unreachable endpoints, broken connections, and dead members.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use super::{Running, urdctl};
use crate::harness::{Cluster, Program, SETTLE_TIMEOUT, Server, ports, wait_for, wait_until};

fn nobody() -> String {
    format!("127.0.0.1:{}", ports::free())
}

#[test]
fn an_unreachable_endpoint_is_reported_and_skipped() {
    let server = Server::start_fresh(Program::Subject);
    let dead = nobody();
    let both = format!("{dead},{}", server.endpoint());
    let put = urdctl(&both, &["put", "a", "1", "-w", "json"]);
    let answer: serde_json::Value = serde_json::from_str(&put.expect(0)).expect("JSON");
    assert_eq!(answer["header"]["revision"], 2);
    let warning = format!(
        "warning: {dead} is unreachable (connection refused); continuing with {}",
        server.endpoint()
    );
    assert_eq!(put.stderr().trim_end(), warning);
    assert_eq!(urdctl(&both, &["get", "a"]).expect(0), "a\n1\n");
    // The put was applied once.
    let get = urdctl(&server.endpoint(), &["get", "a", "-w", "json"]).expect(0);
    let answer: serde_json::Value = serde_json::from_str(&get).expect("JSON");
    assert_eq!(
        (&answer["header"]["revision"], &answer["kvs"][0]["version"]),
        (&2.into(), &1.into())
    );
}

#[test]
fn the_error_names_all_unreachable_endpoints() {
    let one = nobody();
    let other = nobody();
    let both = format!("{one},{other}");
    for command in [&["get", "a"][..], &["put", "a", "1"], &["watch", "a"], &["lease", "list"]] {
        let mut arguments = command.to_vec();
        arguments.push("--dial-timeout=300ms");
        let printed = urdctl(&both, &arguments);
        assert_ne!(printed.code, Some(0), "{command:?}");
        assert_eq!(printed.stdout(), "");
        for dead in [&one, &other] {
            let named = format!("{dead} is unreachable (connection refused)");
            assert!(printed.stderr().contains(&named), "{command:?}: {}", printed.stderr());
        }
    }
}

#[test]
fn endpoint_commands_use_each_endpoint() {
    let server = Server::start_fresh(Program::Subject);
    let dead = nobody();
    let both = format!("{dead},{}", server.endpoint());
    for command in ["health", "status", "hashkv"] {
        let printed = urdctl(&both, &["endpoint", command]);
        assert_eq!(printed.code, Some(1), "{command}: {}", printed.stderr());
        assert!(
            printed.stdout().starts_with(&server.endpoint()),
            "{command}: {}",
            printed.stdout()
        );
        assert!(printed.stderr().contains(&dead), "{command}: {}", printed.stderr());
    }
    let printed = urdctl(&both, &["defrag"]);
    assert_eq!(printed.code, Some(1));
    assert!(printed.stderr().starts_with(&format!("Failed to defragment etcd member[{dead}]")));
    assert!(printed.stdout().starts_with("Finished defragmenting etcd member["));
}

#[test]
fn the_leader_is_found_while_a_member_is_down() {
    let server = Server::start_fresh(Program::Subject);
    let dead = nobody();
    let leader = server.endpoint();
    for endpoints in [format!("{dead},{leader}"), format!("{leader},{dead}")] {
        let printed = urdctl(&endpoints, &["move-leader", "1234"]);
        assert!(printed.stderr().contains("bad leader transferee"), "{}", printed.stderr());
    }
    let printed = urdctl(&dead, &["move-leader", "1234", "--dial-timeout=300ms"]);
    assert!(printed.stderr().contains(&format!("{dead} is unreachable")), "{}", printed.stderr());
}

/// Forwards connections to a server. Cuts one after the request that contains `word`: the server
/// gets the request, and the client gets no response.
fn proxy_that_breaks_behind(word: &'static str, server: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = listener.local_addr().expect("an address").to_string();
    let server = server.to_owned();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (Ok(mut client), Ok(mut server)) = (client, TcpStream::connect(&server)) else {
                return;
            };
            let (Ok(mut back), Ok(mut answers)) = (client.try_clone(), server.try_clone()) else {
                return;
            };
            std::thread::spawn(move || std::io::copy(&mut answers, &mut back));
            std::thread::spawn(move || {
                let mut bytes = [0; 4096];
                while let Ok(length @ 1..) = client.read(&mut bytes) {
                    let chunk = &bytes[..length];
                    if chunk.windows(word.len()).any(|window| window == word.as_bytes()) {
                        // First this side, so that no response can pass.
                        client.shutdown(Shutdown::Both).ok();
                        server.write_all(chunk).ok();
                        return;
                    }
                    if server.write_all(chunk).is_err() {
                        return;
                    }
                }
            });
        }
    });
    address
}

#[test]
fn an_interrupted_change_is_not_repeated() {
    let server = Server::start_fresh(Program::Subject);
    let broken = proxy_that_breaks_behind("poison", &server.endpoint());
    let both = format!("{broken},{}", server.endpoint());
    let put = urdctl(&both, &["put", "a", "poison"]);
    assert_eq!(put.code, Some(1), "{}", put.stderr());
    for word in [&broken[..], "it is not known whether the change was made"] {
        assert!(put.stderr().contains(word), "{}", put.stderr());
    }
    // The change was applied once.
    let version = wait_for("the change", SETTLE_TIMEOUT, || {
        let json = urdctl(&server.endpoint(), &["get", "a", "-w", "json"]).expect(0);
        let answer: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        answer["kvs"][0]["version"].as_i64()
    });
    assert_eq!(version, 1);
    // A read is repeated at the next endpoint.
    urdctl(&server.endpoint(), &["put", "poisoned", "2"]).expect(0);
    let get = urdctl(&both, &["get", "poisoned"]);
    assert_eq!(get.expect(0), "poisoned\n2\n");
    assert!(get.stderr().contains(&format!("{broken} does not respond")), "{}", get.stderr());
}

#[test]
fn a_watch_that_breaks_at_once_goes_to_the_next_endpoint() {
    let server = Server::start_fresh(Program::Subject);
    urdctl(&server.endpoint(), &["put", "poisoned", "1"]).expect(0);
    let broken = proxy_that_breaks_behind("poison", &server.endpoint());
    let both = format!("{broken},{}", server.endpoint());
    let watch = Running::urdctl(&both, &["watch", "poisoned", "--rev=1"]);
    assert_eq!(watch.lines(3), ["PUT", "poisoned", "1"]);
}

#[test]
fn a_paused_server_is_skipped() {
    let paused = Server::start_fresh(Program::Subject);
    let server = Server::start_fresh(Program::Subject);
    paused.signal(rustix::process::Signal::STOP);
    let both = format!("{},{}", paused.endpoint(), server.endpoint());
    let put = urdctl(&both, &["put", "a", "1", "--dial-timeout=3s"]);
    paused.signal(rustix::process::Signal::CONT);
    assert_eq!(put.expect(0), "OK\n");
    let named = format!("{} is unreachable (no response within 3s)", paused.endpoint());
    assert!(put.stderr().contains(&named), "{}", put.stderr());
    assert_eq!(urdctl(&server.endpoint(), &["get", "a"]).expect(0), "a\n1\n");
    assert_eq!(urdctl(&paused.endpoint(), &["get", "a"]).expect(0), "");
}

#[test]
fn commands_survive_the_death_of_members() {
    let mut cluster = Cluster::start(Program::Subject, 3, &[]);
    let endpoints = cluster.endpoints().join(",");
    urdctl(&endpoints, &["put", "a", "1"]).expect(0);
    let watch = Running::urdctl(&endpoints, &["watch", "a", "--rev=1"]);
    assert_eq!(watch.lines(3), ["PUT", "a", "1"]);
    let first = cluster.names()[0].clone();
    cluster.kill(&first);
    watch.complaint("it continues");
    // Without a leader a put waits. Reading the new key shows when there is one.
    wait_until("a new leader", SETTLE_TIMEOUT, || {
        urdctl(&endpoints, &["get", "a"]).code == Some(0)
    });
    urdctl(&endpoints, &["put", "a", "2"]).expect(0);
    assert_eq!(watch.lines(3), ["PUT", "a", "2"]);
    urdctl(&endpoints, &["put", "a", "3"]).expect(0);
    assert_eq!(watch.lines(3), ["PUT", "a", "3"]);
    let members = urdctl(&endpoints, &["member", "list", "--consistency=s"]).expect(0);
    assert_eq!(members.lines().count(), 3);
}
