//! Refuses `--force-new-cluster` while the cluster runs without this member, as when the flag was left from an earlier recovery.

use std::sync::Arc;

use urd_base::history::LogId;
use urd_config::Config;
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
    config: &Config,
    own_id: u64,
    known_members: Vec<Member>,
    log_id: LogId,
    start: StartContext<'_>,
) -> Result<(), RunError> {
    let peer_urls = urls_of_others(config, own_id, known_members);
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

/// The peer URLs of each member but this one. `known_members` is empty if a member that has joined later has lost its list. The
/// URLs are then those of `--initial-cluster`.
fn urls_of_others(config: &Config, own_id: u64, known_members: Vec<Member>) -> Vec<Vec<String>> {
    if known_members.is_empty() {
        let others =
            config.initial_cluster.members.iter().filter(|(name, _)| **name != config.name);
        return others.map(|(_, urls)| urls.iter().map(ToString::to_string).collect()).collect();
    }
    let others = known_members.into_iter().filter(|member| member.id != own_id);
    others.map(|member| member.peer_ur_ls).collect()
}

#[cfg(test)]
mod tests {
    use urd_config::LoadedCommand;

    use super::*;

    #[test]
    fn a_member_without_a_list_asks_those_of_its_flags() {
        let flags = ["--name=a", "--initial-cluster=a=http://localhost:2380,b=http://b:2380"];
        let loaded = Config::load(flags.map(Into::into), []).unwrap();
        let LoadedCommand::Run { config, .. } = loaded else { panic!("the flags start a member") };
        assert_eq!(urls_of_others(&config, 1, Vec::new()), [["http://b:2380"]]);
        let alone = vec![Member { id: 1, ..Member::default() }];
        assert!(urls_of_others(&config, 1, alone).is_empty());
    }
}
