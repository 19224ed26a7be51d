//! Skips a test that was asked to run, but cannot run on this machine.
//!
//! A test that needs root or another program is marked `#[ignore]`. `./test.sh` runs those tests on
//! every machine, so they also check their needs at run time. Rust's test harness cannot ignore a
//! test that has started, and counts a skipped test as passed.

use std::io::Write;

/// Prints that the running test is skipped, after which the caller returns. Panics with `CI=true`,
/// because CI must run every test.
///
/// Call it only for what the machine lacks. A test whose setup fails has failed.
pub(crate) fn ignore(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has the test's name");
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    assert!(!is_ci, "{test} must run with CI=true, but {reason}");
    let line = format!("skipped {test}: {}\n", reason.trim().replace('\n', "; "));
    // The test harness would capture `eprintln!`.
    std::io::stderr().write_all(line.as_bytes()).expect("write to standard error");
}

/// Whether this process may make network and mount namespaces. If not, skips the test.
pub(crate) fn has_namespaces() -> bool {
    // A container may forbid this to root, too.
    let probe = std::process::Command::new("unshare").args(["--net", "--mount", "true"]).output();
    let is_allowed = probe.expect("run unshare (util-linux)").status.success();
    if !is_allowed {
        ignore("it needs root with the right to make namespaces and mounts");
    }
    is_allowed
}

/// Whether this process may mount a file as a disk. If not, skips the test.
pub(crate) fn has_loop_devices() -> bool {
    let control = || std::fs::File::options().write(true).open("/dev/loop-control");
    let report = |error: &std::io::Error| ignore(&format!("it needs loop devices: {error}"));
    has_namespaces() && control().inspect_err(report).is_ok()
}
