//! A process that outlives the program that started it.
//!
//! After the end of a process the kernel may give its id to another one. So a process is identified
//! by its id, its start time and its program's file. To send a signal, `signal` opens a descriptor
//! of the process, then checks its identity, then uses the descriptor. A process that gets the id
//! after the check does not get the signal.

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};
use urd_tools::process::Stat;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    /// Start time, in clock ticks since the machine's start.
    start_ticks: u64,
    program: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessState {
    Running,
    Paused,
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignalAction {
    Terminate,
    Kill,
    Pause,
    Resume,
}

impl Process {
    /// The identity of a child that was just started from `program`. `None` if `/proc` has no
    /// process `pid`.
    pub(crate) fn of_child(pid: u32, program: &Path) -> Option<Process> {
        let pid = i32::try_from(pid).ok()?;
        Some(Process { pid, start_ticks: Stat::of(pid)?.start_ticks, program: program.into() })
    }

    pub(crate) fn state(&self) -> ProcessState {
        let Some(stat) = Stat::of(self.pid).filter(|stat| stat.start_ticks == self.start_ticks)
        else {
            return ProcessState::Stopped;
        };
        match stat.state {
            // A zombie counts as stopped: it has ended, and only its exit status is not read yet.
            'Z' | 'X' => ProcessState::Stopped,
            _ if !self.runs_its_program() => ProcessState::Stopped,
            'T' | 't' => ProcessState::Paused,
            _ => ProcessState::Running,
        }
    }

    /// Returns false if the process has already exited.
    pub(crate) fn signal(&self, action: SignalAction) -> Result<bool, String> {
        let failed = |errno: Errno| format!("process {}: {errno}", self.pid);
        let Some(pid) = Pid::from_raw(self.pid) else { return Ok(false) };
        let descriptor = match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(descriptor) => descriptor,
            Err(Errno::SRCH) => return Ok(false),
            Err(errno) => return Err(failed(errno)),
        };
        if self.state() == ProcessState::Stopped {
            return Ok(false);
        }
        let signals: &[Signal] = match action {
            // A paused process handles SIGTERM only when it is resumed.
            SignalAction::Terminate => &[Signal::TERM, Signal::CONT],
            SignalAction::Kill => &[Signal::KILL],
            SignalAction::Pause => &[Signal::STOP],
            SignalAction::Resume => &[Signal::CONT],
        };
        for signal in signals {
            match pidfd_send_signal(&descriptor, *signal) {
                Ok(()) => {}
                Err(Errno::SRCH) => return Ok(false),
                Err(errno) => return Err(failed(errno)),
            }
        }
        Ok(true)
    }

    /// Returns false on timeout.
    pub(crate) fn wait_for(&self, state: ProcessState, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while self.state() != state {
            if Instant::now() >= deadline {
                return false;
            }
            thread::sleep(POLL_INTERVAL);
        }
        true
    }

    /// Whether the process runs its recorded program, even if a newer build has replaced the file.
    fn runs_its_program(&self) -> bool {
        match fs::read_link(format!("/proc/{}/exe", self.pid)) {
            Ok(file) => {
                let text = file.to_string_lossy();
                Path::new(text.strip_suffix(" (deleted)").unwrap_or(&text)) == self.program
            }
            // `/proc/PID/exe` of another user's process is unreadable, so its id and start time
            // must suffice to identify it.
            Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn sleeper() -> (Child, Process) {
        let program = fs::canonicalize("/bin/sleep").unwrap();
        let child = Command::new(&program).arg("1000").spawn().unwrap();
        let process = Process::of_child(child.id(), &program).unwrap();
        assert!(process.wait_for(ProcessState::Running, TIMEOUT));
        (child, process)
    }

    #[test]
    fn states_follow_the_signals() {
        let (mut child, process) = sleeper();
        assert_eq!(process.signal(SignalAction::Pause), Ok(true));
        assert!(process.wait_for(ProcessState::Paused, TIMEOUT));
        assert_eq!(process.signal(SignalAction::Resume), Ok(true));
        assert!(process.wait_for(ProcessState::Running, TIMEOUT));
        assert_eq!(process.signal(SignalAction::Pause), Ok(true));
        assert_eq!(process.signal(SignalAction::Terminate), Ok(true), "a paused one, too");
        assert!(process.wait_for(ProcessState::Stopped, TIMEOUT), "though nobody waited for it");
        child.wait().unwrap();
        assert_eq!(process.signal(SignalAction::Kill), Ok(false));
    }

    #[test]
    fn other_process_with_the_same_id_gets_no_signal() {
        let (mut child, process) = sleeper();
        let later = Process { start_ticks: process.start_ticks + 1, ..process.clone() };
        let other = Process { program: "/bin/other".into(), ..process.clone() };
        for other_process in [later, other] {
            assert_eq!(other_process.state(), ProcessState::Stopped);
            assert_eq!(other_process.signal(SignalAction::Kill), Ok(false));
        }
        assert_eq!(process.state(), ProcessState::Running);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
