//! Streams through the gateway.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::{ANSWER_TIMEOUT, mask, post};
use crate::harness::{Launch, Program, Server, only_urd, test_both_servers, wait_until};

/// A request with a chunked body that stays open.
struct Conversation {
    stream: BufReader<TcpStream>,
}

impl Conversation {
    fn open(endpoint: &str, path: &str) -> Self {
        let mut stream = TcpStream::connect(endpoint).expect("connect");
        stream.set_read_timeout(Some(ANSWER_TIMEOUT)).expect("set a timeout");
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: {endpoint}\r\nTransfer-Encoding: chunked\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).expect("send a head");
        Self { stream: BufReader::new(stream) }
    }

    fn send(&mut self, json: &str) {
        let chunk = format!("{:x}\r\n{json}\r\n", json.len());
        self.stream.get_mut().write_all(chunk.as_bytes()).expect("send a chunk");
    }

    /// Ends the body.
    fn end(&mut self) {
        self.stream.get_mut().write_all(b"0\r\n\r\n").expect("send the last chunk");
    }

    /// The status line.
    fn head(&mut self) -> String {
        let mut status = String::new();
        self.stream.read_line(&mut status).expect("a status");
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            self.stream.read_line(&mut line).expect("a header");
        }
        status.trim_end().to_owned()
    }

    /// The next chunk of the response.
    fn next(&mut self) -> String {
        let mut line = String::new();
        self.stream.read_line(&mut line).expect("a chunk's length");
        let length = usize::from_str_radix(line.trim(), 16).expect("a chunk's length");
        let mut chunk = vec![0; length + 2];
        self.stream.read_exact(&mut chunk).expect("a chunk");
        chunk.truncate(length);
        mask(&String::from_utf8(chunk).expect("JSON"))
    }
}

fn header(revision: u32) -> String {
    format!(r#""header":{{"cluster_id":"","member_id":"","revision":"{revision}","raft_term":""}}"#)
}

fn line(text: &str) -> String {
    format!("{{\"result\":{{{text}}}}}\n")
}

/// The event of a put of the key `a`.
fn put(revision: u32, version: u32) -> String {
    let kv = format!(
        r#"{{"key":"YQ==","create_revision":"2","mod_revision":"{revision}","version":"{version}","value":"MQ=="}}"#
    );
    line(&format!(r#"{},"events":[{{"kv":{kv}}}]"#, header(revision)))
}

fn a_watch_continues_after_the_end_of_its_body(program: Program) {
    let server = Server::start_fresh(program);
    let endpoint = server.endpoint();
    let mut watch = Conversation::open(&endpoint, "/v3/watch");
    watch
        .send(r#"{"create_request":{"key":"YQ=="}}{"create_request":{"key":"Yg==","watch_id":7}}"#);
    watch.end();
    assert_eq!(watch.head(), "HTTP/1.1 200 OK");
    let created = line(&format!(r#"{},"created":true"#, header(1)));
    assert_eq!(watch.next(), created, "{program:?}");
    let created = line(&format!(r#"{},"watch_id":"7","created":true"#, header(1)));
    assert_eq!(watch.next(), created, "{program:?}");
    for (revision, version) in [(2, 1), (3, 2)] {
        post(&endpoint, "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#);
        assert_eq!(watch.next(), put(revision, version), "{program:?}");
    }
}

/// In etcd the response waits for the end of the body, except over HTTP/2 or a websocket.
#[test]
fn a_watch_accepts_requests_during_its_response() {
    if only_urd("etcd answers no request before its body ends") {
        return;
    }
    let server = Server::start_fresh(Program::Subject);
    let endpoint = server.endpoint();
    let mut watch = Conversation::open(&endpoint, "/v3/watch");
    watch.send(r#"{"create_request":{"key":"YQ=="}}"#);
    assert_eq!(watch.head(), "HTTP/1.1 200 OK");
    watch.next();
    post(&endpoint, "/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#);
    assert_eq!(watch.next(), put(2, 1));
    watch.send(r#"{"create_request":{"key":"Yg==","watch_id":"7"}}"#);
    assert_eq!(watch.next(), line(&format!(r#"{},"watch_id":"7","created":true"#, header(2))));
    watch.send(r#"{"cancel_request":{"watch_id":"7"}}"#);
    assert_eq!(watch.next(), line(&format!(r#"{},"watch_id":"7","canceled":true"#, header(2))));
}

/// etcd3gw parses each chunk as one message.
#[test]
fn each_message_is_one_chunk_whatever_its_size_and_the_memory_limit() {
    if only_urd("etcd has no memory limit") {
        return;
    }
    let server = Launch::new(Program::Subject).argument("--memory-limit=64MiB").start();
    let endpoint = server.endpoint();
    let create = r#"{"create_request":{"key":"YQ==","range_end":"Yg==","prev_kv":true}}"#;
    let mut watch = Conversation::open(&endpoint, "/v3/watch");
    watch.send(create);
    watch.head();
    watch.next();
    let mut event_counts = || {
        let message: serde_json::Value = serde_json::from_str(&watch.next()).expect("whole JSON");
        message["result"]["events"].as_array().expect("events").len()
    };
    // Each put is encoded at once, whereas the deletion is read in parts.
    let value = "QUJD".repeat(250_000);
    for key in ["YTE=", "YTI=", "YTM=", "YTQ="] {
        post(&endpoint, "/v3/kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#));
        assert_eq!(event_counts(), 1);
    }
    post(&endpoint, "/v3/kv/deleterange", r#"{"key":"YQ==","range_end":"Yg=="}"#);
    post(&endpoint, "/v3/kv/put", r#"{"key":"YQ=="}"#);
    assert_eq!([event_counts(), event_counts()], [4, 1]);
}

fn an_observer_gets_the_leader(program: Program) {
    let server = Server::start_fresh(program);
    let endpoint = server.endpoint();
    post(&endpoint, "/v3/lease/grant", r#"{"TTL":"5000","ID":"77"}"#);
    let mut observer = Conversation::open(&endpoint, "/v3/election/observe");
    observer.send(r#"{"name":"ZQ=="}"#);
    observer.end();
    post(&endpoint, "/v3/election/campaign", r#"{"name":"ZQ==","lease":"77","value":"dg=="}"#);
    assert_eq!(observer.head(), "HTTP/1.1 200 OK");
    let line = observer.next();
    let kv = r#""kv":{"key":"ZS80ZA==","create_revision":"2","mod_revision":"2","version":"1","value":"dg==","lease":"77"}"#;
    assert!(
        line.starts_with("{\"result\":{\"header\":") && line.contains(kv),
        "{program:?}: {line}"
    );
}

#[test]
fn a_watch_ends_with_its_client() {
    let server = Server::start_fresh(Program::Subject);
    let endpoint = server.endpoint();
    let watchers = || crate::harness::http::metric(&endpoint, "etcd_debugging_mvcc_watcher_total");
    let mut watch = Conversation::open(&endpoint, "/v3/watch");
    watch.send(r#"{"create_request":{"key":"YQ=="}}"#);
    watch.end();
    watch.head();
    watch.next();
    wait_until("the watcher to be counted", ANSWER_TIMEOUT, || watchers() == 1.0);
    drop(watch);
    wait_until("the watcher to be gone", ANSWER_TIMEOUT, || watchers() == 0.0);
}

test_both_servers!(a_watch_continues_after_the_end_of_its_body, an_observer_gets_the_leader);
