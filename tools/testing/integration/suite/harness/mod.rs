//! Servers for tests, on free ports and in their own directories.
//!
//! [`Server`] is a single member, [`Cluster`] has several. Dropping them ends the processes and
//! removes the directories. If a test panics, the ends of the logs are printed.

mod build;
mod cluster;
pub(crate) mod grpc;
pub(crate) mod http;
pub(crate) mod ignore;
pub(crate) mod names;
mod network;
pub(crate) mod process;
mod server;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use urd_tools::lab::disk::LoopDisk;

pub(crate) use build::built;
pub(crate) use cluster::{
    Cluster, FEW_ENTRIES, MANY_PUTS, NO_EARLY_ELECTIONS, SETTLE_TIMEOUT, STEADY_LEADER,
};
pub(crate) use grpc::{Client, get_request, put_request};
pub(crate) use ignore::{has_loop_devices, has_namespaces, ignore};
pub(crate) use network::{Network, in_network};
pub(crate) use server::{Launch, Server, SettingsForm, directory_on_disk, scratch_directory};
pub(crate) use urd_tools::ports;

/// Time from the start of a server to its first response, perhaps with a snapshot before, on a
/// cold, busy CI machine.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Lines of a log that a failed test prints.
const LOG_LINES_SHOWN: usize = 40;

/// The program of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    /// The server under test.
    Subject,
    /// etcd, the reference: `URD_TEST_ETCD`, or the installed one.
    Etcd,
    /// The previous release of Urd. Check [`is_built`] before use.
    LastRelease,
}

impl Program {
    pub(crate) fn path(self) -> PathBuf {
        match self {
            Program::Etcd => match std::env::var_os("URD_TEST_ETCD") {
                Some(path) => PathBuf::from(path),
                None => installed("etcd", "etcd-server"),
            },
            Program::LastRelease => releases().join("last/urd"),
            Program::Subject => std::env::var_os("URD_TEST_SUBJECT")
                .or_else(|| std::env::var_os("URD_BIN"))
                .map_or_else(|| built("urd"), PathBuf::from),
        }
    }

    /// The flag that `URD_TEST_IO=epoll` gives to members of the server under test.
    pub(crate) fn io_flag(self) -> Option<String> {
        if self != Program::Subject {
            return None;
        }
        let io = std::env::var("URD_TEST_IO").ok()?;
        Some(format!("--io={io}"))
    }
}

/// Turns functions that take a [`Program`] into the tests `on_urd::NAME` and `on_etcd::NAME`.
macro_rules! test_both_servers {
    ($($name:ident),+ $(,)?) => {
        mod on_urd {
            $(#[test]
            fn $name() {
                super::$name($crate::harness::Program::Subject);
            })+
        }

        mod on_etcd {
            $(#[test]
            #[ignore = "needs etcd"]
            fn $name() {
                super::$name($crate::harness::Program::Etcd);
            })+
        }
    };
}
pub(crate) use test_both_servers;

/// Whether the subject is etcd (`URD_TEST_SUBJECT` names it). Then tests of Urd's own guarantees do
/// not apply.
pub(crate) fn subject_is_etcd() -> bool {
    let name = Program::Subject.path();
    name.file_name().is_some_and(|name| name.to_string_lossy().starts_with("etcd"))
}

/// Whether the subject is etcd. Then skips the test.
pub(crate) fn only_urd(reason: &str) -> bool {
    let is_etcd = subject_is_etcd();
    if is_etcd {
        ignore(&format!("the subject is etcd: {reason}"));
    }
    is_etcd
}

/// Whether `tools/testing/released.sh` has built a release. If not, skips the test.
pub(crate) fn is_built(release: Program) -> bool {
    let path = release.path();
    let is_there = path.is_file();
    if !is_there {
        ignore(&format!("it needs {}, which tools/testing/released.sh builds", path.display()));
    }
    is_there
}

/// The folder with the releases: `URD_RELEASED`, or where `tools/testing/released.sh` puts them in cargo's
/// target directory.
fn releases() -> PathBuf {
    let built = || Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("released");
    std::env::var_os("URD_RELEASED").map_or_else(built, PathBuf::from)
}

/// A value that takes its full length in the log and on the disk. Members compress others.
pub(crate) fn incompressible(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    fastrand::Rng::with_seed(0).fill(&mut value);
    value
}

