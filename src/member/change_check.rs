//! Collects what the leader knows of the other members, and checks a membership change against it.

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_base::ids::{Index, MemberId};
use urd_store::command::Batch;
use urd_wal::disk::Disk;

use crate::peer_request::ChangeResponse;
use crate::raft::membership::{PeerStatus, ReconfigCheck};
use crate::settings::MemberSettings;
use crate::waiters::MemberDriver;
use crate::world::{PeerConnection, World};

pub(super) fn check_change(
    world: &impl World,
    settings: &MemberSettings,
    driver: &MemberDriver<impl Disk>,
    batch: &Bytes,
) -> ChangeResponse {
    // A malformed change has no separate error. It gets `NoLeader`, like all reasons without a code
    // on the wire.
    let Ok(batch) = Batch::decode(batch.clone()) else { return Err(Unavailable::NoLeader) };
    let [change] = batch.commands() else { return Err(Unavailable::NoLeader) };
    let own_id = settings.member;
    // Use the applied members instead of the published ones: this pass may just have applied the
    // previous change.
    let members = driver.members();
    let matched_index = |member| driver.node().follower(member).map_or(Index(0), |it| it.matched);
    let peer_ids = members.iter().map(|member| MemberId(member.id)).filter(|id| *id != own_id);
    let peers: Vec<PeerStatus> = peer_ids
        .map(|member| PeerStatus {
            member,
            connected_for: world.connection(member).map(|PeerConnection { age, .. }| age),
            matched: matched_index(member),
        })
        .collect();
    ReconfigCheck {
        leader: own_id,
        leader_matched: matched_index(own_id),
        members,
        peers: &peers,
        is_strict: settings.strict_reconfig_check,
    }
    .check(change)
}
