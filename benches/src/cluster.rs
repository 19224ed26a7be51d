//! Clusters under measurement: one member or several, with fresh data and free ports, all on this
//! machine.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use nix::time::clock_getcpuclockid;
use rustix::process::Pid;
use tempfile::TempDir;
use urd_proto::etcdserverpb::StatusResponse;
use urd_tools::certificates::Certificates;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::member::{self, MemberProcess};
use urd_tools::runtime::Executor;
use urd_tools::{members, process};

/// Generous, because etcd reads all its keys at startup.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// For a restarted member to apply what it missed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const STATUS_INTERVAL: Duration = Duration::from_millis(20);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(8);
/// Pause after a refused removal.
const REMOVE_INTERVAL: Duration = Duration::from_millis(200);

/// A program with etcd's flags, and its name in the results.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: String,
    pub path: PathBuf,
    /// Flags that only this program gets.
    pub flags: Vec<String>,
    /// A shell command that runs in place of `path`; see [`Program::peer`].
    pub command: Option<String>,
}

impl Program {
    pub fn new(name: &str, path: PathBuf) -> Program {
        Program { name: name.into(), path, flags: Vec::new(), command: None }
    }

    /// Reads `NAME=COMMAND`. A command that uses `$PORT` is one server with other flags. Any other
    /// gets etcd's flags.
    pub fn peer(text: &str) -> Result<Program, String> {
        let parts = text.split_once('=').filter(|(name, it)| !name.is_empty() && !it.is_empty());
        let (name, command) = parts.ok_or("write NAME=COMMAND, such as other=/opt/other/etcd")?;
        Ok(Program { command: Some(command.into()), ..Program::new(name, name.into()) })
    }

    /// Whether it is known to have only puts, ranges, compactions and the status.
    pub fn has_own_flags(&self) -> bool {
        self.command.as_ref().is_some_and(|it| it.contains("$PORT") || it.contains("${PORT}"))
    }

    fn wrapper_command(&self, member: &MemberProcess) -> Vec<String> {
        let Some(command) = &self.command else { return Vec::new() };
        let port = member.client.rsplit(':').next().unwrap_or_default();
        let data = member.data.display();
        let flags = if self.has_own_flags() { "" } else { "\"$@\"" };
        let port = format!("PORT={port}");
        let data = format!("DATA_DIR={data}");
        vec!["env".into(), port, data, "sh".into(), "-c".into(), format!("exec {command} {flags}")]
    }
}

/// Whether connections of clients and peers are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    Plain,
    /// TLS 1.3, with certificates on both sides.
    Tls,
}

/// A running cluster. Dropping it kills the members and removes their data.
pub struct Cluster {
    program: Program,
    flags: Vec<String>,
    members: Vec<MemberProcess>,
    certificates: Option<Certificates>,
    /// Dropped after the members, which write there.
    _directory: TempDir,
}

impl Cluster {
    /// Starts `count` members with fresh data under `root`, each with `flags`. Waits until all are
    /// healthy and one leads.
    pub fn start(
        program: &Program,
        root: &Path,
        count: usize,
        flags: &[&str],
        security: Security,
    ) -> io::Result<Cluster> {
        Cluster::start_placed(program, root, count, flags, security, |_, _| {})
    }

    /// [`Cluster::start`], where `place` first gives each member another network or data directory.
    pub fn start_placed(
        program: &Program,
        root: &Path,
        count: usize,
        flags: &[&str],
        security: Security,
        place: impl Fn(usize, &mut MemberProcess),
    ) -> io::Result<Cluster> {
        fs::create_dir_all(root)?;
        let directory =
            tempfile::Builder::new().prefix("data-").tempdir_in(std::path::absolute(root)?)?;
        let mut members: Vec<MemberProcess> =
            (0..count).map(|nth| MemberProcess::new(directory.path(), nth)).collect();
        for (nth, member) in members.iter_mut().enumerate() {
            place(nth, member);
            let command = program.wrapper_command(member);
            member.wrapper_command.extend(command);
        }
        let certificates = match security {
            Security::Plain => None,
            Security::Tls => {
                let names = members.iter().map(|member| member.name.as_str());
                Some(Certificates::create(&directory.path().join("tls"), names)?)
            }
        };
        for member in &mut members {
            member.certificates.clone_from(&certificates);
        }
        MemberProcess::join(&mut members);
        let flags =
            flags.iter().map(|flag| (*flag).to_owned()).chain(program.flags.clone()).collect();
        // Members run in another directory.
        let program = Program { path: std::path::absolute(&program.path)?, ..program.clone() };
        let mut cluster = Cluster { program, flags, members, certificates, _directory: directory };
        for nth in 0..count {
            cluster.launch(nth)?;
        }
        if cluster.program.has_own_flags() {
            cluster.wait(LEADER_TIMEOUT, 0, "it has no status", |all| all[0].as_ref().map(drop))?;
            return Ok(cluster);
        }
        // `/health` is requested without TLS. There, a leader that all members know is enough.
        if cluster.certificates.is_none() {
            for nth in 0..count {
                cluster.wait_until_healthy(nth)?;
            }
        }
        cluster.leader()?;
        Ok(cluster)
    }

