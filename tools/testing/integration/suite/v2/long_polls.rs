//! Long polls: each must end with its event, and abandoned ones must be removed.

use std::time::{Duration, Instant};

use super::pair::{ANSWER_TIMEOUT, Pair, PairRequest, index, set};
use crate::harness::http::Poll;
use crate::harness::{Launch, Program, Server, wait_until};

const MANY: usize = 1000;

fn start() -> Server {
    Launch::new(Program::Subject).argument("--enable-v2=true").start()
}

fn open(endpoint: &str, path: &str) -> Poll {
    Poll::open(endpoint, path, ANSWER_TIMEOUT).unwrap_or_else(|error| panic!("GET {path}: {error}"))
}

fn watchers(endpoint: &str) -> usize {
    let counted = PairRequest::new("GET", "/v2/stats/store").send(endpoint);
    let counted: serde_json::Value = serde_json::from_str(&counted.body).expect("JSON");
    let watchers = counted["watchers"].as_u64().expect("a number");
    usize::try_from(watchers).expect("a small number")
}

fn until_watchers(endpoint: &str, count: usize) {
    wait_until("so many who wait", ANSWER_TIMEOUT, || watchers(endpoint) == count);
}

/// One set ends a thousand long polls for its key.
#[test]
fn one_set_ends_a_thousand_long_polls() {
    crate::harness::process::allow_many_files();
    let server = start();
    let endpoint = server.endpoint();
    let mut polls: Vec<Poll> =
        (0..MANY).map(|_| open(&endpoint, "/v2/keys/bell?wait=true")).collect();
    until_watchers(&endpoint, MANY);
    // A change of another key ends none.
    set(&endpoint, "/other", "x");
    assert_eq!(watchers(&endpoint), MANY);

    let begin = Instant::now();
    let rung = index(&set(&endpoint, "/bell", "ding"));
    let expected = format!(
        "{{\"action\":\"set\",\"node\":{{\"key\":\"/bell\",\"value\":\"ding\",\
         \"modifiedIndex\":{rung},\"createdIndex\":{rung}}}}}\n"
    );
    for poll in &mut polls {
        assert_eq!(poll.next().expect("an event").as_deref(), Some(expected.as_str()));
    }
    println!("the last of {MANY} got its event {:?} after the set was sent", begin.elapsed());
    for poll in &mut polls {
        assert_eq!(poll.next().expect("an end"), None);
    }
    until_watchers(&endpoint, 0);
}

/// With and without events.
#[test]
fn abandoned_long_polls_are_removed() {
    let server = start();
    let endpoint = server.endpoint();
    let polls: Vec<Poll> = (0..20)
        .map(|nth| open(&endpoint, &format!("/v2/keys/k?wait=true&stream={}", nth % 2 == 0)))
        .collect();
    until_watchers(&endpoint, 20);
    drop(polls);
    until_watchers(&endpoint, 0);
}

/// A stream has every event in order, also past ones.
#[test]
fn a_stream_has_all_events() {
    let server = start();
    let endpoint = server.endpoint();
    let first = index(&set(&endpoint, "/k/0", "0"));
    let path = format!("/v2/keys/k?wait=true&recursive=true&stream=true&waitIndex={first}");
    let mut poll = open(&endpoint, &path);
    // Many more than the server keeps for a client that does not read.
    for nth in 1..300 {
        set(&endpoint, &format!("/k/{nth}"), &nth.to_string());
    }
    // For a past index, etcd sends only the first event.
    let received = if crate::harness::subject_is_etcd() { 1 } else { 300 };
    for nth in 0..received {
        let event = poll.next().expect("an event").expect("a stream does not end");
        assert!(event.contains(&format!("\"key\":\"/k/{nth}\"")), "{nth}: {event}");
    }
}

/// Events are kept across a restart, unlike in etcd.
#[test]
fn events_before_a_restart_are_kept() {
    if crate::harness::only_urd("its history is in the tree") {
        return;
    }
    let mut server = start();
    let endpoint = server.endpoint();
    let happened = index(&set(&endpoint, "/k", "before"));
    server.kill();
    server.restart();
    let endpoint = server.endpoint();
    let mut poll = open(&endpoint, &format!("/v2/keys/k?wait=true&waitIndex={happened}"));
    let event = poll.next().expect("an event").expect("one event");
    assert!(event.contains("\"value\":\"before\""), "{event}");
}

