//! A single server: [`Launch`] has its settings, [`Server`] is the running one.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use tempfile::TempDir;
use urd_tools::member::MemberProcess;
use urd_tools::process::Child;
use urd_tools::server;

use super::{LOG_LINES_SHOWN, Program, READY_TIMEOUT, ports, try_wait_for};

/// Attempts to start, as another process may take a port before the server does.
const START_ATTEMPTS: usize = 3;

/// Set if a start timed out. Then the other tests fail at once instead of waiting too.
static NEVER_READY: AtomicBool = AtomicBool::new(false);

/// How the server gets the harness's settings (name, directory, URLs).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingsForm {
    /// `--name=value`
    Flags,
    /// `-name value`, as Go's flag package reads it
    SingleDashFlags,
    /// `ETCD_NAME=value`
    Environment,
    /// `name: value` in a file that `--config-file` names
    ConfigFile,
}

/// The settings of a server.
#[derive(Debug, Clone)]
pub(crate) struct Launch {
    program: Program,
    name: String,
    form: SettingsForm,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    data_directory: Option<PathBuf>,
    advertised_peer_url: Option<String>,
    client_flag: &'static str,
    wrapper_command: Vec<String>,
    later_arguments: Vec<String>,
    make_directory: fn() -> TempDir,
}

impl Launch {
    pub(crate) fn new(program: Program) -> Self {
        Launch {
            program,
            name: "member".to_owned(),
            form: SettingsForm::Flags,
            arguments: Vec::new(),
            environment: Vec::new(),
            data_directory: None,
            advertised_peer_url: None,
            client_flag: "listen-client-urls",
            wrapper_command: Vec::new(),
            later_arguments: Vec::new(),
            make_directory: scratch_directory,
        }
    }

    /// The member's name; `member` by default.
    pub(crate) fn name(mut self, name: &str) -> Self {
        self.name = name.to_owned();
        self
    }

    pub(crate) fn form(mut self, form: SettingsForm) -> Self {
        self.form = form;
        self
    }

