//! Refuses `--force-new-cluster` while the cluster runs without this member, as when the flag was
//! left from an earlier recovery.

use std::collections::BTreeSet;

use urd_member::admission::{AdmissionRequest, AdmissionResponse, RunningMember};

use super::wire;
use crate::error::RunError;
use crate::steps::PreparedMember;

/// Fails if a majority of the cluster is running, because forcing would then create a second
/// cluster. Asks the members at `peer_urls`, and then those that their responses list, which may
/// have joined later. A member that does not respond counts as lost.
///
/// A copy passes while its original runs, because it takes no member away from that cluster.
pub async fn check_majority_is_lost(
    prepared: &PreparedMember,
    mut peer_urls: BTreeSet<Vec<String>>,
) -> Result<(), RunError> {
    let PreparedMember { claim, peer_certificate, stop, .. } = prepared;
    let own = claim.identity.ids();
    let mut log_id = claim.directory_identity.as_ref().and_then(|record| record.log);
    let mut asked_urls = BTreeSet::new();
    let mut running_members = Vec::new();
    while asked_urls != peer_urls {
        let new_urls: Vec<_> = peer_urls.difference(&asked_urls).cloned().collect();
        // Each request has a timeout. One for all of them would discard the replies of the running
        // members if another is slow.
        for reply in wire::ask_all(&new_urls, &AdmissionRequest::Status, peer_certificate).await {
            if let Ok(AdmissionResponse::Running(running)) = reply
                && log_id.map_or(running.cluster == own.cluster, |id| {
                    running.handshake_identity.log == Some(id)
                })
            {
                // A member that does not know the id of its raft log takes that of the first
                // responder with its cluster id.
                log_id = running.handshake_identity.log;
                let others = running.members.iter().filter(|member| member.id != own.member.0);
                peer_urls.extend(others.map(|member| member.peer_urls.clone()));
                running_members.push(running);
            }
        }
        asked_urls.extend(new_urls);
    }
    if log_id.is_some_and(|id| RunningMember::have_majority(&running_members, id)) {
        if !original_runs(prepared, &running_members).await {
            return Err(RunError::MajorityRuns);
        }
        tracing::warn!("this is a copy of a running member, and becomes a separate cluster");
        return Ok(stop.check()?);
    }
    tracing::info!(
        asked = asked_urls.len(),
        running = running_members.len(),
        "the other members have no running majority"
    );
    Ok(stop.check()?)
}

/// Whether another process runs as this member, at the address that the `running` members have for
/// it. This process cannot be the one, because it does not run raft yet.
async fn original_runs(prepared: &PreparedMember, running: &[RunningMember]) -> bool {
    let own_id = prepared.claim.identity.ids().member;
    let listed = running.iter().flat_map(|it| &it.members).filter(|it| it.id == own_id.0);
    let urls: BTreeSet<_> = listed.map(|member| member.peer_urls.clone()).collect();
    let urls = Vec::from_iter(urls);
    let replies = wire::ask_all(&urls, &AdmissionRequest::Status, &prepared.peer_certificate).await;
    replies.iter().any(|reply| {
        matches!(reply, Ok(AdmissionResponse::Running(original))
            if original.member == own_id
                && running.iter().any(|it| it.handshake_identity.log == original.handshake_identity.log))
    })
}
