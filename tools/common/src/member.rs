//! Members of a cluster as child processes, for tests, `torture` and benches.

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::ports;
use crate::process::Child;
use crate::server;

const HEALTH_INTERVAL: Duration = Duration::from_millis(20);
const LOG_LINES_SHOWN: usize = 15;

/// A cluster member that is run as a child process. It keeps its ports and files while it is stopped.
#[derive(Debug)]
pub struct Member {
    pub name: String,
    /// Whether the member uses TLS for clients and peers.
    pub tls: bool,
    /// `HOST:PORT` for clients.
    pub client: String,
    /// `HOST:PORT` for peers.
    pub peer: String,
    /// A command through which the server is started, such as `ip netns exec NAME`. May be empty. See [`server::command`].
    pub through: Vec<String>,
    /// `--initial-cluster` and `--initial-cluster-state`.
    pub initial: (String, &'static str),
    pub data: PathBuf,
    /// The file with the member's output, from all its starts.
    pub log: PathBuf,
    pub child: Option<Child>,
    pub paused: bool,
}

impl Member {
    /// Member `nth`, counted from 0, named `infra1` and so on, on free ports of 127.0.0.1. Data and log are in
    /// `directory`.
    pub fn new(directory: &Path, nth: usize) -> Member {
        let name = format!("infra{}", nth + 1);
        let address = || format!("127.0.0.1:{}", ports::free());
        Member {
            tls: false,
            client: address(),
            peer: address(),
            through: Vec::new(),
            initial: (String::new(), "new"),
            data: directory.join(&name),
            log: directory.join(format!("{name}.log")),
            child: None,
            paused: false,
            name,
        }
    }

    /// Sets `--initial-cluster` of all `members`, so that they start as one new cluster.
    pub fn join(members: &mut [Member]) {
        let all: Vec<String> = members.iter().map(Member::initial_part).collect();
        for member in members {
            member.initial = (all.join(","), "new");
        }
    }

    pub fn client_url(&self) -> String {
        self.url(&self.client)
    }

    pub fn peer_url(&self) -> String {
        self.url(&self.peer)
    }

    fn url(&self, address: &str) -> String {
        format!("{}://{address}", if self.tls { "https" } else { "http" })
    }

    /// The member's `NAME=PEER_URL` in `--initial-cluster`.
    pub fn initial_part(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// Starts `program` with the member's flags and with `arguments`.
    pub fn launch(&mut self, program: &Path, arguments: &[String]) -> io::Result<()> {
        assert!(self.child.is_none(), "{} still runs", self.name);
        let mut command = server::command(program, &self.through);
        let urls = [self.client_url(), self.peer_url()];
        let urls = urls.each_ref().map(String::as_str);
        command
            .args(server::flags(&self.name, &self.data, urls, &self.initial.0))
            .arg(format!("--initial-cluster-state={}", self.initial.1))
            .args(arguments);
        server::log_to(&mut command, &self.log)?;
        if let Some(directory) = self.log.parent() {
            command.current_dir(directory);
        }
        self.child = Some(Child::spawn(&mut command)?);
        Ok(())
    }

    /// Whether the member's process runs, paused or not.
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
        let log = server::log_end(&self.log, LOG_LINES_SHOWN).unwrap_or_default();
        io::Error::other(format!("{}: {reason}\n{log}", self.name))
    }

    /// Sends SIGKILL and waits for the process to exit. Returns the time of the signal, since freeing its memory delays the exit.
    pub fn kill(&mut self) -> Instant {
        self.signal(Signal::KILL);
        let killed = Instant::now();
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

    /// Sends SIGTERM, which asks for an orderly end.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            child.signal(signal);
        }
    }
}
