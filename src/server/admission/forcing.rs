//! Refuses `--force-new-cluster` while the cluster runs without this member, as when the flag was left from an earlier recovery.

use std::sync::Arc;
use std::time::Duration;

use urd_base::history::LogId;
use urd_config::Config;
use urd_member::admission::{AdmissionRequest, AdmissionResponse, RunningMember};
use urd_runtime as runtime;

use super::wire;
use crate::error::RunError;
use crate::repair::known::KnownMembers;
use crate::start::context::StartContext;

/// The other members are usually gone. A start does not wait longer for them.
const PATIENCE: Duration = Duration::from_secs(5);

/// Refuses `--force-new-cluster` while the cluster runs without this member, `own`: there would be two clusters then. Asks the
/// members that the data directory lists. One that does not respond in time counts as gone.
///
/// # Errors
/// A majority of `log` runs, or a signal has arrived.
pub fn check(
    config: &Config,
    own: u64,
    log: LogId,
    start: StartContext<'_>,
) -> Result<(), RunError> {
    let known =
        KnownMembers::read(&config.state_dir()).map(|known| known.members()).unwrap_or_default();
    let others = known.into_iter().filter(|member| member.id != own);
    let peers: Vec<Vec<String>> = others.map(|member| member.peer_ur_ls).collect();
    if peers.is_empty() {
        return Ok(());
    }
    let certificate = Arc::clone(&start.certificates.peer);
    let ask = move || {
        let executor = runtime::Executor::new().ok()?;
        Some(executor.run(wire::ask_all(&peers, &AdmissionRequest::Status, &certificate)))
    };
    let replies = start.stop.run_until_stopped(PATIENCE, ask)?.flatten().unwrap_or_default();
    let running = |reply| match reply {
        Ok(AdmissionResponse::Running(member)) => Some(member),
        _ => None,
    };
    let members: Vec<RunningMember> = replies.into_iter().filter_map(running).collect();
    if RunningMember::have_majority(&members, log) { Err(RunError::MajorityRuns) } else { Ok(()) }
}
