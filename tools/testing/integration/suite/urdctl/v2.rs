//! The v2 command line: the same lines with etcdctl 3.4 and with urdctl, each with its own etcd,
//! and commands that wait for changes.

use std::time::Duration;

use super::{Ctl, Printed, Running};
use crate::etcdctl::script::{self, ScriptLine};
use crate::harness::{Launch, Program, Server, wait_for};

const COMMANDS_MIN: usize = 140;
const PEER_URL: &str = "http://127.0.0.1:1";
/// Time for a key with a TTL to expire.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(30);

fn start(program: Program) -> Server {
    let launch = Launch::new(program).advertised_peer_url(PEER_URL);
    launch.argument("--enable-v2=true").start()
}

fn etcd() -> Server {
    start(Program::Etcd)
}

fn variables(server: &Server) -> [(String, String); 2] {
    let endpoint = format!("http://{}", server.endpoint());
    [("ETCDCTL_API".to_owned(), "2".to_owned()), ("ETCDCTL_ENDPOINTS".to_owned(), endpoint)]
}

fn command(ctl: Ctl, server: &Server) -> std::process::Command {
    let mut command = ctl.command(&[]);
    command.envs(variables(server));
    command
}

fn run(ctl: Ctl, server: &Server, arguments: &[&str]) -> Printed {
    ctl.run(command(ctl, server).args(arguments), b"")
}

