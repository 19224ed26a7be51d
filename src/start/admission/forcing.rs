//! Refuses `--force-new-cluster` while the cluster runs without this member, as when the flag was left from an earlier recovery.

use std::collections::BTreeSet;

use urd_base::history::LogId;
use urd_base::ids::MemberId;
use urd_client::tls::TlsIdentity;
use urd_member::admission::{AdmissionRequest, AdmissionResponse, RunningMember};

use super::wire;
use crate::error::RunError;

/// Refuses `--force-new-cluster` while the cluster runs without this member: there would be two clusters then. Asks the members
/// at `peer_urls`, and then those that their responses list, which may have joined later. A silent member counts as gone.
///
/// # Errors
/// A majority of the members with the raft log `log_id` runs.
pub async fn check_majority_is_lost(
    own_id: MemberId,
    log_id: LogId,
    mut peer_urls: BTreeSet<Vec<String>>,
    certificate: &TlsIdentity,
) -> Result<(), RunError> {
    let mut asked_urls = BTreeSet::new();
    let mut running_members = Vec::new();
    while asked_urls != peer_urls {
        let new_urls: Vec<_> = peer_urls.difference(&asked_urls).cloned().collect();
        // Each request has a timeout. One for all of them would discard the replies of the running members if another is slow.
        for reply in wire::ask_all(&new_urls, &AdmissionRequest::Status, certificate).await {
            if let Ok(AdmissionResponse::Running(running)) = reply
                && running.card.log == Some(log_id)
            {
                let others = running.members.iter().filter(|member| member.id != own_id.0);
                peer_urls.extend(others.map(|member| member.peer_ur_ls.clone()));
                running_members.push(running);
            }
        }
        asked_urls.extend(new_urls);
    }
    if RunningMember::have_majority(&running_members, log_id) {
        Err(RunError::MajorityRuns)
    } else {
        Ok(())
    }
}