/// Mounts a disk of `bytes` in `directory`. `None`, and the test is skipped, if this user or kernel
/// may not.
pub(crate) fn small_disk(directory: &Path, bytes: u64) -> Option<LoopDisk> {
    if !has_loop_devices() {
        return None;
    }
    Some(LoopDisk::mount(directory, "disk", bytes).expect("mount a small disk"))
}

/// etcdctl's file: `URD_TEST_ETCDCTL`, or the installed one.
pub(crate) fn etcdctl_path() -> PathBuf {
    match std::env::var_os("URD_TEST_ETCDCTL") {
        Some(path) => PathBuf::from(path),
        None => installed("etcdctl", "etcd-client"),
    }
}

/// The files of a member's store whose names end with `ending`, the oldest first, with their
/// lengths.
pub(crate) fn store_files(data: &std::path::Path, ending: &str) -> Vec<(PathBuf, u64)> {
    let entries =
        std::fs::read_dir(data.join("member/snap/urd/tree")).into_iter().flatten().flatten();
    // A running server may delete one meanwhile.
    let files = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?.len())));
    let mut files: Vec<_> =
        files.filter(|(path, _)| path.to_string_lossy().ends_with(ending)).collect();
    files.sort();
    files
}

/// The length of all files of a member's store.
pub(crate) fn store_bytes(data: &std::path::Path) -> u64 {
    store_files(data, "").iter().map(|(_, bytes)| bytes).sum()
}

/// Whether a program is on `PATH`. If not, skips the test.
pub(crate) fn has_program(program: &str) -> bool {
    let is_there = urd_tools::server::find(Path::new(program)).is_some();
    if !is_there {
        ignore(&format!("it needs {program}"));
    }
    is_there
}

fn installed(program: &str, package: &str) -> PathBuf {
    urd_tools::server::find(Path::new(program)).unwrap_or_else(|| {
        panic!(
            "this test compares with Debian's {program}, which is not installed: \
                 run `apt-get install -y --no-install-recommends {package}`"
        )
    })
}

/// Runs this program again within `outer`, with only the test at `path` (`module_path!()` and its
/// name).
fn run_again(outer: &mut Command, path: &str) {
    let (_, test) = path.split_once("::").expect("module_path!() begins with the crate");
    let own = std::env::current_exe().expect("the test's own path is readable");
    // The inner run has no network, so build here. `URD_BIN` keeps it from building again.
    build::build_once();
    outer.env("URD_BIN", Program::Subject.path());
    outer.arg(own).args(["--exact", test, "--include-ignored", "--nocapture"]);
    let output = outer.output().unwrap_or_else(|error| panic!("run {outer:?}: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{stdout}");
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{test}, run again: {}", output.status);
    assert!(stdout.contains("1 passed"), "{test}: there is no such test");
}

/// Calls `poll` until it returns something. Panics after `timeout`.
pub(crate) fn wait_for<T>(what: &str, timeout: Duration, poll: impl FnMut() -> Option<T>) -> T {
    try_wait_for(timeout, poll).unwrap_or_else(|| panic!("waited {timeout:?} for {what}"))
}

/// Polls until the condition holds. Panics after `timeout`.
pub(crate) fn wait_until(what: &str, timeout: Duration, condition: impl FnMut() -> bool) {
    assert!(try_wait_until(timeout, condition), "waited {timeout:?} for {what}");
}

/// Polls until the condition holds. Returns `false` after `timeout`.
pub(crate) fn try_wait_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    try_wait_for(timeout, || condition().then_some(())).is_some()
}

/// Waits until `log` returns a text with `words`. A server writes its log in the background, so a
/// line may come after a response.
pub(crate) fn assert_logged(words: &str, log: impl Fn() -> String) {
    let is_logged = try_wait_until(READY_TIMEOUT, || log().contains(words));
    assert!(is_logged, "{words:?} is not in the log:\n{}", log());
}

/// Calls `poll` until it returns something. Returns `None` after `timeout`.
pub(crate) fn try_wait_for<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        if let Some(found) = poll() {
            return Some(found);
        }
        if begun.elapsed() > timeout {
            return None;
        }
        std::thread::sleep(poll_interval(begun));
    }
}

/// The pause between two polls of a wait that has `begun` then. It grows, so that long waits leave
/// the CPUs to other tests.
fn poll_interval(begun: Instant) -> Duration {
    (begun.elapsed() / 8).clamp(Duration::from_millis(5), Duration::from_millis(200))
}
