//! Containers, units and shells with too few resources. The server must name the shortage and the
//! remedy, and exit unless it has a slower path.

use std::fs;
use std::path::PathBuf;

use rustix::process::geteuid;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, apply_filter};

use super::start::refuses_to_start;
use crate::harness::{
    Launch, Program, READY_TIMEOUT, directory_on_disk, http, ignore, only_urd, wait_for,
};

/// `io_uring_setup`, `io_uring_enter` and `io_uring_register`, with the same numbers on x86-64 and
/// arm64.
const IO_URING_CALLS: [i64; 3] = [425, 426, 427];
const EPERM: u32 = 1;

/// The default seccomp profiles of Docker and containerd forbid io_uring.
#[test]
fn forbidden_io_uring_is_replaced_by_epoll_unless_it_was_asked_for() {
    if only_urd("it does not need io_uring") {
        return;
    }
    for forbidden in [&IO_URING_CALLS[..], &IO_URING_CALLS[1..2], &IO_URING_CALLS[2..]] {
        let rules = forbidden.iter().map(|call| (*call, Vec::new())).collect();
        let architecture = std::env::consts::ARCH.try_into().expect("a known architecture");
        let other = SeccompAction::Allow;
        let these = SeccompAction::Errno(EPERM);
        let filter = SeccompFilter::new(rules, other, these, architecture).expect("valid rules");
        let filter: BpfProgram = filter.try_into().expect("a filter that fits");
        let directory = directory_on_disk();
        let launch = Launch::new(Program::Subject).member("a", &directory.path().join("data"));
        // The filter applies to this thread and its child processes.
        let refused = std::thread::spawn(move || {
            apply_filter(&filter).expect("a thread may restrict itself");
            refuses_to_start(
                launch.argument("--io=uring"),
                &["seccomp", "io_uring_setup", "--io=auto"],
            );
            serves_on_epoll(Launch::new(Program::Subject), "io_uring_setup");
        });
        refused.join().expect("it is refused with --io=uring, and serves without that flag");
        assert!(!directory.path().join("data").exists(), "nothing was touched");
    }
}

/// Checks that the log and the metrics report epoll, with this `advice`.
fn serves_on_epoll(launch: Launch, advice: &str) {
    let server = launch.start();
    let metrics = http::get(&server.endpoint(), "/metrics").expect("read /metrics").body;
    let line = metrics.lines().find(|line| line.starts_with("urd_io_info")).expect("the metric");
    assert!(line.ends_with("io=\"epoll\"} 1") && line.contains(advice), "{line}");
    wait_for("the line about epoll", READY_TIMEOUT, || {
        server
            .log()
            .lines()
            .find(|line| line.contains("running on epoll") && line.contains(advice))
            .map(drop)
    });
}

#[test]
fn epoll_can_be_chosen() {
    if only_urd("it has no such flag") {
        return;
    }
    serves_on_epoll(Launch::new(Program::Subject).environment("ETCD_IO", "epoll"), "--io=auto");
}

/// A server with a hard limit that it cannot raise. As root it starts without that privilege.
fn limited(limit: &str) -> Launch {
    let mut words = vec!["prlimit", limit];
    if geteuid().is_root() {
        words.extend(["setpriv", "--bounding-set=-sys_resource", "--inh-caps=-all"]);
    }
    Launch::new(Program::Subject).through(&words)
}

#[test]
fn a_too_low_limit_is_reported() {
    if only_urd("it needs no locked memory") {
        return;
    }
    let directory = directory_on_disk();
    let data = directory.path().join("data");
    let memory = limited("--memlock=65536:65536").member("a", &data).argument("--io=uring");
    refuses_to_start(memory, &["lock 64 KiB", "LimitMEMLOCK", "--ulimit memlock"]);
    let files = limited("--nofile=40:40").member("a", &data);
    refuses_to_start(files, &["may open 40 files", "LimitNOFILE"]);
    let addresses = limited("--as=2000000000:2000000000").member("a", &data);
    refuses_to_start(addresses, &["1 GiB of address space", "ulimit -v"]);
    assert!(!data.exists(), "nothing was touched");
}

/// systemd's default is a low soft limit with a high hard one.
#[test]
fn raises_soft_limits() {
    if only_urd("it raises one of them") {
        return;
    }
    let server = limited("--nofile=40:5000").start();
    let limits = fs::read_to_string(format!("/proc/{}/limits", server.pid())).expect("its limits");
    let files = limits.lines().find(|line| line.starts_with("Max open files")).expect("the line");
    assert_eq!(files.split_whitespace().nth(3), Some("5000"), "{files}");
}

#[test]
#[ignore = "needs root and cgroups"]
fn the_cpu_quota_determines_the_number_of_shards() {
    if only_urd("it has no shards") {
        return;
    }
    let Some(group) = Group::of_one_cpu() else {
        return ignore("it needs root and the CPU controller of cgroups");
    };
    let enter = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", group.0.display());
    let server = Launch::new(Program::Subject).through(&["sh", "-c", &enter, "sh"]).start();
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("its threads");
    let names = tasks.flatten().map(|task| fs::read_to_string(task.path().join("comm")));
    let shards = names.flatten().filter(|name| name.starts_with("urd-shard")).count();
    assert_eq!(shards, 0, "shards beside the log shard's");
}

/// A cgroup in one with a quota of one CPU. Both are removed when dropped.
struct Group(PathBuf);

impl Group {
    fn of_one_cpu() -> Option<Group> {
        let name = format!("urd-test-quota-{}", std::process::id());
        for (root, file, quota) in [
            ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "100000"),
            ("/sys/fs/cgroup", "cpu.max", "100000 100000"),
        ] {
            let above = PathBuf::from(root).join(&name);
            let group = Group(above.join("inner"));
            if fs::create_dir(&above).is_ok() && above.join(file).exists() {
                fs::write(above.join(file), quota).expect("set the quota");
                fs::create_dir(&group.0).expect("make a cgroup in ours");
                return Some(group);
            }
        }
        None
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // The server was declared later than the group, so it has ended.
        fs::remove_dir(&self.0).ok();
        self.0.parent().map(fs::remove_dir);
    }
}
