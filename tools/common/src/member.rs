//! Members of a cluster as processes. Tests, `torture`, the benches and `localcluster` all launch
//! them with [`MemberProcess`].

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::certificates::Certificates;
use crate::grpc::endpoint::Endpoint;
use crate::ports;
use crate::process::Child;
use crate::server;
use crate::tls::{ClientTls, HTTP_2};

const HEALTH_INTERVAL: Duration = Duration::from_millis(20);
const LOG_LINES_SHOWN: usize = 15;

/// A cluster member that is run as a child process. It keeps its ports and files while it is
/// stopped.
#[derive(Debug)]
pub struct MemberProcess {
    pub name: String,
    /// The certificates with which the member uses TLS for clients and peers. `None` without TLS.
    pub certificates: Option<Certificates>,
    /// `HOST:PORT` for clients.
    pub client: String,
    /// `HOST:PORT` for peers.
    pub peer: String,
    /// The peer URL to advertise. `None`: the one at which the member listens.
    pub advertised_peer_url: Option<String>,
    /// A command through which the server is started, such as `ip netns exec NAME`. May be empty.
    /// See [`server::command`].
    pub wrapper_command: Vec<String>,
    /// The value of `--initial-cluster`.
    pub initial_cluster: String,
    /// The value of `--initial-cluster-state`: `new` or `existing`.
    pub initial_state: &'static str,
    pub data: PathBuf,
    /// The file with the member's output, from all its starts.
    pub log: PathBuf,
    pub child: Option<Child>,
    pub paused: bool,
}

/// The name of member `nth`, counted from 0: `infra1`, `infra2` and so on.
pub fn name(nth: usize) -> String {
    format!("infra{}", nth + 1)
}

/// The value of `--initial-cluster` that lists `members`.
pub fn initial_cluster(members: &[MemberProcess]) -> String {
    members.iter().map(MemberProcess::initial_part).collect::<Vec<_>>().join(",")
}

/// The endpoints at which clients in this process reach the `members` of one cluster.
pub fn endpoints(members: &[MemberProcess]) -> io::Result<Vec<Endpoint>> {
    let tls = match members.iter().find_map(|member| member.certificates.as_ref()) {
        Some(certificates) => certificates.client_tls().map_err(io::Error::other)?,
        None => ClientTls::none(HTTP_2),
    };
    let endpoint = |member: &MemberProcess| Endpoint::new(&member.client_url(), &tls);
    members.iter().map(endpoint).collect::<Result<_, _>>().map_err(io::Error::other)
}

impl MemberProcess {
    /// Member `nth`, counted from 0, on free ports of 127.0.0.1. Data and log are in `directory`.
    pub fn new(directory: &Path, nth: usize) -> MemberProcess {
        MemberProcess::on_ports(directory, &name(nth), ports::free(), ports::free())
    }

    /// A member on these ports of 127.0.0.1. Its data are in `directory/NAME`, and its log is
    /// `directory/NAME.log`.
    pub fn on_ports(
        directory: &Path,
        name: &str,
        client_port: u16,
        peer_port: u16,
    ) -> MemberProcess {
        MemberProcess {
            name: name.to_owned(),
            certificates: None,
            client: format!("127.0.0.1:{client_port}"),
            peer: format!("127.0.0.1:{peer_port}"),
            advertised_peer_url: None,
            wrapper_command: Vec::new(),
            initial_cluster: String::new(),
            initial_state: "new",
            data: directory.join(name),
            log: directory.join(format!("{name}.log")),
            child: None,
            paused: false,
        }
    }

    /// Sets `--initial-cluster` of all `members`, so that they start as one new cluster.
    pub fn join(members: &mut [MemberProcess]) {
        let cluster = initial_cluster(members);
        for member in members {
            member.initial_cluster.clone_from(&cluster);
        }
    }

    /// Makes the next starts join the running cluster that `initial_cluster` lists.
    pub fn join_existing(&mut self, initial_cluster: String) {
        self.initial_cluster = initial_cluster;
        self.initial_state = "existing";
    }

    pub fn client_url(&self) -> String {
        self.url(&self.client)
    }

    /// The peer URL that the member advertises.
    pub fn peer_url(&self) -> String {
        self.advertised_peer_url.clone().unwrap_or_else(|| self.url(&self.peer))
    }

    fn url(&self, address: &str) -> String {
        format!("{}://{address}", if self.certificates.is_some() { "https" } else { "http" })
    }

