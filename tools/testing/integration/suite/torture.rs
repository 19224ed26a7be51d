//! Short runs of `torture`, with faults and with a rolling upgrade, must find no error.

use std::ffi::OsStr;
use std::process::Command;

use crate::harness::{
    Program, READY_TIMEOUT, has_loop_devices, has_namespaces, has_program, is_built, only_urd,
    try_wait_for, try_wait_until,
};

/// Whether `torture` can run here. If not, skips the test. It only creates namespaces as root.
fn is_possible() -> bool {
    let can_cut_links = || has_namespaces() && has_program("ip") && has_program("nft");
    !only_urd("it starts members with flags of Urd's")
        && (!rustix::process::geteuid().is_root() || can_cut_links())
}

/// Runs `torture` to its end, which must be a success, and returns its output.
fn torture(arguments: &[&OsStr]) -> String {
    let directory = crate::harness::scratch_directory();
    let output = Command::new(env!("CARGO_BIN_EXE_torture"))
        .args(arguments)
        .arg("--urd")
        .arg(Program::Subject.path())
        // It may write a history there.
        .current_dir(directory.path())
        .output()
        .expect("run torture");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let stdout = text(&output.stdout);
    let stderr = text(&output.stderr);
    println!("{stdout}\n{stderr}");
    assert!(output.status.success(), "torture ended with {}", output.status);
    assert!(stdout.contains("right: "), "it judged nothing");
    stdout
}

#[test]
#[ignore = "needs root, loop devices, ip and nft"]
fn a_short_run_finds_no_error() {
    if is_possible() && has_loop_devices() {
        let output = torture(&["--seconds".as_ref(), "15".as_ref()]);
        assert!(!output.contains("no full disks"), "it could not mount its disks");
    }
}

#[test]
fn damaged_members_become_whole_without_a_command() {
    if is_possible() {
        torture(&["--damage".as_ref(), "4".as_ref()]);
    }
}

/// Requests wait for the next leader, or go to another member.
#[test]
fn restarts_one_by_one_fail_no_request() {
    if is_possible() {
        let output = torture(&["--upgrade-from".as_ref(), Program::Subject.path().as_ref()]);
        assert!(output.contains("\n0 failed requests, "));
    }
}

#[test]
fn an_interrupted_run_cleans_up() {
    if !is_possible() {
        return;
    }
    let mut child = Command::new(env!("CARGO_BIN_EXE_torture"))
        .args(["--seconds", "600", "--urd"])
        .arg(Program::Subject.path())
        .spawn()
        .expect("run torture");
    let pid = rustix::process::Pid::from_raw(child.id() as i32).expect("a child's id is not 0");
    let inner_run = || {
        let arguments = processes().filter(|(_, line)| line.contains("--directory"));
        // Only the inner run. The signal below is for its parent.
        arguments.filter(|(parent, _)| *parent == child.id()).map(|(_, line)| line).next()
    };
    let found = try_wait_for(READY_TIMEOUT, inner_run);
    let Some(line) = found else {
        child.kill().expect("kill our child");
        child.wait().expect("wait for our child");
        panic!("torture has not finished its preparation");
    };
    let directory = line.split('\0').skip_while(|word| *word != "--directory").nth(1);
    let directory = directory.expect("the directory is given").to_owned();
    let members = || processes().filter(|(_, line)| line.contains(&directory)).count();
    // The inner run and three members.
    let are_running = try_wait_until(READY_TIMEOUT, || members() >= 4);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("signal our child");
    child.wait().expect("wait for our child");
    assert!(are_running, "the members did not come up");
    assert_eq!(members(), 0, "processes are left");
    let namespaces = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
    let own = format!("urd-torture-{}-", child.id());
    let left: Vec<_> = namespaces
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name.starts_with(&own))
        .collect();
    assert_eq!(left, Vec::<String>::new(), "namespaces are left");
    let mounts = std::fs::read_to_string("/proc/self/mounts").expect("read the mounts");
    assert!(!mounts.contains(&directory), "mounts are left: {mounts}");
    assert!(!std::path::Path::new(&directory).exists(), "{directory} is left");
}

/// The parent and the command line of each process. Its words end in zero bytes.
fn processes() -> impl Iterator<Item = (u32, String)> {
    let all = std::fs::read_dir("/proc").expect("list the processes").flatten();
    all.filter_map(|process| {
        let stat = std::fs::read_to_string(process.path().join("stat")).ok()?;
        let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?;
        let line = std::fs::read(process.path().join("cmdline")).ok()?;
        Some((parent, String::from_utf8_lossy(&line).into_owned()))
    })
}

mod long {
    use super::*;

    /// `torture` also fails if more requests failed than the changes of the leader explain.
    #[test]
    #[ignore = "needs the last release (tools/testing/released.sh)"]
    fn members_of_the_last_release_are_replaced_and_go_back_under_load() {
        if is_possible() && is_built(Program::LastRelease) {
            torture(&["--upgrade-from".as_ref(), Program::LastRelease.path().as_ref()]);
        }
    }
}
