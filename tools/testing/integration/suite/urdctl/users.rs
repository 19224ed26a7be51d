//! Users, roles and authentication. `users.transcript` has the output of etcdctl 3.7.1 with etcd
//! 3.7.1.
//!
//! The transcript has a line `$ ARGUMENTS` for each command, then its output with its error, then
//! `= CODE` unless that is 0. The raft term is `N`. urdctl's errors may be longer than etcdctl's,
//! but must begin with the same text.

use super::{Ctl, Printed};
use crate::harness::{Launch, Program};

/// The ids in the responses depend on this URL and the name of the cluster.
const PEER_URL: &str = "http://127.0.0.1:1";
/// Minimum number of commands.
const COMMANDS_MIN: usize = 110;

struct Step<'a> {
    arguments: Vec<&'a str>,
    text: &'a str,
    stdout: String,
    error: &'a str,
    code: i32,
}

fn steps(transcript: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in transcript.lines() {
        if let Some(text) = line.strip_prefix("$ ") {
            // Quotes occur only for empty arguments.
            let arguments = text.split(' ').map(|word| word.trim_matches('"')).collect();
            steps.push(Step { arguments, text, stdout: String::new(), error: "", code: 0 });
            continue;
        }
        let step = steps.last_mut().expect("the transcript begins with a command");
        if let Some(code) = line.strip_prefix("= ") {
            step.code = code.parse().expect("an exit code");
        } else if line.starts_with("Error: ") {
            step.error = line;
        } else {
            step.stdout += &format!("{line}\n");
        }
    }
    steps
}

/// Replaces the raft term by `N`.
fn without_term(text: &str) -> String {
    let mut text = text.to_owned();
    for mark in ["\"raft_term\":", "\"RaftTerm\" : "] {
        if let Some((before, after)) = text.split_once(mark) {
            let rest = after.trim_start_matches(|digit: char| digit.is_ascii_digit());
            text = format!("{before}{mark}N{rest}");
        }
    }
    text
}

#[test]
fn users_and_roles_are_printed_as_in_etcdctl_3_7() {
    let server = Launch::new(Program::Subject)
        .advertised_peer_url(PEER_URL)
        .argument("--bcrypt-cost=4")
        .start();
    let endpoint = server.endpoint();
    let steps = steps(include_str!("users.transcript"));
    assert!(steps.len() >= COMMANDS_MIN, "only {} commands", steps.len());
    let mut differences = Vec::new();
    for step in steps {
        let mut command = Ctl::Urdctl.command(&[("ETCDCTL_ENDPOINTS", &endpoint)]);
        let printed: Printed = Ctl::Urdctl.run(command.args(&step.arguments), b"");
        let error = printed.stderr();
        let is_equal = printed.code == Some(step.code)
            && without_term(&printed.stdout()) == step.stdout
            && error.starts_with(step.error);
        if !is_equal {
            let stdout = printed.stdout();
            let code = printed.code;
            differences.push(format!(
                "{}\n  expected {}: {}{}\n  found {code:?}: {stdout}{error}",
                step.text, step.code, step.stdout, step.error
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn all_clients_of_a_check_share_one_prompt() {
    let server = Launch::new(Program::Subject).start();
    let mut command = Ctl::Urdctl.command(&[("ETCDCTL_ENDPOINTS", &server.endpoint())]);
    command.args(["--user=root", "check", "perf", "--duration=1ms"]);
    let printed = Ctl::Urdctl.run(&mut command, b"sesame\n");
    assert!(printed.stdout().contains("Throughput"), "{}", printed.stderr());
    assert_eq!(printed.stderr().matches("Password: ").count(), 1, "{}", printed.stderr());
}
