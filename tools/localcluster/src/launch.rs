//! Starts members and waits until they are ready.

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::process::{Process, ProcessState};
use crate::status_requests;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::thread;
use std::time::{Duration, Instant};
use urd_tools::{members, server};

/// How many of the last lines of a member's log are shown when it fails to start.
const LOG_LINES_SHOWN: usize = 15;
/// How long to wait for a member's ports to become free: they stay in use for a moment after its
/// previous process has exited.
const PORTS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Fails if one of the member's ports is still in use after [`PORTS_TIMEOUT`].
    pub(crate) fn check_ports(&self, nth: usize) -> Result<(), Failure> {
        let deadline = Instant::now() + PORTS_TIMEOUT;
        let member = &self.settings.members[nth];
        for port in [member.client_port, member.peer_port] {
            while let Err(error) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
                if Instant::now() >= deadline {
                    let name = &member.name;
                    return Err(Failure::Refused(match error.kind() {
                        ErrorKind::AddrInUse => format!(
                            "{name}: port {port} is in use by another program (--base-port chooses others)"
                        ),
                        _ => format!("{name}: port {port}: {error}"),
                    }));
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Starts a stopped member. Its process outlives this program.
    pub(crate) fn launch(&mut self, nth: usize) -> Result<(), Failure> {
        let program = self.settings.server.clone();
        let member = &self.launchers()[nth];
        let mut arguments = vec!["--initial-cluster-token=localcluster".to_owned()];
        arguments.extend_from_slice(&self.settings.flags);
        let mut command = member.command(&program, &arguments);
        let logged = server::log_to(&mut command, &member.log);
        logged.map_err(|error| Failure::Failed(error.to_string()))?;
        // A separate process group keeps Ctrl-C in the terminal from reaching the member.
        command.process_group(0);
        let child = command.spawn().map_err(Failure::at(&program))?;
        self.settings.members[nth].process = Process::of_child(child.id(), &program);
        self.save()
    }

    /// Waits until the members with these `indexes` respond and know a leader.
    pub(crate) fn wait_until_ready(
        &self,
        indexes: &[usize],
        timeout: Duration,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + timeout;
        loop {
            let Some((nth, why)) = self.not_ready(indexes)? else { return Ok(()) };
            let member = &self.settings.members[nth];
            let ended = member.state() == ProcessState::Stopped;
            if ended || Instant::now() >= deadline {
                let why = if ended { "it ended".into() } else { why };
                let log = self.log(nth);
                let tail = server::log_end(&log, LOG_LINES_SHOWN).map_err(Failure::at(&log))?;
                return Err(Failure::Failed(format!(
                    "{} is not ready: {why}. The end of {}:\n{tail}\n\
                     Members that were started are left as they are; stop ends them.",
                    member.name,
                    log.display()
                )));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Finds a member among `indexes` that is not ready, and says why.
    fn not_ready(&self, indexes: &[usize]) -> Result<Option<(usize, String)>, Failure> {
        let answers = status_requests::all(self)?;
        for &nth in indexes {
            match &answers[nth] {
                None => return Ok(Some((nth, "it does not run".into()))),
                Some(Err(error)) => return Ok(Some((nth, error.clone()))),
                Some(Ok(status)) if status.leader == 0 => {
                    return Ok(Some((nth, "it knows of no leader".into())));
                }
                Some(Ok(_)) => {}
            }
        }
        let leads = members::leader(answers.iter().map(|answer| answer.as_ref()?.as_ref().ok()));
        // The cluster is ready only if a running member says that it leads: the leader that
        // followers report may have ended.
        if leads.is_some() {
            return Ok(None);
        }
        Ok(indexes.first().map(|&nth| (nth, "nobody leads".into())))
    }
}
