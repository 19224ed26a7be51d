//! Runs every line of `etcdctl.script` with etcdctl against etcd and the subject, and compares the
//! outputs. `auth.script` does the same for users, roles and permissions.
//!
//! Both servers start empty and get the same commands. Only ids, sizes, ports, raft terms and
//! indexes, version numbers and times may differ (`normalise.rs` lists them). `URD_TEST_SHOW=1`
//! with `--nocapture` prints the output with etcd, for new lines of the script.

pub(crate) mod normalise;
pub(crate) mod script;

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::harness::{Launch, Program, etcdctl_path, wait_until};
use script::ScriptLine;

/// Differences in a report. A wrong revision makes all later lines differ.
const DIFFERENCES_SHOWN: usize = 12;
/// Minimum number of commands in the script.
const COMMANDS_MIN: usize = 120;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs etcd and etcdctl"]
fn etcdctl_prints_the_same_with_etcd_and_the_subject() {
    let commands = compare("etcdctl.script", include_str!("etcdctl.script"), &[]);
    assert!(commands >= COMMANDS_MIN, "only {commands} commands in the script");
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn etcdctl_manages_users_and_roles_as_with_etcd() {
    compare("auth.script", include_str!("auth.script"), &["--bcrypt-cost=4"]);
}

/// Runs each line of a script against both servers, started with further arguments. Returns the
/// number of commands.
fn compare(name: &str, script: &str, arguments: &[&str]) -> usize {
    let start = |program| {
        let launch = Launch::new(program);
        arguments.iter().fold(launch, |launch, argument| launch.argument(*argument)).start()
    };
    let mut etcd = start(Program::Etcd);
    let mut subject = start(Program::Subject);
    let places = [&etcd, &subject].map(|server| Endpoints {
        endpoint: server.endpoint(),
        peer_endpoint: server.peer_endpoint(),
    });
    let compared = compare_steps(name, &script::parse(script), &places);
    etcd.assert_running("after the script");
    subject.assert_running("after the script");
    compared
}

/// Runs the first `steps_max` lines of a script that are not about members against etcd and the
/// subject.
pub(crate) fn compare_at(
    name: &str,
    script: &str,
    steps_max: usize,
    endpoints: [String; 2],
) -> usize {
    let mut steps = script::parse(script);
    steps.retain(|step| !["endpoint", "member"].iter().any(|word| step.has(word)));
    steps.truncate(steps_max);
    compare_steps(
        name,
        &steps,
        &endpoints.map(|endpoint| Endpoints { endpoint, peer_endpoint: "no peers".to_owned() }),
    )
}

/// A server's endpoints for clients and for peers.
struct Endpoints {
    endpoint: String,
    peer_endpoint: String,
}

/// `places` has the endpoints of etcd and the subject.
fn compare_steps(name: &str, steps: &[ScriptLine], places: &[Endpoints; 2]) -> usize {
    let [etcd, subject] = places;
    let mut etcd_leases = Vec::new();
    let mut subject_leases = Vec::new();
    let mut differences = Vec::new();
    let show = std::env::var_os("URD_TEST_SHOW").is_some();
    for step in steps {
        let (expected, found) = std::thread::scope(|scope| {
            let expected = scope.spawn(|| run(step, etcd, &mut etcd_leases));
            let found = run(step, subject, &mut subject_leases);
            (expected.join().expect("the thread that runs etcdctl against etcd"), found)
        });
        if show {
            println!("etcdctl {}\n{expected:#?}", step.text);
        }
        if expected != found {
            differences.push(difference(name, step, &expected, &found));
        }
        if differences.len() == DIFFERENCES_SHOWN {
            break;
        }
    }
    println!("{} commands compared", steps.len());
    assert!(
        differences.is_empty(),
        "etcdctl printed something else against the subject, {} time(s) at least:\n\n{}",
        differences.len(),
        differences.join("\n")
    );
    steps.len()
}

/// The normalised result of a command.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    exit_code: Option<i32>,
    stdout: String,
    stderr: String,
}

/// Runs a command. `leases` are the ids that the server has granted so far.
fn run(step: &ScriptLine, place: &Endpoints, leases: &mut Vec<u64>) -> Outcome {
    let Endpoints { endpoint, peer_endpoint } = place;
    let step = &step.with_leases(leases);
    let mut command = Command::new(etcdctl_path());
    command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", endpoint);
    command.args(step.arguments());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("start {command:?}: {error}"));
    let mut stdin = child.stdin.take().expect("standard input is piped");
    let input = step.input.clone();
    // In a thread, as a command may read none of a large input, which is a broken pipe here.
    let writer = std::thread::spawn(move || stdin.write_all(&input).ok());
    let pid = child.id();
    let waiter = std::thread::spawn(move || child.wait_with_output());
    wait_until(&format!("`etcdctl {}` (process {pid})", step.text), COMMAND_TIMEOUT, || {
        waiter.is_finished()
    });
    writer.join().expect("the thread that writes standard input");
    let output = waiter.join().expect("the thread that waits").expect("wait for a child");
    leases.extend(normalise::granted(&output.stdout));
    let context = normalise::OutputContext::new(step, endpoint, peer_endpoint, leases);
    Outcome {
        exit_code: output.status.code(),
        stdout: context.stdout(&output.stdout),
        stderr: context.stderr(&output.stderr),
    }
}

fn difference(script: &str, step: &ScriptLine, expected: &Outcome, found: &Outcome) -> String {
    let mut text = format!("{script}:{}, {}:\n  etcdctl {}\n", step.line, step.section, step.text);
    if expected.exit_code != found.exit_code {
        text +=
            &format!("  exit code: etcd {:?}, subject {:?}\n", expected.exit_code, found.exit_code);
    }
    text += &lines_that_differ("stdout", &expected.stdout, &found.stdout);
    text += &lines_that_differ("stderr", &expected.stderr, &found.stderr);
    text
}

/// The lines between the common start and end: `-` with etcd, `+` with the subject.
fn lines_that_differ(name: &str, expected: &str, found: &str) -> String {
    const LINES_SHOWN: usize = 12;
    if expected == found {
        return String::new();
    }
    let expected: Vec<&str> = expected.lines().collect();
    let found: Vec<&str> = found.lines().collect();
    let same = |(a, b): &(&&str, &&str)| a == b;
    let head = expected.iter().zip(&found).take_while(same).count();
    let rest = expected.len().min(found.len()) - head;
    let tail = expected.iter().rev().zip(found.iter().rev()).take(rest).take_while(same).count();
    let mut text = format!("  {name}, from line {}:\n", head + 1);
    for (sign, lines) in [("-", &expected), ("+", &found)] {
        let middle = lines.get(head..lines.len() - tail).unwrap_or_default();
        for line in middle.iter().take(LINES_SHOWN) {
            text += &format!("    {sign} {}\n", clip(line));
        }
        if middle.len() > LINES_SHOWN {
            text += &format!("    {sign} ... and {} more lines\n", middle.len() - LINES_SHOWN);
        }
    }
    text
}

fn clip(line: &str) -> String {
    const CHARACTERS: usize = 400;
    let mut text: String = line.chars().take(CHARACTERS).collect();
    if line.chars().count() > CHARACTERS {
        text += "...";
    }
    text
}