    /// Adds an argument after those of the harness.
    pub(crate) fn argument(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Adds an environment variable.
    pub(crate) fn environment(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Uses this data directory instead of one in the server's directory.
    pub(crate) fn data_directory(mut self, path: &Path) -> Self {
        self.data_directory = Some(path.to_owned());
        self
    }

    /// Keeps the data on a disk, for a test of direct writes, flushes or the page cache.
    pub(crate) fn on_disk(mut self) -> Self {
        self.make_directory = directory_on_disk;
        self
    }

    /// Advertises this peer URL, from which the ids of the member and of its cluster are computed.
    /// No process listens there.
    pub(crate) fn advertised_peer_url(mut self, url: &str) -> Self {
        self.advertised_peer_url = Some(url.to_owned());
        self
    }

    /// The flag that sets the address at which the harness checks the server's health;
    /// `--listen-client-urls` by default.
    pub(crate) fn client_flag(mut self, name: &'static str) -> Self {
        self.client_flag = name;
        self
    }

    /// Starts the server through another command, such as `prlimit`. The server's path and
    /// arguments follow `words`.
    pub(crate) fn through(mut self, words: &[&str]) -> Self {
        self.wrapper_command = words.iter().map(|word| (*word).to_owned()).collect();
        self
    }

    /// Adds arguments for a cluster of one member on free ports.
    pub(crate) fn member(mut self, name: &str, data: &Path) -> Self {
        let mut member = MemberProcess::on_ports(data, name, ports::free(), ports::free());
        member.data = data.to_owned();
        MemberProcess::join(slice::from_mut(&mut member));
        self.arguments.extend(member.flags());
        self
    }

    /// Starts it and waits until it answers.
    pub(crate) fn start(self) -> Server {
        let directory = (self.make_directory)();
        let member = MemberProcess {
            data: self.data_directory.clone().unwrap_or_else(|| directory.path().join("data")),
            log: directory.path().join("stderr.log"),
            advertised_peer_url: self.advertised_peer_url.clone(),
            ..MemberProcess::on_ports(directory.path(), &self.name, ports::free(), ports::free())
        };
        let mut server = Server { launch: self, member, directory };
        server.start();
        server
    }

    /// The program with its arguments and without those of the harness.
    pub(crate) fn command(&self) -> Command {
        let mut command = server::command(&self.program.path(), &self.wrapper_command);
        command.args(&self.arguments);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Runs the program with only its own arguments until it ends: for starts that must fail, and
    /// for `--version`.
    pub(crate) fn run(self) -> EndedProgram {
        let directory = scratch_directory();
        let out = directory.path().join("stdout");
        let err = directory.path().join("stderr");
        let file = |path: &Path| std::fs::File::create(path).expect("create a file of ours");
        let mut command = self.command();
        command.current_dir(directory.path()).stdout(file(&out)).stderr(file(&err));
        let mut child = Child::spawn(&mut command).expect("start a program");
        let read = |path: &Path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
        };
        let ended = child.wait(READY_TIMEOUT).expect("wait for a child");
        let status = ended.unwrap_or_else(|| {
            panic!("{command:?} did not end by itself.\nstderr:\n{}", read(&err))
        });
        EndedProgram { status, stdout: read(&out), stderr: read(&err) }
    }
}

#[derive(Debug)]
pub(crate) struct EndedProgram {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

#[derive(Debug)]
pub(crate) struct Server {
    launch: Launch,
    member: MemberProcess,
    directory: TempDir,
}

impl Server {
    /// Starts a member with default settings.
    pub(crate) fn start_fresh(program: Program) -> Server {
        Launch::new(program).start()
    }

    /// `HOST:PORT` for clients.
    pub(crate) fn endpoint(&self) -> String {
        self.member.client.clone()
    }

    pub(crate) fn peer_endpoint(&self) -> String {
        self.member.peer.clone()
    }

    pub(crate) fn data_directory(&self) -> &Path {
        &self.member.data
    }

    /// A directory for the test, removed with the server.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Panics if it does not run.
    pub(crate) fn pid(&self) -> Pid {
        self.member.child.as_ref().expect("the server runs").pid()
    }

    /// Its output so far.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.member.log).unwrap_or_default()).into_owned()
    }

    /// Fails the test if the process has ended by itself.
    pub(crate) fn assert_running(&mut self, after: &str) {
        let child = self.member.child.as_mut().expect("the server was started");
        if let Some(status) = child.ended().expect("wait for a child") {
            self.member.child = None;
            panic!("{after}: {}", self.member.failure(&format!("it ended by itself ({status})")));
        }
    }

    /// Sends SIGKILL.
    pub(crate) fn kill(&mut self) {
        assert!(self.member.child.take().is_some(), "the server runs");
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.member.child.as_ref().expect("the server runs").signal(signal);
    }

    /// Waits for its end. Panics after `timeout`.
    pub(crate) fn wait_exit(&mut self, timeout: Duration) -> ExitStatus {
        self.member.wait_exit(timeout).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Adds arguments for the next starts, after those of the harness.
    pub(crate) fn add_arguments(&mut self, arguments: &[&str]) {
        self.launch.later_arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
    }

    /// Starts it again with the same directory and ports. Returns the time until it was healthy.
    pub(crate) fn restart(&mut self) -> Duration {
        assert!(self.member.child.is_none(), "the server still runs");
        let begin = Instant::now();
        self.start();
        begin.elapsed()
    }

    fn start(&mut self) {
        for _ in 1..START_ATTEMPTS {
            if self.attempt().is_ok() {
                return;
            }
            // New ports. A single member may change its advertised URLs.
            self.member.client = format!("127.0.0.1:{}", ports::free());
            self.member.peer = format!("127.0.0.1:{}", ports::free());
        }
        if let Err(text) = self.attempt() {
            panic!("{text}");
        }
    }

    /// Starts once. Returns an error if a port is in use, and panics for any other failure.
    fn attempt(&mut self) -> Result<(), String> {
        MemberProcess::join(slice::from_mut(&mut self.member));
        let mut command = self.launch.command();
        self.hand_over_settings(&mut command);
        command.args(self.launch.program.io_flag()).args(&self.launch.later_arguments);
        command.current_dir(self.directory.path());
        let before = self.log().len();
        self.member.spawn(&mut command).expect("start a server");
        let endpoint = self.endpoint();
        assert!(
            !NEVER_READY.load(Ordering::SeqCst),
            "an earlier start of a server was never ready; not waiting for another"
        );
        // Such a server is not healthy until it has copied etcd, and tests act before that.
        let migrates = self.launch.arguments.iter().any(|it| it.starts_with("--migrate-from="));
        let ended = try_wait_for(READY_TIMEOUT, || {
            let child = self.member.child.as_mut()?;
            if let Some(status) = child.ended().expect("wait for a child") {
                return Some(Err(status));
            }
            let is_up = match migrates {
                true => super::http::get(&endpoint, "/livez").is_ok_and(|it| it.status == 200),
                false => server::health(&endpoint).is_ok(),
            };
            is_up.then_some(Ok(()))
        });
        let Some(ended) = ended else {
            NEVER_READY.store(true, Ordering::SeqCst);
            panic!("{command:?}\nwas not healthy within {READY_TIMEOUT:?}");
        };
        let Err(status) = ended else { return Ok(()) };
        self.member.child = None;
        let log = self.log();
        let fresh = log.get(before..).unwrap_or(&log);
        let text = format!("{command:?}\nended at its start ({status}):\n{fresh}");
        if ["address already in use", "address is in use"].iter().any(|text| fresh.contains(text)) {
            Err(text)
        } else {
            panic!("{text}")
        }
    }

    fn hand_over_settings(&self, command: &mut Command) {
        let settings = self.member.settings().map(|(name, value)| match name {
            "listen-client-urls" => (self.launch.client_flag, value),
            _ => (name, value),
        });
        match self.launch.form {
            SettingsForm::Flags => {
                command.args(settings.iter().map(|(name, value)| format!("--{name}={value}")));
            }
            SettingsForm::SingleDashFlags => {
                command.args(
                    settings.iter().flat_map(|(name, value)| [format!("-{name}"), value.clone()]),
                );
            }
            SettingsForm::Environment => {
                let variable =
                    |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
                command.envs(settings.iter().map(|(name, value)| (variable(name), value)));
            }
            SettingsForm::ConfigFile => {
                let lines: Vec<String> =
                    settings.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
                let path = self.directory.path().join("config.yaml");
                std::fs::write(&path, lines.concat()).expect("write a file of ours");
                command.arg(format!("--config-file={}", path.display()));
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.member.child = None;
        if std::thread::panicking() {
            let end = self.member.log_end(LOG_LINES_SHOWN);
            eprintln!("---- the end of {:?}'s log\n{end}\n----", self.launch.program);
        }
    }
}

/// A directory for a test that does not depend on its file system. It is in `URD_TEST_MEMORY`, if
/// that names a directory.
pub(crate) fn scratch_directory() -> TempDir {
    let memory = std::env::var_os("URD_TEST_MEMORY").filter(|path| !path.is_empty());
    memory.map_or_else(directory_on_disk, |path| directory_in(path.as_ref()))
}

/// A directory in cargo's target directory, as `/tmp` may be in memory.
pub(crate) fn directory_on_disk() -> TempDir {
    directory_in(env!("CARGO_TARGET_TMPDIR").as_ref())
}

fn directory_in(parent: &Path) -> TempDir {
    let made = tempfile::Builder::new().prefix("urd-test-").tempdir_in(parent);
    made.unwrap_or_else(|error| panic!("make a directory in {}: {error}", parent.display()))
}
