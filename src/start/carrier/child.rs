//! The carried etcd, as a child that gets this process's flags and signals, and dies with it.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{self, Command, ExitCode, ExitStatus};
use std::sync::Arc;
use std::{env, fs};

use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::{Handle, Signals};
use urd_base::mutex::Mutex;
use urd_config::takeover::{arguments_of_etcd, own_variables};
use urd_system::service_manager::ServiceManager;

/// The variable that makes this binary become etcd. Its value is the parent's process id, a space,
/// and etcd's path.
const BECOME_ETCD_VARIABLE: &str = "_URD_BECOME_ETCD";
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

#[derive(Clone, Debug)]
pub(super) struct EtcdBinary {
    pub(super) path: PathBuf,
}

impl EtcdBinary {
    /// The command that runs etcd with this process's arguments and environment, except for Urd's
    /// own flags and variables.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.arg0("etcd").args(arguments_of_etcd(env::args_os().skip(1)));
        for variable in own_variables() {
            command.env_remove(variable);
        }
        command
    }

    /// etcd's version, or why it cannot run with this process's flags.
    pub(super) fn version(&self) -> Result<String, String> {
        let path = self.path.display();
        let output = self.command().arg("--version").output();
        let output = output.map_err(|error| format!("cannot run {path}: {error}"))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        match stdout.lines().find_map(|line| line.strip_prefix("etcd Version: ")) {
            // Urd prints etcd's line too, and must not be taken for an etcd.
            Some(version) if !stdout.contains("urd Version") => Ok(version.to_owned()),
            _ => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let first_line =
                    stderr.lines().next().unwrap_or("it does not print etcd's version");
                Err(format!("{path} refuses to run: {first_line}"))
            }
        }
    }

    /// Starts etcd as a child, and a thread that forwards this process's signals to it. Call it on
    /// the main thread, because the kernel kills the child when the calling thread ends.
    pub(super) fn start(&self) -> io::Result<RunningEtcd> {
        // Fail here if etcd's binary is missing: the child would notice that only after its start.
        fs::metadata(&self.path)?;
        let mut signals = Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2])?;
        let mut parent_and_path = std::ffi::OsString::from(format!("{} ", process::id()));
        parent_and_path.push(&self.path);
        // The child is this binary again, which asks to be killed with its parent and then becomes
        // etcd.
        let mut command = urd_system::process::again();
        command.env(BECOME_ETCD_VARIABLE, parent_and_path);
        if env::var_os(NOTIFY_SOCKET).is_some() {
            command.env(NOTIFY_SOCKET, relay_readiness()?);
        }
        let child = RunningEtcd {
            process: Arc::new(Mutex::new(command.spawn()?)),
            signals: signals.handle(),
        };
        let process = Arc::clone(&child.process);
        urd_base::thread::spawn("urd-signals", move || {
            for signal in signals.forever().filter_map(Signal::from_named_raw) {
                let mut process = process.lock();
                // The id of a child that has been reaped may belong to another process.
                if matches!(process.try_wait(), Ok(None)) {
                    kill_process(Pid::from_child(&process), signal).ok();
                }
            }
        })?;
        Ok(child)
    }
}

/// Replaces this process by etcd, if a carrier has started it for that. Returns only otherwise, or
/// with an error.
///
/// Only the child itself can ask the kernel for a signal at its parent's death. This second start
/// of the binary does so without `unsafe` code between `fork` and `exec`.
pub fn become_etcd_if_child() -> io::Result<()> {
    let Some(parent_and_path) = env::var_os(BECOME_ETCD_VARIABLE) else { return Ok(()) };
    let parent_and_path = parent_and_path.to_string_lossy();
    let (parent_pid, path) = parent_and_path.split_once(' ').unwrap_or_default();
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // The kernel sends no signal for a parent that has died before that call.
    if parent_pid.parse() != Ok(Pid::as_raw(getppid())) {
        return Err(io::Error::other("the process that carries etcd has exited"));
    }
    let error = EtcdBinary { path: path.into() }.command().env_remove(BECOME_ETCD_VARIABLE).exec();
    Err(io::Error::new(error.kind(), format!("cannot run the carried etcd {path}: {error}")))
}

/// Starts a thread that relays etcd's readiness notification to systemd, which accepts it only from
/// the process that it has started. Returns the thread's socket, as a value of `NOTIFY_SOCKET` for
/// etcd.
fn relay_readiness() -> io::Result<impl AsRef<OsStr>> {
    let name = format!("urd-carrier-{:x}", urd_base::random::unpredictable()?);
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    urd_base::thread::spawn("urd-notify", move || {
        // etcd sends nothing but `READY=1`. A datagram from another local process could only report
        // readiness too early.
        if socket.recv(&mut [0; 64]).is_ok() {
            ServiceManager::of_environment().ready("the carried etcd serves clients");
        }
    })?;
    Ok(format!("@{name}"))
}

pub(super) struct RunningEtcd {
    process: Arc<Mutex<process::Child>>,
    signals: Handle,
}

impl RunningEtcd {
    /// The exit code for this process, once etcd has ended.
    pub(super) fn try_exit_code(&self) -> Option<ExitCode> {
        self.process.lock().try_wait().ok().flatten().map(exit_code)
    }

    /// The bytes of memory that etcd uses, without its mapped files.
    pub(super) fn memory_bytes(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.lock().id()));
        let status = status.unwrap_or_default();
        let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
        kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or(0) << 10
    }

    /// Kills etcd with SIGKILL, and waits for its end. After SIGTERM, a leader would wait for
    /// seconds to transfer leadership.
    pub(super) fn kill(self) -> io::Result<()> {
        // End the thread that forwards signals to etcd.
        self.signals.close();
        let mut process = self.process.lock();
        process.kill()?;
        process.wait().map(drop)
    }
}

/// The exit code of this process for etcd's `status`. After an orderly stop, etcd ends by the
/// signal that it has received, which service managers count as a success. Other signals give 128
/// plus their number, as in a shell.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = match (status.code(), status.signal()) {
        (Some(code), _) => code,
        (None, Some(SIGINT | SIGTERM)) => 0,
        (None, signal) => 128 + signal.unwrap_or(0),
    };
    ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
}
