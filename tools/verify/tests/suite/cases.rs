//! Steps of earlier error reports. Each case is a shell script in `tools/verify/tests/cases`; `preamble.sh` there has
//! the rules. With `URD_CASE=TEXT`, only the cases with that text in their names run.
//!
//! Every case has its own network namespace, so that all can use etcd's ports, and its own line in the output.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use crate::harness::ignore::{has_namespaces, ignore, report};
use crate::harness::{Program, etcdctl_path, is_built, only_urd};

/// Cases that run at the same time. Most of the time they wait.
const AT_ONCE: usize = 4;
const TIMEOUT: &str = "240";
/// Exit code of a case that cannot run on this machine. Errors of bash and grep have the code 2.
const UNTRIED: i32 = 77;
/// The variable that names the server of the third release.
const THIRD_RELEASE: &str = "URD_THIRD_RELEASE";

#[test]
fn steps_of_users_work() {
    if only_urd("some cases need more than etcd 3.4") || !has_namespaces() {
        return;
    }
    etcdctl_path();
    let cases = Mutex::new(cases());
    let next = || cases.lock().expect("no panic holds it").pop();
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                let names = std::iter::from_fn(next).filter_map(|case| run_as_test(&case).err());
                names.for_each(|name| failed.lock().expect("no panic holds it").push(name));
            });
        }
    });
    let failed = failed.into_inner().expect("no panic holds it");
    assert!(failed.is_empty(), "failed: {}", failed.join(", "));
}

fn cases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases");
    let entries = std::fs::read_dir(folder).expect("the folder of the cases");
    let paths = entries.map(|entry| entry.expect("a file of the repository").path());
    let wanted = std::env::var("URD_CASE").unwrap_or_default();
    let is_wanted = |path: &PathBuf| !path.ends_with("preamble.sh") && name(path).contains(&wanted);
    let mut cases: Vec<PathBuf> = paths.filter(is_wanted).collect();
    // Cases are taken from the end. Those that need the third release come last, since it may still be being built.
    cases.sort_by_key(|case| !needs_third_release(case));
    assert!(!cases.is_empty(), "no case has {wanted:?} in its name");
    cases
}

fn needs_third_release(case: &Path) -> bool {
    std::fs::read_to_string(case).expect("a file of the repository").contains(THIRD_RELEASE)
}

fn name(case: &Path) -> String {
    format!("cases::{}", case.file_stem().unwrap_or_default().display())
}

/// Runs a case as Rust's harness runs a test: in a thread with its name. The error is that name.
fn run_as_test(case: &Path) -> Result<(), String> {
    let name = name(case);
    let case = case.to_owned();
    let thread = std::thread::Builder::new().name(name.clone()).spawn(move || run(&case));
    let outcome = thread.expect("start a thread").join();
    outcome.inspect_err(|_| report(&name, "FAILED")).map_err(|_| name)
}

/// Runs a case. Panics with its output if it fails.
fn run(case: &Path) {
    if needs_third_release(case) && !is_built(Program::ThirdRelease) {
        return;
    }
    let output = Command::new("unshare")
        .args(["--net", "timeout", TIMEOUT, "bash"])
        .arg(case)
        .env("URD", Program::Subject.path())
        .env(THIRD_RELEASE, Program::ThirdRelease.path())
        .envs(std::env::var_os("URD_TEST_IO").map(|io| ("ETCD_IO", io)))
        .output()
        .expect("run unshare (util-linux)");
    let printed = [output.stderr, output.stdout].concat();
    let printed = String::from_utf8_lossy(&printed);
    match output.status.code() {
        Some(0) => report(&name(case), "ok"),
        Some(UNTRIED) => ignore(printed.lines().last().unwrap_or_default()),
        _ => panic!("{}: {printed}", output.status),
    }
}
