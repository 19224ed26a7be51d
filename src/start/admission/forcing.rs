//! Refuses `--force-new-cluster` while the cluster runs without this member, as when the flag was left from an earlier recovery.

use std::sync::Arc;

use urd_base::history::LogId;
use urd_member::admission::{AdmissionRequest, AdmissionResponse, RunningMember};
use urd_proto::etcdserverpb::Member;
use urd_runtime as runtime;
use urd_system::SystemError;

use super::wire;
use crate::context::StartContext;
use crate::error::RunError;

/// Refuses `--force-new-cluster` while the cluster runs without this member: there would be two clusters then. Asks the other
/// `known_members`. One that does not respond in time counts as gone.
///
/// # Errors
/// A majority of the members with the raft log `log_id` runs, the members cannot be asked, or a signal has arrived.
pub fn check_majority_is_lost(
    own_id: u64,
    known_members: Vec<Member>,
    log_id: LogId,
    start: StartContext<'_>,
) -> Result<(), RunError> {
    let others = known_members.into_iter().filter(|member| member.id != own_id);
    let peer_urls: Vec<Vec<String>> = others.map(|member| member.peer_ur_ls).collect();
    if peer_urls.is_empty() {
        return Ok(());
    }
    let certificate = Arc::clone(&start.certificates.peer);
    let ask = move || -> Result<_, SystemError> {
        let executor = runtime::Executor::new()
            .map_err(|error| SystemError::Executor { what: error.to_string() })?;
        Ok(executor.run(wire::ask_all(&peer_urls, &AdmissionRequest::Status, &certificate)))
    };
    // Each request has a timeout. One for all of them would discard the replies of the running members if another is slow.
    let replies = start.stop.run_on_thread(ask)??;
    let as_running = |reply| match reply {
        Ok(AdmissionResponse::Running(member)) => Some(member),
        _ => None,
    };
    let running_members: Vec<RunningMember> = replies.into_iter().filter_map(as_running).collect();
    if RunningMember::have_majority(&running_members, log_id) {
        Err(RunError::MajorityRuns)
    } else {
        Ok(())
    }
}
