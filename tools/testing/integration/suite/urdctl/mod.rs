//! `urdctl`, compared with etcdctl, and during failures.
//!
//! - [`lockstep`]: output and exit codes of all commands, compared with etcdctl
//! - [`flags`]: flags, environment, help, errors
//! - [`failover`]: unreachable endpoints, dead members
//! - [`streaming`]: commands that run until interrupted: watch, lock, elect, lease keep-alive,
//!   make-mirror
//! - [`history_and_revert`]: history, undo, revert, export, import, diff
//! - [`progress`]: the progress of long operations
//! - [`snapshot_and_check`]: snapshot save, check
//! - [`tls_and_login`]: TLS and logins, also of `benchmark` and `localcluster`
//! - [`users`]: users and roles, compared with etcdctl 3.7
//! - [`v2`]: the v2 command line, compared with etcdctl

mod failover;
mod flags;
mod history_and_revert;
mod lockstep;
mod progress;
mod snapshot_and_check;
mod streaming;
mod tls_and_login;
mod users;
mod v2;

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::Signal;
use urd_tools::process::Child;

use crate::harness::{built, etcdctl_path, wait_until};

/// Limit of a command on a busy CI machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The two clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ctl {
    Etcdctl,
    Urdctl,
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Printed {
    code: Option<i32>,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
}

impl Printed {
    fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    /// The output. Panics unless the exit code is `code`.
    #[track_caller]
    fn expect(&self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{}{}", self.stdout(), self.stderr());
        self.stdout()
    }
}

impl Ctl {
    /// A command with only these `ETCDCTL_*` variables.
    fn command(self, variables: &[(&str, &str)]) -> Command {
        let mut command = match self {
            Ctl::Etcdctl => Command::new(etcdctl_path()),
            Ctl::Urdctl => Command::new(built("urdctl")),
        };
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCDCTL_") {
                command.env_remove(name);
            }
        }
        command.envs(variables.iter().copied());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command to its end.
    fn run(self, command: &mut Command, input: &[u8]) -> Printed {
        let mut child = command.spawn().expect("start a command");
        let mut stdin = child.stdin.take().expect("standard input is piped");
        let input = input.to_vec();
        // A command that does not read its input causes a broken pipe.
        let writer = std::thread::spawn(move || stdin.write_all(&input).ok());
        let waiter = std::thread::spawn(move || child.wait_with_output());
        wait_until(&format!("the end of {command:?}"), TIMEOUT, || waiter.is_finished());
        writer.join().expect("the thread that writes standard input");
        let output = waiter.join().expect("the thread that waits").expect("wait for a child");
        Printed { code: output.status.code(), stdout: output.stdout, stderr: output.stderr }
    }
}

/// Runs `urdctl` with an endpoint.
fn urdctl(endpoints: &str, arguments: &[&str]) -> Printed {
    let mut command = Ctl::Urdctl.command(&[("ETCDCTL_ENDPOINTS", endpoints)]);
    Ctl::Urdctl.run(command.args(arguments), b"")
}

/// A command that runs until it is dropped.
struct Running {
    child: Child,
    lines: mpsc::Receiver<String>,
    complaints: mpsc::Receiver<String>,
}

impl Running {
    fn start(command: &mut Command) -> Running {
        let mut child = Child::spawn(command).expect("start a command");
        let lines = lines_of(child.stdout.take().expect("standard output is piped"));
        let complaints = lines_of(child.stderr.take().expect("standard error is piped"));
        Running { child, lines, complaints }
    }

    fn urdctl(endpoints: &str, arguments: &[&str]) -> Running {
        let mut command = Ctl::Urdctl.command(&[("ETCDCTL_ENDPOINTS", endpoints)]);
        Running::start(command.args(arguments))
    }

    /// Waits for `count` lines of standard output.
    #[track_caller]
    fn lines(&self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.line()).collect()
    }

    #[track_caller]
    fn line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).unwrap_or_else(|error| {
            panic!(
                "no more lines ({error}); it printed: {:?}",
                self.complaints.try_iter().collect::<Vec<_>>()
            )
        })
    }

    /// Waits for a line of standard error that contains `word`.
    #[track_caller]
    fn complaint(&self, word: &str) -> String {
        loop {
            let line = self.complaints.recv_timeout(TIMEOUT);
            let line = line.unwrap_or_else(|error| panic!("no line with {word:?} ({error})"));
            if line.contains(word) {
                return line;
            }
        }
    }

    fn type_line(&mut self, line: &str) {
        let stdin = self.child.stdin.as_mut().expect("standard input is piped");
        writeln!(stdin, "{line}").expect("write to a child");
    }

    /// Sends SIGINT, like Ctrl-C. Returns the exit code.
    #[track_caller]
    fn interrupt(&mut self) -> Option<i32> {
        self.child.signal(Signal::INT);
        self.wait()
    }

    #[track_caller]
    fn wait(&mut self) -> Option<i32> {
        let status = self.child.wait(TIMEOUT).expect("wait for a child");
        status.expect("the command ends in time").code()
    }
}

fn lines_of(pipe: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).lines() {
            let Ok(line) = line else { return };
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}
