//! Resource usage and limits of processes.

use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use urd_tools::process::proc_number;

use super::wait_for;

/// Resident memory in bytes.
pub(crate) fn resident_bytes(pid: Pid) -> u64 {
    1024 * field(pid, "status", "VmRSS:")
}

/// Resident memory without the pages of files, in bytes.
pub(crate) fn anonymous_bytes(pid: Pid) -> u64 {
    1024 * field(pid, "status", "RssAnon:")
}

/// The highest resident memory so far, in bytes.
pub(crate) fn resident_bytes_peak(pid: Pid) -> u64 {
    1024 * field(pid, "status", "VmHWM:")
}

/// Bytes written so far: with O_DIRECT, and to the page cache.
pub(crate) fn written_bytes(pid: Pid) -> u64 {
    field(pid, "io", "write_bytes:")
}

/// Waits until the server writes nothing more, such as new log segments or a checkpoint.
pub(crate) fn settle(pid: Pid) {
    let mut before = None;
    wait_for("the server to write nothing for a while", Duration::from_secs(30), || {
        let written = written_bytes(pid);
        if before == Some(written) {
            return Some(());
        }
        before = Some(written);
        std::thread::sleep(Duration::from_millis(300));
        None
    });
}

fn field(pid: Pid, file: &str, name: &str) -> u64 {
    proc_number(pid, file, name).unwrap_or_else(|error| panic!("{error}"))
}

/// Whether the directory is on tmpfs, where nothing is durable and the kernel counts no writes.
pub(crate) fn is_tmpfs(directory: &Path) -> bool {
    const TMPFS_MAGIC: i64 = 0x0102_1994;
    let statistics = rustix::fs::statfs(directory).expect("statfs of a directory of ours");
    statistics.f_type == TMPFS_MAGIC
}

pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Raises this process's limit of open files, which the servers inherit.
pub(crate) fn allow_many_files() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised)
        .expect("raise the soft limit of open files to the hard one");
    let files = limit.maximum.unwrap_or(u64::MAX);
    assert!(files > 4000, "this test opens many connections; `ulimit -Hn` allows {files} files");
}