/// An orderly stop ends long polls at once.
#[test]
fn a_stop_ends_long_polls() {
    let mut server = start();
    let endpoint = server.endpoint();
    let mut polls: Vec<Poll> =
        (0..10).map(|_| open(&endpoint, "/v2/keys/k?wait=true&stream=true")).collect();
    until_watchers(&endpoint, polls.len());
    server.signal(rustix::process::Signal::TERM);
    for poll in &mut polls {
        // The end of the response, or a cut connection.
        assert!(!matches!(poll.next(), Ok(Some(_))));
    }
    server.wait_exit(Duration::from_secs(30));
}

/// The removal of a directory ends the long polls for its content. Events of hidden nodes only
/// reach long polls for their exact path.
#[test]
#[ignore = "needs etcd"]
fn events_end_the_right_long_polls() {
    let pair = Pair::start(&[]);
    for key in ["/dir/a", "/dir/sub/b", "/dir/_h/c", "/other"] {
        pair.ask(&PairRequest::new("PUT", format!("/v2/keys{key}")).form("value=1"));
    }
    let wait = |path: &str| pair.wait(&format!("/v2/keys{path}"));
    let mut received = [
        wait("/dir/a?wait=true"),
        wait("/dir/sub/b?wait=true"),
        wait("/dir/sub?wait=true&recursive=true"),
        wait("/dir?wait=true"),
        wait("/?wait=true&recursive=true"),
        wait("/dir/_h/c?wait=true"),
    ];
    pair.ask(&PairRequest::new("DELETE", "/v2/keys/dir?recursive=true"));
    for polls in &mut received {
        let event = Pair::event("the removal", polls).expect("an event");
        assert!(event.contains("\"action\":\"delete\""), "{event}");
    }

    let mut hidden = wait("/dir/_h?wait=true&recursive=true");
    let mut open = wait("/dir?wait=true&recursive=true");
    pair.ask(&PairRequest::new("PUT", "/v2/keys/dir/_h/c").form("value=2"));
    pair.ask(&PairRequest::new("PUT", "/v2/keys/dir/seen").form("value=3"));
    let event = Pair::event("the hidden one", &mut hidden).expect("an event");
    assert!(event.contains("\"key\":\"/dir/_h/c\""), "{event}");
    let event = Pair::event("the open one", &mut open).expect("an event");
    assert!(event.contains("\"key\":\"/dir/seen\""), "{event}");

    // A refresh ends no long poll.
    pair.ask(&PairRequest::new("PUT", "/v2/keys/life").form("value=1&ttl=5000"));
    let mut polls = wait("/life?wait=true");
    pair.ask(&PairRequest::new("PUT", "/v2/keys/life").form("refresh=true&ttl=9000"));
    pair.ask(&PairRequest::new("PUT", "/v2/keys/life").form("value=2"));
    let event = Pair::event("life", &mut polls).expect("an event");
    assert!(event.contains("\"node\":{\"key\":\"/life\",\"value\":\"2\""), "{event}");
}

/// Older indexes than the history are an error. Urd has a longer history.
#[test]
#[ignore = "needs etcd"]
fn events_before_the_history_are_an_error() {
    let pair = Pair::start(&[]);
    for nth in 0..1100 {
        for endpoint in [&pair.etcd, &pair.subject] {
            set(endpoint, "/k", &nth.to_string());
        }
    }
    let answer = pair.ask(&PairRequest::new("GET", "/v2/keys/k?wait=true&waitIndex=50"));
    assert!(answer.body.contains("\"errorCode\":401"), "{answer:?}");
    for back in [999, 1000, 1001] {
        let since = index(&answer) - back;
        let path = format!("/v2/keys/k?wait=true&waitIndex={since}");
        let mut polls = pair.wait(&path);
        assert_eq!(polls[1].head.status == 200, back < 1000, "{back}");
        if back < 1000 {
            Pair::event(&path, &mut polls).expect("an event");
        }
    }
}
