//! Derives raft-rs' configuration from the store's table of members.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, SnapshotMetadata};
use urd_store::View;
use urd_store::command::Command;
use urd_store::members::Members;

pub(super) fn of_members(members: &Members) -> ConfState {
    let (voters, learners) = members.conf();
    ConfState { voters, learners, ..ConfState::default() }
}

/// The index, term and members with which raft announces `view` as a snapshot.
pub(super) fn snapshot_metadata(view: &View) -> SnapshotMetadata {
    SnapshotMetadata {
        index: view.applied().0,
        term: view.term().0,
        conf_state: Some(of_members(view.members())).into(),
        ..SnapshotMetadata::default()
    }
}

/// The first change that `conf` needs to match the table of members, if any. raft-rs changes one
/// member at a time.
pub(super) fn next_change(members: &Members, conf: &ConfState) -> Option<ConfChangeV2> {
    let wanted = of_members(members);
    let all_wanted = [&wanted.voters[..], &wanted.learners].concat();
    let all_current = [&conf.voters[..], &conf.learners].concat();
    // Each kind of change is for the ids that are in its first list, and not in its second.
    let kinds = [
        (ConfChangeType::AddNode, &wanted.voters, &conf.voters),
        (ConfChangeType::AddLearnerNode, &wanted.learners, &conf.learners),
        (ConfChangeType::RemoveNode, &all_current, &all_wanted),
    ];
    kinds.into_iter().find_map(|(change_type, ids, others)| {
        let id = ids.iter().find(|id| !others.contains(id))?;
        Some(single_change(change_type, *id))
    })
}

/// The `ConfChangeV2` with which a membership change is proposed. raft-rs uses it only to allow one
/// pending change at a time: the change that it applies later comes from [`next_change`].
pub(super) fn proposed_change(command: &Command) -> Option<ConfChangeV2> {
    let (change_type, id) = match command {
        Command::MemberAdd(request) if request.is_learner => {
            (ConfChangeType::AddLearnerNode, request.id)
        }
        Command::MemberAdd(request) => (ConfChangeType::AddNode, request.id),
        Command::MemberPromote(request) => (ConfChangeType::AddNode, request.id),
        Command::MemberRemove(request) => (ConfChangeType::RemoveNode, request.id),
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compaction(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoints(_)
        | Command::LeaseExpiry(_)
        | Command::Alarm(_)
        | Command::MemberUpdate(_)
        | Command::MemberPublish(_)
        | Command::V2(_)
        | Command::V2Expiry(_)
        | Command::ClusterVersion(_)
        | Command::Auth(_)
        | Command::Migration(_)
        | Command::Downgrade(_)
        | Command::CompressedPut(_)
        | Command::CompressedTxn(_)
        | Command::Identify(_) => return None,
    };
    Some(single_change(change_type, id))
}

fn single_change(change_type: ConfChangeType, node_id: u64) -> ConfChangeV2 {
    let change = ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() };
    ConfChangeV2 { changes: vec![change].into(), ..ConfChangeV2::default() }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    use urd_proto::etcdserverpb::Member;
    use urd_store::Store;

    use super::*;

    #[test]
    fn the_configuration_follows_the_table_one_change_at_a_time() {
        let conf = |voters: &[u64], learners: &[u64]| ConfState {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            ..ConfState::default()
        };
        let mut store = Store::new();
        let member = |id| Member { id, is_learner: id == 3, ..Member::default() };
        store.bootstrap(&[1, 2, 3].map(member)).unwrap();
        let next = |conf: &ConfState| {
            next_change(store.members(), conf).map(|change| {
                let [change] = change.changes.as_ref() else { panic!("one change at a time") };
                (change.change_type, change.node_id)
            })
        };
        assert_eq!(of_members(store.members()), conf(&[1, 2], &[3]));
        assert_eq!(next(&conf(&[2, 1], &[3])), None, "the order does not matter");
        assert_eq!(next(&conf(&[1], &[3])), Some((AddNode, 2)));
        assert_eq!(next(&conf(&[1, 2], &[])), Some((AddLearnerNode, 3)));
        assert_eq!(next(&conf(&[1], &[2, 3])), Some((AddNode, 2)), "a learner was promoted");
        assert_eq!(next(&conf(&[1, 2, 4], &[3])), Some((RemoveNode, 4)));
        assert_eq!(next(&conf(&[1, 2], &[3, 4])), Some((RemoveNode, 4)));
    }
}
