//! Reports a test that cannot run on this machine.
//!
//! Rust's test harness cannot ignore a test that has begun, and prints "ok" for it. So the test prints the harness's line for an
//! ignored test itself. `test.sh` drops the "ok" that follows, and corrects the counts.

use std::io::Write;

/// Names of the tests that may be ignored with `CI=true`.
const MAY_BE_IGNORED: &str = include_str!("../../../../../.ci/ignored");

/// Reports the running test as ignored. The caller returns afterwards. Panics with `CI=true`, unless `.ci/ignored` has it.
///
/// Call it for what the machine lacks, before any preparation. A test whose preparation fails has failed.
pub(crate) fn ignore(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has the test's name");
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    let is_allowed = !is_ci || MAY_BE_IGNORED.lines().any(|line| line == test);
    assert!(is_allowed, "{test} must run with CI=true, but {reason}");
    report(test, &format!("ignored, {}", reason.trim().replace('\n', "; ")));
}

/// Prints a test's result in the form of Rust's test harness. Unlike `eprintln!`, this is not captured.
pub(crate) fn report(test: &str, result: &str) {
    let line = format!("test {test} ... {result}\n");
    std::io::stderr().write_all(line.as_bytes()).expect("write to standard error");
}

/// Whether this process may make network and mount namespaces. If not, reports the test as ignored.
pub(crate) fn has_namespaces() -> bool {
    // A container may forbid this to root, too.
    let probe = std::process::Command::new("unshare").args(["--net", "--mount", "true"]).output();
    let is_allowed = probe.expect("run unshare (util-linux)").status.success();
    if !is_allowed {
        ignore("it needs root with the right to make namespaces and mounts");
    }
    is_allowed
}

/// Whether this process may mount a file as a disk. If not, reports the test as ignored.
pub(crate) fn has_loop_devices() -> bool {
    let control = || std::fs::File::options().write(true).open("/dev/loop-control");
    let report = |error: &std::io::Error| ignore(&format!("it needs loop devices: {error}"));
    has_namespaces() && control().inspect_err(report).is_ok()
}