/// The output without the parts that depend on the server and the time.
fn comparable(server: &Server, printed: &Printed) -> (Option<i32>, String) {
    let mut text = printed.stdout().replace(&server.endpoint(), "ENDPOINT");
    // etcdctl 3.4 prints its usage on standard output.
    if printed.code == Some(1) && text.contains("USAGE:") || printed.code == Some(3) {
        text.clear();
    }
    for mark in ["\"expiration\":\"", "\"ttl\":", "TTL: "] {
        while let Some((before, after)) = text.split_once(mark) {
            let rest =
                after.trim_start_matches(|c: char| c.is_ascii_digit() || "-:.TZ".contains(c));
            text = format!("{before}<{}>{rest}", mark.trim_matches(['"', ':', ' ']));
        }
    }
    (printed.code, text)
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn prints_the_same_as_etcdctl_against_etcd() {
    compare(Program::Etcd);
}

#[test]
#[ignore = "needs etcdctl"]
fn prints_the_same_as_etcdctl_against_the_subject() {
    compare(Program::Subject);
}

fn compare(program: Program) {
    let steps = script::parse(include_str!("v2.script"));
    assert!(steps.len() >= COMMANDS_MIN, "only {} commands", steps.len());
    let beside_etcdctl = start(program);
    let beside_urdctl = start(program);
    let run = |ctl: Ctl, server: &Server, step: &ScriptLine| {
        ctl.run(command(ctl, server).args(step.arguments()), &step.input)
    };
    let mut differences = Vec::new();
    for step in &steps {
        let (expected, found) = std::thread::scope(|scope| {
            let expected = scope.spawn(|| run(Ctl::Etcdctl, &beside_etcdctl, step));
            let found = run(Ctl::Urdctl, &beside_urdctl, step);
            (expected.join().expect("the thread that runs etcdctl"), found)
        });
        if comparable(&beside_etcdctl, &expected) != comparable(&beside_urdctl, &found) {
            differences.push(format!(
                "line {}: {}\n  etcdctl: {:?}\n{}{}\n  urdctl: {:?}\n{}{}",
                step.line,
                step.text,
                expected.code,
                expected.stdout(),
                expected.stderr(),
                found.code,
                found.stdout(),
                found.stderr()
            ));
        }
    }
    println!("{} commands compared", steps.len());
    assert!(differences.is_empty(), "{} differ:\n{}", differences.len(), differences.join("\n"));
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn errors_have_etcdctls_words() {
    let server = etcd();
    for arguments in [
        &["get", "/notexist"][..],
        &["set", "--swap-with-value", "wrong", "/message", "x"],
        &["rmdir", "/"],
        &["set"],
        &["member", "remove", "abc"],
        &["user", "get", "nobody"],
    ] {
        let expected = run(Ctl::Etcdctl, &server, arguments);
        let found = run(Ctl::Urdctl, &server, arguments);
        assert_eq!(found, expected, "{arguments:?}");
    }
}

#[test]
#[ignore = "needs etcd"]
fn keys_expire_after_their_ttl() {
    let server = etcd();
    assert_eq!(
        run(Ctl::Urdctl, &server, &["set", "/tempkey", "gone with wind", "--ttl", "1"]).expect(0),
        "gone with wind\n"
    );
    let printed = wait_for("the key to be gone", EXPIRY_TIMEOUT, || {
        let printed = run(Ctl::Urdctl, &server, &["get", "/tempkey"]);
        if printed.code == Some(4) { Some(printed) } else { None }
    });
    assert!(printed.stderr().starts_with("Error:  100: Key not found (/tempkey) ["));
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn watches_print_the_events_of_etcdctl() {
    let beside_etcdctl = etcd();
    let beside_urdctl = etcd();
    let told = |ctl: Ctl, server: &Server| {
        let set = |key: &str, value: &str| {
            run(Ctl::Urdctl, server, &["set", key, value]).expect(0);
        };
        let watch = |arguments: &[&str]| Running::start(command(ctl, server).args(arguments));
        // With an index a watch misses no event.
        set("/message", "zero");
        let mut once = watch(&["watch", "/message", "--after-index", "4"]);
        let mut below = watch(&["watch", "--recursive", "--after-index", "4", "/"]);
        let mut forever = watch(&["watch", "--forever", "--after-index", "4", "/message"]);
        set("/message", "one");
        set("/message", "two");
        let mut lines = once.lines(1);
        assert_eq!(once.wait(), Some(0));
        lines.extend(below.lines(2));
        assert_eq!(below.wait(), Some(0));
        lines.extend(forever.lines(2));
        assert_eq!(forever.interrupt(), Some(0));
        lines
    };
    let expected = told(Ctl::Etcdctl, &beside_etcdctl);
    assert_eq!(told(Ctl::Urdctl, &beside_urdctl), expected);
    assert_eq!(expected, ["one", "[set] /message", "one", "one", "two"]);
}

#[test]
#[ignore = "needs etcd"]
fn exec_watch_runs_a_program_for_each_change() {
    let server = etcd();
    let words = [
        "exec-watch",
        "--recursive",
        "/",
        "--after-index",
        "3",
        "--",
        "sh",
        "-c",
        "echo change detected. $ETCD_WATCH_ACTION $ETCD_WATCH_KEY=$ETCD_WATCH_VALUE $ETCD_WATCH_MODIFIED_INDEX",
    ];
    let mut running = Running::start(command(Ctl::Urdctl, &server).args(words));
    run(Ctl::Urdctl, &server, &["set", "/a/b", "1"]).expect(0);
    assert_eq!(running.line(), "change detected. set /a/b=1 4");
    run(Ctl::Urdctl, &server, &["rm", "/a/b"]).expect(0);
    assert_eq!(running.line(), "change detected. delete /a/b= 5");
    assert_eq!(running.interrupt(), Some(0));
}

#[test]
#[ignore = "needs etcd"]
fn tries_the_next_endpoint() {
    let server = etcd();
    let dead = format!("127.0.0.1:{}", crate::harness::ports::free());
    let endpoints = format!("http://{dead},http://{}", server.endpoint());
    let printed = |arguments: &[&str], endpoints: &str| {
        let mut command = Ctl::Urdctl.command(&[("ETCDCTL_ENDPOINTS", endpoints)]);
        Ctl::Urdctl.run(command.args(["--api", "2"]).args(arguments), b"")
    };
    assert_eq!(printed(&["set", "/a", "1"], &endpoints).expect(0), "1\n");
    assert_eq!(printed(&["--no-sync", "get", "/a"], &endpoints).expect(0), "1\n");
    for (arguments, code) in
        [(&["get", "/a"][..], 2), (&["--no-sync", "get", "/a"], 4), (&["cluster-health"], 4)]
    {
        let printed = printed(arguments, &dead);
        assert_eq!(printed.code, Some(code), "{arguments:?}: {}", printed.stderr());
        assert!(
            printed.stderr().contains(&format!("{dead}: connection refused")),
            "{}",
            printed.stderr()
        );
    }
}

/// `--total-timeout` begins with the client. A missing CA file fails its creation, so an earlier
/// prompt shows the order.
#[test]
fn a_new_password_is_read_before_the_timeout_begins() {
    let scratch = crate::harness::scratch_directory();
    for action in ["add", "passwd"] {
        let mut command = Ctl::Urdctl.command(&[("ETCDCTL_API", "2")]);
        command
            .arg("--endpoints")
            .arg(format!("https://127.0.0.1:{}", crate::harness::ports::free()));
        command.arg("--ca-file").arg(scratch.path().join("missing.pem"));
        let error = Ctl::Urdctl.run(command.args(["user", action, "ann"]), b"sesame\n").stderr();
        assert!(error.starts_with("New password: \nError: "), "{action}: {error}");
    }
}
