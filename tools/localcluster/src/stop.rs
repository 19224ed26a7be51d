//! `localcluster stop`: stops members with SIGTERM.

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::process::{ProcessState, SignalAction};
use std::io::Write;
use std::path::Path;
use std::time::Duration;
use urd_tools::flags::seconds;

// The flags of `stop` and of `restart`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of the member, such as infra1; all members by default
    pub(crate) name: Option<String>,
    /// Timeout for stopping or starting each member
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds)]
    pub(crate) timeout: Duration,
}

pub(crate) fn run(dir: &Path, args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let cluster = Cluster::open(dir)?;
    let indexes = cluster.select(args.name.as_deref())?;
    for nth in cluster.stop(&indexes, args.timeout)? {
        writeln!(out, "{} stopped", cluster.settings.members[nth].name)?;
    }
    Ok(())
}

impl Cluster {
    /// Sends SIGTERM and waits for the members to exit. Returns the indexes of those that were
    /// running.
    pub(crate) fn stop(&self, indexes: &[usize], timeout: Duration) -> Result<Vec<usize>, Failure> {
        let mut signalled = Vec::new();
        for &nth in indexes {
            let member = &self.settings.members[nth];
            let signal =
                member.process.as_ref().map(|process| process.signal(SignalAction::Terminate));
            match signal.transpose() {
                Ok(Some(true)) => signalled.push(nth),
                Ok(_) => {}
                Err(error) => return Err(Failure::Failed(format!("{}: {error}", member.name))),
            }
        }
        for &nth in &signalled {
            let member = &self.settings.members[nth];
            let process = member.process.as_ref();
            if !process.is_none_or(|process| process.wait_for(ProcessState::Stopped, timeout)) {
                let name = &member.name;
                return Err(Failure::Failed(format!(
                    "{name} still runs after {timeout:?}; kill ends it at once"
                )));
            }
        }
        Ok(signalled)
    }
}
