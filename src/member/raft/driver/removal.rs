//! This member's own removal from the cluster; see "Membership" in [`crate::raft`].

use raft::eraftpb::ConfState;
use raft::{Progress, StateRole};
use urd_base::coverage::RarePath;
use urd_base::ids::{Index, MemberId, Term};
use urd_store::Store;

use super::super::conf_state;
use super::node::{MembershipStage, RaftNode};

/// Whether this member starts as removed, and raft's initial configuration. A removed member still
/// lists itself as a voter, because peers that do not know of the removal may need its vote or its
/// entries.
pub(super) fn initial_stage_and_conf(own: MemberId, store: &Store) -> (MembershipStage, ConfState) {
    let mut conf = conf_state::of_members(store.members());
    if !store.members().is_removed(own) {
        return (MembershipStage::Member, conf);
    }
    conf.voters.push(own.0);
    // The index of the removal's entry is not known any more. The applied index is an upper bound.
    (MembershipStage::Removed(store.applied()), conf)
}

/// Decides when this member may propose its own removal, and when it may leave afterwards.
#[derive(Default)]
pub(super) struct Removal {
    /// Highest commit index that another voter has reported.
    reported_commit: Index,
    /// The term in which this member last transferred leadership before its removal.
    last_transfer_term: Term,
}

impl Removal {
    #[inline]
    pub(super) fn record_commit(&mut self, commit: Index) {
        self.reported_commit = self.reported_commit.max(commit);
    }

    /// Whether this member was removed and may stop. Its vote may be needed until other voters know
    /// that the removal is committed: a majority of them if this member leads, otherwise one, which
    /// informs the rest.
    pub(super) fn may_leave(&self, node: &RaftNode) -> bool {
        let MembershipStage::Removed(removal_index) = node.stage else { return false };
        if node.raw.raft.state != StateRole::Leader {
            return self.reported_commit >= removal_index;
        }
        let knows_removal =
            |(_, progress): &(MemberId, &Progress)| progress.committed_index >= removal_index.0;
        node.other_voters().filter(knows_removal).count() > node.other_voters().count() / 2
    }

    /// Starts a leadership transfer to `successor` before this leader is removed. Returns true if
    /// the removal must wait for another leader. That includes a `successor` of `None`: no voter
    /// can take over yet, and the caller retries. Returns false if this leader must propose its own
    /// removal instead.
    pub(super) fn transfer_before_own_removal(
        &mut self,
        node: &mut RaftNode,
        successor: Option<MemberId>,
    ) -> bool {
        let other_voters = node.other_voters().count();
        // If a leadership transfer was already tried in this term, this leader proposes its own
        // removal: maybe no other member can lead. With two voters it keeps trying, since no third
        // one could inform the remaining voter of the removal.
        if other_voters == 0 || other_voters > 1 && self.last_transfer_term == node.term() {
            return false;
        }
        if let Some(successor) = successor {
            RarePath::TransferBeforeRemoval.mark_test_coverage();
            self.last_transfer_term = node.term();
            node.raw.transfer_leader(successor.0);
        }
        true
    }
}
