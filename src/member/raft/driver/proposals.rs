//! Proposals, membership changes and read index requests.

use bytes::Bytes;
use protobuf::Message as _;
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};
use urd_base::error::Unavailable;
use urd_base::ids::Index;
use urd_base::version::Version;
use urd_store::command::{Batch, BatchBuilder, ClusterVersion, Command};
use urd_wal::disk::Disk;

use super::super::{conf_state, pending};
use super::Driver;
use super::node::MembershipStage;

/// Ticks after which a follower repeats an unconfirmed read index request. etcd does so after 500
/// ms.
const READ_REPEAT_TICKS: u64 = 2;

/// Why an entry that only the leader may propose was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this member is not the leader")]
    NotLeader,
    #[error("leadership must first move to another member")]
    TransferringLeadership,
    #[error("another membership change is pending")]
    ChangePending,
    #[error("the cluster already has this version")]
    AlreadyAtVersion,
    #[error("the membership change is malformed")]
    Malformed,
    #[error("the log has no space")]
    DiskFull,
    #[error("raft dropped the proposal")]
    Dropped,
}

/// Most causes have no code in the peer protocol. They become `NoLeader`, so that the sender
/// retries.
impl From<ProposeError> for Unavailable {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::DiskFull => Self::DiskFull,
            ProposeError::NotLeader
            | ProposeError::TransferringLeadership
            | ProposeError::ChangePending
            | ProposeError::AlreadyAtVersion
            | ProposeError::Malformed
            | ProposeError::Dropped => Self::NoLeader,
        }
    }
}

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Proposes a batch as one entry. The log must have space for it. The caller gets `proposal`
    /// back later: in [`DriverOutput::outcomes`](super::DriverOutput::outcomes) once the batch is
    /// applied, in [`DriverOutput::not_applied`](super::DriverOutput::not_applied) if it may be
    /// proposed again, or when its outcomes stay unknown.
    ///
    /// # Errors
    /// There is no leader to accept the batch. It was certainly not proposed.
    pub fn propose(&mut self, batch: Bytes, proposal: P) -> Result<(), (Unavailable, P)> {
        let id = self.pending_proposals.next_id();
        let context = Bytes::copy_from_slice(&id.to_bytes());
        if self.node.step_proposal(Entry { data: batch, context, ..Entry::default() }).is_err() {
            return Err((Unavailable::NoLeader, proposal));
        }
        // A proposal that is lost in a change of leader can be repeated without being applied
        // twice, because only this term's leader may append it.
        let may_repeat_if_lost = true;
        self.pending_proposals.insert(
            id,
            self.clock.now_tick,
            self.node.term(),
            may_repeat_if_lost,
            proposal,
        );
        Ok(())
    }

    /// Number of this member's proposals without an outcome.
    pub(crate) fn pending_proposals(&self) -> usize {
        self.pending_proposals.len()
    }

    pub(crate) fn proposals_oldest_first(&self) -> impl Iterator<Item = &P> {
        self.pending_proposals.oldest_first()
    }

    /// The caller's data for the oldest read that waits for its read index or for entries.
    pub(crate) fn oldest_read(&self) -> Option<&R> {
        self.reads.oldest()
    }

    /// Registers a membership change, a batch of one command, as pending. Returns the raft entry
    /// context that the leader passes to [`Driver::propose_change`]. The caller gets `proposal`
    /// back with the change's outcome, or when that stays unknown.
    pub fn register_change(&mut self, batch: &[u8], proposal: P) -> Bytes {
        let id = self.pending_proposals.next_id();
        // A later leader may still append a forwarded change. So after a change of leader its
        // outcome counts as unknown.
        let may_repeat_if_lost = false;
        self.pending_proposals.insert(
            id,
            self.clock.now_tick,
            self.node.term(),
            may_repeat_if_lost,
            proposal,
        );
        [&id.to_bytes(), batch].concat().into()
    }

    /// Undoes [`Driver::register_change`]. `None` if the change is no longer pending.
    pub fn unregister_change(&mut self, context: &[u8]) -> Option<P> {
        self.pending_proposals.take(context)
    }

    /// Proposes a membership change on the leader. `context` has the proposal id and the encoded
    /// change.
    ///
    /// A leader that is to be removed first transfers leadership, so that clients do not wait for
    /// an election and the next leader can report the outcome. It proposes its own removal only if
    /// it is the sole voter, or if there are at least three voters and it has already tried a
    /// transfer in this term.
    pub fn propose_change(&mut self, context: Bytes) -> Result<(), ProposeError> {
        let batch = pending::batch_in_context(&context).and_then(|batch| Batch::decode(batch).ok());
        let Some([command]) = batch.as_ref().map(Batch::commands) else {
            return Err(ProposeError::Malformed);
        };
        let change = conf_state::proposed_change(command).ok_or(ProposeError::Malformed)?;
        let leads = self.node.stage == MembershipStage::Member
            && self.node.raw.raft.state == StateRole::Leader;
        if !leads {
            return Err(ProposeError::NotLeader);
        }
        if self.node.has_pending_change() {
            return Err(ProposeError::ChangePending);
        }
        let removes_self =
            matches!(command, Command::MemberRemove(it) if it.id == self.node.raw.raft.id);
        let successor = self.successor();
        if removes_self && self.removal.transfer_before_own_removal(&mut self.node, successor) {
            return Err(ProposeError::TransferringLeadership);
        }
        let data = change.write_to_bytes().map_err(|_| ProposeError::Malformed)?;
        if !self.writer.has_space_for_entry(data.len() + context.len()) {
            return Err(ProposeError::DiskFull);
        }
        let entry = Entry {
            entry_type: EntryType::EntryConfChangeV2,
            data: data.into(),
            context,
            ..Entry::default()
        };
        self.node.step_proposal(entry).map_err(|_| ProposeError::Dropped)
    }

    /// The version that other members must understand: the cluster version. On the leader, an entry
    /// that raises it counts as soon as it is in the log, because the leader sends it to the
    /// others. On a follower, it counts once it is applied: until then, another leader may replace
    /// it.
    pub fn required_version(&self) -> Version {
        let applied_version = self.members().version();
        match self.node.raw.raft.state {
            StateRole::Leader => applied_version.max(self.cluster_changes.highest_raised_version()),
            _ => applied_version,
        }
    }

    /// Proposes a higher cluster version. All members must understand it.
    pub(crate) fn raise_version(&mut self, to: Version) -> Result<(), ProposeError> {
        if self.required_version() >= to {
            return Err(ProposeError::AlreadyAtVersion);
        }
        self.propose_untracked(&Command::ClusterVersion(ClusterVersion::new(to))).map(drop)
    }

    /// Proposes an entry without a proposal id, because no request waits for its outcome.
    pub(crate) fn propose_untracked(&mut self, command: &Command) -> Result<Index, ProposeError> {
        self.append_untracked(BatchBuilder::of_command(command).finish())
    }

    /// Proposes an empty entry, and returns its index. `None` unless this member leads and can
    /// append now.
    pub(crate) fn append_empty_entry(&mut self) -> Option<Index> {
        self.append_untracked(Bytes::new()).ok()
    }

    fn append_untracked(&mut self, data: Bytes) -> Result<Index, ProposeError> {
        if !self.node.leads() {
            return Err(ProposeError::NotLeader);
        }
        if !self.node.can_propose() {
            return Err(ProposeError::TransferringLeadership);
        }
        if !self.writer.has_space_for_entry(data.len()) {
            return Err(ProposeError::DiskFull);
        }
        let entry = Entry { data, ..Entry::default() };
        self.node.step_proposal(entry).map_err(|_| ProposeError::Dropped)?;
        Ok(self.node.last_index())
    }

    /// Sends another read index request if a follower's last one is late, since a broken connection
    /// may have lost it. The new request needs no readers, because its confirmation covers the
    /// earlier ones. These stay valid if the leader is only slow.
    pub(super) fn repeat_late_read_index(&mut self) {
        let now_tick = self.clock.now_tick;
        let is_late =
            self.reads.awaited_since().is_some_and(|tick| now_tick >= tick + READ_REPEAT_TICKS);
        if is_late && self.node.raw.raft.state == StateRole::Follower && self.node.can_read() {
            self.node.raw.read_index(self.reads.request(now_tick, Vec::new()));
        }
    }

    /// Requests one read index for all `readers`.
    ///
    /// # Errors
    /// [`RaftNode::can_read`](super::RaftNode::can_read) is false.
    pub fn read_index(&mut self, readers: Vec<R>) -> Result<(), (Unavailable, Vec<R>)> {
        if !self.node.can_read() {
            return Err((Unavailable::NoLeader, readers));
        }
        let context = self.reads.request(self.clock.now_tick, readers);
        self.node.raw.read_index(context);
        Ok(())
    }
}
