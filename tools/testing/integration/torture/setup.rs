//! Prepares what needs root, and cleans up.
//!
//! A panic in a release build runs no destructors. So this process only waits for the inner run,
//! and cleans up whatever happens there.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tempfile::TempDir;
use urd_tools::lab::disk::LoopDisk;
use urd_tools::lab::network::Namespaces;
use urd_tools::process::Stat;

use crate::cli::Cli;
use crate::faults;

/// Prefix of the network namespaces' names.
const KIND: &str = "urd-torture-";
/// Space for the log's segments (64 MiB each, made in advance), a checkpoint, and the remains of a
/// full disk. The files are sparse.
const DISK_BYTES: u64 = 1 << 30;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Exit codes in addition to those of the inner run.
const EXIT_USAGE: u8 = 2;
const EXIT_SETUP_FAILED: u8 = 3;
const EXIT_INTERRUPTED: u8 = 130;

/// Prepares, runs the inner run, and cleans up.
pub(crate) fn run(cli: &Cli, seed: u64) -> ExitCode {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        if let Err(error) = signal_hook::flag::register(signal, Arc::clone(&interrupted)) {
            eprintln!("torture: signals: {error}");
            return ExitCode::from(EXIT_SETUP_FAILED);
        }
    }
    let members = usize::from(cli.members);
    match Setup::new(members) {
        Ok(mut setup) => {
            let has_network = setup.namespaces.is_some();
            if !faults::is_any_possible(&cli.only, members, has_network, setup.disks.len()) {
                eprintln!(
                    "torture: --only={} matches no fault that is possible here: check the \
                     spelling, and run as root for network and disk faults",
                    cli.only.join(",")
                );
                return ExitCode::from(EXIT_USAGE);
            }
            let code = setup.perform(cli, seed, &interrupted);
            if cli.keep || code.is_some_and(|code| code != 0) {
                setup.keep();
            }
            ExitCode::from(code.unwrap_or(EXIT_INTERRUPTED))
        }
        Err(error) => {
            eprintln!("torture: the preparation failed: {error}");
            ExitCode::from(EXIT_SETUP_FAILED)
        }
    }
}

/// Fields are dropped in this order: a disk must be unmounted before its directory is removed.
struct Setup {
    namespaces: Option<Namespaces>,
    disks: Vec<LoopDisk>,
    directory: TempDir,
}

impl Setup {
    fn new(members: usize) -> Result<Setup, String> {
        let directory = tempfile::Builder::new().prefix(KIND).tempdir();
        let directory = directory.map_err(|error| error.to_string())?;
        let mut setup = Setup { namespaces: None, disks: Vec::new(), directory };
        if !rustix::process::geteuid().is_root() {
            println!("without root: no faults of links and disks");
            return Ok(setup);
        }
        setup.namespaces = Some(Namespaces::create(KIND, members)?);
        for nth in 0..members {
            let name = urd_tools::member::name(nth);
            match LoopDisk::mount(setup.directory.path(), &name, DISK_BYTES) {
                Ok(disk) => setup.disks.push(disk),
                Err(error) => {
                    println!("no full disks, as none can be mounted: {error}");
                    std::fs::remove_dir(setup.directory.path().join(name)).ok();
                    break;
                }
            }
        }
        Ok(setup)
    }

    /// Runs the inner run to its end. Returns its exit code, or `None` if it was interrupted.
    fn perform(&self, cli: &Cli, seed: u64, interrupted: &AtomicBool) -> Option<u8> {
        let mut child = match self.command(cli, seed).and_then(|mut command| {
            command.process_group(0).spawn().map_err(|error| format!("start {command:?}: {error}"))
        }) {
            Ok(child) => child,
            Err(error) => {
                eprintln!("torture: {error}");
                return Some(EXIT_SETUP_FAILED);
            }
        };
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.expect("a child's process id is a positive number");
        let mut ended = false;
        while !ended && !interrupted.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
            // Not reaped yet, so that the id stays reserved until the whole group has ended.
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
            ended = !matches!(waitid(WaitId::Pid(pid), options), Ok(None));
        }
        if !ended {
            println!("interrupted");
        }
        end_group(pid);
        let code = child.wait().ok().and_then(|status| status.code());
        if !ended {
            return None;
        }
        // A panic of a release build ends with a signal and without an exit code.
        Some(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
    }

    fn command(&self, cli: &Cli, seed: u64) -> Result<Command, String> {
        let own = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut command = match &self.namespaces {
            None => Command::new(own),
            Some(namespaces) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", &namespaces.network().hub()]).arg(own);
                command.arg("--network").arg(namespaces.network().prefix());
                command
            }
        };
        command.arg("--directory").arg(self.directory.path());
        command.arg("--members").arg(cli.members.to_string());
        match (&cli.upgrade_from, cli.damage) {
            (Some(old), _) => command.arg("--upgrade-from").arg(old),
            (None, Some(rounds)) => command.arg("--damage").arg(rounds.to_string()),
            (None, None) => command.arg("--seconds").arg(cli.duration().as_secs().to_string()),
        };
        command.arg("--seed").arg(seed.to_string());
        if let Some(urd) = &cli.urd {
            command.arg("--urd").arg(urd);
        }
        if !cli.only.is_empty() {
            command.arg("--only").arg(cli.only.join(","));
        }
        Ok(command)
    }

    /// Keeps logs and data. Copies the content of the disks, which are unmounted.
    fn keep(&mut self) {
        self.directory.disable_cleanup(true);
        for disk in self.disks.drain(..) {
            let kept = disk.path().with_extension("kept");
            let copied = Command::new("cp").arg("-a").arg(disk.path()).arg(&kept).output();
            if let Err(error) = copied {
                eprintln!("torture: keep {}: {error}", disk.path().display());
            }
        }
        println!("kept: {}", self.directory.path().display());
    }
}

/// Kills all processes of the inner run's group and waits for their end.
fn end_group(group: Pid) {
    if group_lives(group) {
        kill_process_group(group, Signal::KILL).ok();
    }
    // A disk can be unmounted only when its files are closed.
    while group_lives(group) {
        thread::sleep(POLL_INTERVAL);
    }
}

fn group_lives(group: Pid) -> bool {
    let Ok(processes) = std::fs::read_dir("/proc") else { return false };
    let mut pids = processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.any(|pid| {
        let stat = Stat::of(pid).filter(|stat| !matches!(stat.state, 'Z' | 'X'));
        stat.is_some_and(|stat| stat.group == group.as_raw_nonzero().get())
    })
}