    /// The member's `NAME=PEER_URL` in `--initial-cluster`.
    pub fn initial_part(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// The names of etcd's flags for the member's name, data directory, URLs and initial cluster,
    /// each with its value.
    pub fn settings(&self) -> [(&'static str, String); 7] {
        [
            ("name", self.name.clone()),
            ("data-dir", self.data.display().to_string()),
            ("listen-client-urls", self.client_url()),
            ("advertise-client-urls", self.client_url()),
            ("listen-peer-urls", self.url(&self.peer)),
            ("initial-advertise-peer-urls", self.peer_url()),
            ("initial-cluster", self.initial_cluster.clone()),
        ]
    }

    /// The [settings](MemberProcess::settings) in the form `--name=value`.
    pub fn flags(&self) -> [String; 7] {
        self.settings().map(|(name, value)| format!("--{name}={value}"))
    }

    /// The command that runs `program` in the log's directory, with the member's flags and then
    /// `arguments`.
    pub fn command(&self, program: &Path, arguments: &[String]) -> Command {
        let mut command = server::command(program, &self.wrapper_command);
        command.args(self.flags()).arg(format!("--initial-cluster-state={}", self.initial_state));
        if let Some(certificates) = &self.certificates {
            command.args(certificates.member_flags(&self.name));
        }
        command.args(arguments);
        if let Some(directory) = self.log.parent() {
            command.current_dir(directory);
        }
        command
    }

    /// Starts `program` with the member's flags and with `arguments`.
    pub fn launch(&mut self, program: &Path, arguments: &[String]) -> io::Result<()> {
        self.spawn(&mut self.command(program, arguments))
    }

    /// Starts `command` as the member's process, and appends its output to the log.
    pub fn spawn(&mut self, command: &mut Command) -> io::Result<()> {
        assert!(self.child.is_none(), "{} still runs", self.name);
        server::log_to(command, &self.log)?;
        self.child = Some(Child::spawn(command)?);
        Ok(())
    }

    /// Waits for the end of the member's process. Fails if there is none, or if it still runs after
    /// `timeout`.
    pub fn wait_exit(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let Some(child) = &mut self.child else { return Err(self.failure("it does not run")) };
        let Some(status) = child.wait(timeout)? else {
            return Err(self.failure(&format!("it did not end within {timeout:?}")));
        };
        self.child = None;
        Ok(status)
    }

    /// Whether the member's process runs, paused or not. If it has ended, forgets the process, so
    /// that the member can be started again.
    pub fn runs(&mut self) -> bool {
        let runs = self.child.as_mut().is_some_and(|child| matches!(child.ended(), Ok(None)));
        if !runs {
            self.child = None;
            self.paused = false;
        }
        runs
    }

    /// Waits until the member is healthy, for at most `timeout`. The member must not use TLS.
    pub fn wait_until_healthy(&mut self, timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            if !self.runs() {
                return Err(self.failure("it ended by itself"));
            }
            match server::health(&self.client) {
                Ok(()) => return Ok(()),
                Err(_) if Instant::now() < deadline => thread::sleep(HEALTH_INTERVAL),
                Err(error) => return Err(self.failure(&format!("it is not healthy: {error}"))),
            }
        }
    }

    /// The error `reason`, with the end of the member's log.
    pub fn failure(&self, reason: &str) -> io::Error {
        io::Error::other(format!("{}: {reason}\n{}", self.name, self.log_end(LOG_LINES_SHOWN)))
    }

    /// The last `lines` lines of the member's log. Empty if it is unreadable.
    pub fn log_end(&self, lines: usize) -> String {
        server::log_end(&self.log, lines).unwrap_or_default()
    }

    /// Sends SIGKILL and waits for the process to exit. Returns the time of the signal, since
    /// freeing its memory delays the exit.
    pub fn kill(&mut self) -> Instant {
        self.signal(Signal::KILL);
        let killed = Instant::now();
        // Dropping the `Child` waits for its exit.
        self.child = None;
        self.paused = false;
        killed
    }

    /// Sends SIGSTOP. The sockets stay open.
    pub fn pause(&mut self) {
        self.signal(Signal::STOP);
        self.paused = true;
    }

    pub fn resume(&mut self) {
        self.signal(Signal::CONT);
        self.paused = false;
    }

    /// Sends SIGTERM, for a graceful shutdown.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            child.signal(signal);
        }
    }
}