    /// Starts member `nth` without waiting for it.
    pub fn launch(&mut self, nth: usize) -> io::Result<()> {
        self.members[nth].launch(&self.program.path, &self.flags)
    }

    fn wait_until_healthy(&mut self, nth: usize) -> io::Result<()> {
        let healthy = self.members[nth].wait_until_healthy(START_TIMEOUT);
        healthy.map_err(|error| self.named(&error))
    }

    /// The same error, with the program before it.
    fn named(&self, error: &io::Error) -> io::Error {
        let Program { name, path, .. } = &self.program;
        io::Error::other(format!("{name} ({}): {error}", path.display()))
    }

    fn failure(&self, nth: usize, reason: &str) -> io::Error {
        self.named(&self.members[nth].failure(reason))
    }

    pub fn program(&self) -> &Program {
        &self.program
    }

    pub fn member(&mut self, nth: usize) -> &mut MemberProcess {
        &mut self.members[nth]
    }

    pub fn data_dir(&self, nth: usize) -> &Path {
        &self.members[nth].data
    }

    /// The members' URLs for clients.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(MemberProcess::client_url).collect()
    }

    /// Flags for `benchmark` to connect.
    pub fn client_flags(&self) -> Vec<String> {
        let files = self.certificates.iter().flat_map(Certificates::client_files);
        files.map(|(flag, path)| format!("--{flag}={}", path.display())).collect()
    }

    /// The endpoints for clients in this process.
    pub fn connections(&self) -> io::Result<Vec<Endpoint>> {
        member::endpoints(&self.members)
    }

    /// CPU time of all members since their last start.
    pub fn cpu_time(&self) -> io::Result<Duration> {
        self.each(|pid| {
            let clock = clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.as_raw_pid()))?;
            Ok(clock.now()?.into())
        })
    }

    /// The sum of the members' peaks, which may have been at different times.
    pub fn peak_resident_bytes(&self) -> io::Result<u64> {
        self.each(process::peak_resident_bytes)
    }

    /// The sum of a figure of all running members.
    pub fn each<T: std::iter::Sum>(&self, figure: impl Fn(Pid) -> io::Result<T>) -> io::Result<T> {
        self.members
            .iter()
            .filter_map(|member| member.child.as_ref())
            .map(|child| figure(child.pid()))
            .sum()
    }

    /// Waits until a member leads and returns its index.
    pub fn leader(&self) -> io::Result<usize> {
        self.wait(LEADER_TIMEOUT, 0, "no member leads", |statuses| {
            members::leader(statuses.iter().map(Option::as_ref))
        })
    }

    /// Kills member `nth`. Returns the time of the signal.
    pub fn kill(&mut self, nth: usize) -> io::Result<Instant> {
        if !self.members[nth].runs() {
            return Err(self.failure(nth, "it ended by itself"));
        }
        Ok(self.members[nth].kill())
    }

    /// Stops member `nth` with SIGTERM, and waits for its end. Returns the time of the signal.
    pub fn terminate(&mut self, nth: usize) -> io::Result<Instant> {
        let signalled = Instant::now();
        self.members[nth].terminate();
        if let Some(mut child) = self.members[nth].child.take() {
            child.wait(STOP_TIMEOUT)?;
        }
        Ok(signalled)
    }

    /// Sends SIGTERM to all members at once, starts them again, and waits for a leader.
    pub fn restart_all(&mut self) -> io::Result<()> {
        for member in &self.members {
            member.terminate();
        }
        for mut child in self.members.iter_mut().filter_map(|member| member.child.take()) {
            child.wait(STOP_TIMEOUT)?;
        }
        for nth in 0..self.members.len() {
            self.launch(nth)?;
        }
        (0..self.members.len()).try_for_each(|nth| self.wait_until_healthy(nth))
    }

    /// The leader's term.
    pub fn term(&self) -> io::Result<u64> {
        self.wait(LEADER_TIMEOUT, 0, "no member leads", |statuses| {
            let leader = members::leader(statuses.iter().map(Option::as_ref))?;
            Some(statuses[leader].as_ref()?.raft_term)
        })
    }

    /// Freezes member `nth` with SIGSTOP. Returns the time after the signal.
    pub fn pause(&mut self, nth: usize) -> Instant {
        self.members[nth].pause();
        Instant::now()
    }

    /// Starts member `nth` again on its data, and waits until it has caught up.
    pub fn restart(&mut self, nth: usize) -> io::Result<()> {
        self.launch(nth)?;
        self.wait_until_caught_up(nth)
    }

    /// Waits until member `nth` is healthy, and has applied what the leader's log had by then.
    fn wait_until_caught_up(&mut self, nth: usize) -> io::Result<()> {
        self.wait_until_healthy(nth)?;
        let mut wanted = None;
        self.wait(CATCH_UP_TIMEOUT, nth, "it does not catch up with the leader", |statuses| {
            if wanted.is_none() {
                let leader = members::leader(statuses.iter().map(Option::as_ref));
                wanted = leader.and_then(|leader| Some(statuses[leader].as_ref()?.raft_index));
            }
            let applied = statuses[nth].as_ref()?.raft_applied_index;
            (applied >= wanted?).then_some(())
        })
    }

    /// Requests the removal of member `nth` from another member until it succeeds: members refuse
    /// it until they have been connected for a while. Returns the time of the successful request.
    pub fn remove(&self, nth: usize) -> io::Result<Instant> {
        let id = self.wait(LEADER_TIMEOUT, nth, "its id is unknown", |statuses| {
            Some(statuses[nth].as_ref()?.header.as_ref()?.member_id)
        })?;
        let other = (nth + 1) % self.members.len();
        let endpoint = self.connections()?.swap_remove(other);
        let executor = Executor::new()?;
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let requested = Instant::now();
            match executor.run(members::remove(&endpoint, id, REMOVE_TIMEOUT)) {
                Ok(_) => return Ok(requested),
                Err(_) if Instant::now() < deadline => thread::sleep(REMOVE_INTERVAL),
                Err(error) => return Err(self.failure(other, &error.to_string())),
            }
        }
    }

    /// Stops all members with SIGTERM, one after the other. Kills those that take too long.
    pub fn stop(mut self) -> io::Result<()> {
        (0..self.members.len()).try_for_each(|nth| self.terminate(nth).map(drop))
    }

    /// Requests the members' status until `found` returns something. After `timeout` the error is
    /// `what`, with the log of member `blamed`.
    fn wait<T>(
        &self,
        timeout: Duration,
        blamed: usize,
        what: &str,
        mut found: impl FnMut(&[Option<StatusResponse>]) -> Option<T>,
    ) -> io::Result<T> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(found) = found(&self.statuses()?) {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                return Err(self.failure(blamed, &format!("{what} after {timeout:?}")));
            }
            thread::sleep(STATUS_INTERVAL);
        }
    }

    fn statuses(&self) -> io::Result<Vec<Option<StatusResponse>>> {
        let endpoints = self.connections()?;
        let executor = Executor::new()?;
        let statuses = executor.run(members::statuses(&endpoints, STATUS_TIMEOUT));
        Ok(statuses.into_iter().map(Result::ok).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_gets_either_etcds_flags_or_a_port() {
        let root = tempfile::tempdir().unwrap();
        let member = MemberProcess::new(root.path(), 0);
        let output = |peer: &str| {
            let through = Program::peer(peer).unwrap().wrapper_command(&member);
            let mut command = urd_tools::server::command(Path::new("peer"), &through);
            String::from_utf8(command.arg("--name=a").output().unwrap().stdout).unwrap()
        };
        assert_eq!(output("one=echo --own=1"), "--own=1 --name=a\n");
        let expected = format!("{} {}\n", member.client, member.data.display());
        assert_eq!(output("other=echo 127.0.0.1:$PORT $DATA_DIR"), expected);
        assert!(Program::peer("/bin/echo").is_err());
    }

    #[test]
    fn program_that_ends_is_shown_with_its_log() {
        let root = tempfile::tempdir().unwrap();
        let program = Program::new("not a server", "/bin/echo".into());
        let error = Cluster::start(&program, root.path(), 3, &[], Security::Plain)
            .err()
            .unwrap()
            .to_string();
        assert!(
            error.starts_with("not a server (/bin/echo): infra1: it ended by itself"),
            "{error}"
        );
        assert!(error.contains("\n--name=infra1 --data-dir="), "its log: {error}");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0, "its directory is gone");
    }
}
