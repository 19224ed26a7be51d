//! Debian's Python clients, which use HTTP and JSON. Each script in this directory describes its
//! test.

use std::path::Path;
use std::process::Command;

use crate::harness::{Launch, Program};

/// The interpreter with Debian's packages. The search path may have another one first.
const PYTHON: &str = "/usr/bin/python3";
/// Seconds. Limits the test if the server does not respond.
const TIMEOUT: &str = "90";

/// Runs a script with a new server's port as its last argument.
fn run(script: &str, arguments: &[&str]) {
    let server = Launch::new(Program::Subject).argument("--enable-v2=true").start();
    let endpoint = server.endpoint();
    let (_, port) = endpoint.rsplit_once(':').expect("a port");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("suite/clients").join(script);
    let output = Command::new("timeout")
        .args([TIMEOUT, PYTHON])
        .arg(path)
        .args(arguments)
        .arg(port)
        .output()
        .expect("run a script");
    assert!(
        output.status.success(),
        "{script} {arguments:?}: {}: {}{}\nIt needs Debian's packages patroni and python3-etcd3gw.",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
#[ignore = "needs python3-etcd3gw"]
fn etcd3gw_keeps_an_application_s_state() {
    run("use_etcd3gw.py", &[]);
}

#[test]
#[ignore = "needs patroni"]
fn patroni_elects_over_the_gateway() {
    run("elect_with_patroni.py", &["etcd3"]);
}

#[test]
#[ignore = "needs patroni"]
fn patroni_elects_over_the_v2_api() {
    run("elect_with_patroni.py", &["etcd"]);
}
