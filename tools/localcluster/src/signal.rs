//! `localcluster kill`, `pause` and `resume`: send a signal to one member.

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::process::{ProcessState, SignalAction};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

/// How long to wait for a signal's effect. A process that waits for the disk handles signals late.
const TIMEOUT: Duration = Duration::from_secs(30);

// Arguments of `kill`, `pause` and `resume`. A doc comment would become the help text of all three.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of the member
    name: String,
}

pub(crate) fn run(
    dir: &Path,
    args: &Args,
    action: SignalAction,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let cluster = Cluster::open(dir)?;
    let member = &cluster.settings.members[cluster.find(&args.name)?];
    let name = &member.name;
    let not_running = || Failure::Refused(format!("{name}: not running"));
    let process = member.process.as_ref().ok_or_else(not_running)?;
    let (becomes, done) = match action {
        SignalAction::Terminate | SignalAction::Kill => (ProcessState::Stopped, "killed"),
        SignalAction::Pause => (ProcessState::Paused, "paused"),
        SignalAction::Resume => (ProcessState::Running, "resumed"),
    };
    let signalled = process.signal(action);
    if !signalled.map_err(|error| Failure::Failed(format!("{name}: {error}")))? {
        return Err(not_running());
    }
    if !process.wait_for(becomes, TIMEOUT) {
        return Err(Failure::Failed(format!("{name}: not {done} after {TIMEOUT:?}")));
    }
    writeln!(out, "{name} {done}")?;
    Ok(())
}
