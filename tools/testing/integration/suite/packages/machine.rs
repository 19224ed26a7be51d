//! A machine with systemd in namespaces, see `boot.sh`.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::harness::{READY_TIMEOUT, directory_on_disk, has_namespaces, ignore, try_wait_for};

const BOOT: &str = include_str!("boot.sh");
const COMMAND_SECONDS_MAX: &str = "120";

pub(crate) struct Machine {
    /// The script. It stops the machine when its standard input ends.
    script: Child,
    /// systemd's, outside of its namespace.
    pid: u32,
    _directory: TempDir,
}

impl Machine {
    /// Whether this user and kernel have what a machine needs. If not, skips the test.
    pub(crate) fn is_possible() -> bool {
        let known = fs::read_to_string("/proc/filesystems").expect("list the file systems");
        if !known.split_whitespace().any(|name| name == "cgroup2") {
            ignore("it needs version 2 of cgroups");
            return false;
        }
        has_namespaces()
    }

    /// Boots the machine, which has this directory as `/files`. Check [`Machine::is_possible`]
    /// before.
    pub(crate) fn boot(files: &Path) -> Machine {
        let directory = directory_on_disk();
        fs::write(directory.path().join("boot.sh"), BOOT).expect("write the script");
        let log = fs::File::create(directory.path().join("boot.log")).expect("create the log");
        let mut script = Command::new("unshare")
            .args(["--mount", "--net", "--ipc", "--uts", "bash", "boot.sh"])
            .current_dir(directory.path())
            .env("FILES", files)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("a second descriptor"))
            .stderr(log)
            .spawn()
            .expect("run unshare (util-linux)");
        let booted = try_wait_for(READY_TIMEOUT, || match script.try_wait().expect("wait") {
            Some(_) => Some(None),
            None => systemd_below(script.id()).filter(|pid| is_up(*pid)).map(Some),
        });
        let Some(Some(pid)) = booted else {
            let log = fs::read_to_string(directory.path().join("boot.log"));
            drop(script.stdin.take());
            script.wait().expect("wait for the script");
            panic!("systemd does not boot: {}", log.unwrap_or_default());
        };
        Machine { script, pid, _directory: directory }
    }

    /// Runs commands of a shell, and returns their output. They must succeed.
    pub(crate) fn run(&self, commands: &str) -> String {
        let output = inside(self.pid, commands).output().expect("run nsenter (util-linux)");
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).into_owned();
        assert!(output.status.success(), "{commands}: {}\n{text}", output.status);
        text
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.script.stdin.take());
        self.script.wait().ok();
    }
}

fn inside(pid: u32, commands: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--target", &pid.to_string(), "--mount", "--pid", "--net", "--ipc", "--uts"]);
    command.args(["--cgroup", "--root", "--wd", "env", "-i"]);
    command.args(["PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root"]);
    command.args(["timeout", COMMAND_SECONDS_MAX, "sh", "-ec", commands]);
    command
}

fn is_up(pid: u32) -> bool {
    let probe = inside(pid, "systemctl --quiet is-active basic.target").output();
    probe.is_ok_and(|output| output.status.success())
}

/// The systemd among the descendants of a process.
fn systemd_below(pid: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    let mut children = children.split_whitespace().filter_map(|child| child.parse().ok());
    children.find_map(|child: u32| {
        let name = fs::read_to_string(format!("/proc/{child}/comm")).ok()?;
        if name.trim() == "systemd" { Some(child) } else { systemd_below(child) }
    })
}
