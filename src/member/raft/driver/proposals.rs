//! Proposals, membership changes and read index requests.

use bytes::Bytes;
use protobuf::Message as _;
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};
use urd_base::error::Unavailable;
use urd_base::limits;
use urd_base::version::{Feature, Version};
use urd_store::command::{Batch, BatchBuilder, ClusterVersion, Command};
use urd_wal::disk::Disk;

use super::super::conf_state;
use super::super::entry;
use super::super::pending::ProposalId;
use super::Driver;

/// Upper bound of what the log needs for an entry in addition to its data.
pub(super) const ENTRY_HEAD_BYTES: usize =
    entry::HEAD_BYTES + ProposalId::BYTES + urd_wal::ENTRY_BYTES;

// The entries of one message must fit in an empty segment. Otherwise the receiver would wait for room forever. A mebibyte
// covers what the log itself reserves.
const _: () = assert!(
    limits::PEER_ENTRIES_PER_MESSAGE_MAX * ENTRY_HEAD_BYTES
        + limits::PEER_MESSAGE_BYTES_MAX
        + (1 << 20)
        <= limits::SEGMENT_BYTES as usize
);

impl<D: Disk, P, R> Driver<D, P, R> {
    /// Whether the log has room for entries with `bytes` of data in total. If not, retry after a segment was prepared.
    pub fn has_room(&self, entries: usize, bytes: usize) -> bool {
        self.log.has_room(entries * ENTRY_HEAD_BYTES + bytes)
    }

    /// Whether there is a leader to accept a proposal. A leader accepts none during a leadership transfer.
    pub fn can_propose(&self) -> bool {
        self.can_read() && !self.node.is_transferring()
    }

    /// Proposes a batch as one entry. The log must have room for it. `proposal` is returned with the outcomes
    /// ([`Output::outcomes`](super::Output::outcomes)), when it may be proposed again
    /// ([`Output::not_applied`](super::Output::not_applied)), or when the outcomes stay unknown.
    ///
    /// # Errors
    /// There is no leader to accept it. The batch was certainly not proposed.
    pub fn propose(&mut self, batch: Bytes, proposal: P) -> Result<(), (Unavailable, P)> {
        let id = self.pending.next_id();
        let context = Bytes::copy_from_slice(&id.to_bytes());
        if self.node.step_proposal(Entry { data: batch, context, ..Entry::default() }).is_err() {
            return Err((Unavailable::NoLeader, proposal));
        }
        let (now, term) = (self.clock.now, self.node.raft.term);
        self.pending.insert(id, (now, term), self.binds_proposals(), proposal);
        Ok(())
    }

    /// Whether only the leader of this term may append what this member proposes. A leader appends it itself. Another leader
    /// must understand the term in the message.
    fn binds_proposals(&self) -> bool {
        self.node.raft.state == StateRole::Leader
            || self.members().version().has(Feature::BoundProposals)
    }

    /// Registers a membership change, a batch of one command, and returns its context. The leader proposes it with
    /// [`Driver::propose_change`]. `proposal` is returned as for [`Driver::propose`].
    pub fn register_change(&mut self, batch: &[u8], proposal: P) -> Bytes {
        let id = self.pending.next_id();
        self.pending.insert(id, (self.clock.now, self.node.raft.term), false, proposal);
        [&id.to_bytes(), batch].concat().into()
    }

    /// The batch in the context of a registered change.
    pub(crate) fn change_batch(&self, context: &Bytes) -> Option<Bytes> {
        (context.len() > ProposalId::BYTES).then(|| context.slice(ProposalId::BYTES..))
    }

    /// Removes a registered change that will not be proposed.
    pub fn unregister_change(&mut self, context: &[u8]) -> Option<P> {
        self.pending.take(context)
    }

    /// Proposes a membership change that a member has registered.
    ///
    /// A leader does not propose its own removal, but transfers leadership. Then clients do not wait for an election, and
    /// the next leader can report the outcome.
    ///
    /// # Errors
    /// This member is not the leader or transfers leadership, another change is pending, or the log has no room.
    pub fn propose_change(&mut self, context: Bytes) -> Result<(), Unavailable> {
        let refused = Err(Unavailable::NoLeader);
        let batch = self.change_batch(&context).and_then(|batch| Batch::decode(batch).ok());
        let Some([command]) = batch.as_ref().map(Batch::commands) else { return refused };
        let Some(change) = conf_state::proposed_change(command) else { return refused };
        let leads = self.removal.is_member() && self.node.raft.state == StateRole::Leader;
        if !leads || self.has_pending_change() {
            return refused;
        }
        let is_own = matches!(command, Command::MemberRemove(it) if it.id == self.node.raft.id);
        if is_own && self.transfers_before_own_removal() {
            return refused;
        }
        let Ok(data) = change.write_to_bytes() else { return refused };
        if !self.has_room(1, data.len() + context.len()) {
            return Err(Unavailable::DiskFull);
        }
        let entry = Entry {
            entry_type: EntryType::EntryConfChangeV2,
            data: data.into(),
            context,
            ..Entry::default()
        };
        self.node.step_proposal(entry).map_err(|_| Unavailable::NoLeader)
    }

    /// Whether a membership change is in the log, but not applied. Another one must wait.
    pub(crate) fn has_pending_change(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    /// The version that other members must understand: the cluster version. On the leader, an entry that raises it counts as
    /// soon as it is in the log, because the leader sends it to the others. On a follower, it counts once it is applied:
    /// until then, another leader may replace it.
    pub fn required_version(&self) -> Version {
        let applied = self.members().version();
        match self.node.raft.state {
            StateRole::Leader => applied.max(self.changes.version()),
            _ => applied,
        }
    }

    /// Proposes a higher cluster version. All members must understand it.
    ///
    /// # Errors
    /// This member is not the leader, the log has no room, or the cluster has the version already.
    pub(crate) fn raise_version(&mut self, to: Version) -> Result<(), Unavailable> {
        if !self.leads() || !self.can_propose() || self.required_version() >= to {
            return Err(Unavailable::NoLeader);
        }
        let mut batch = BatchBuilder::default();
        batch.append_command(&Command::ClusterVersion(ClusterVersion::new(to)));
        if !self.has_room(1, batch.byte_len()) {
            return Err(Unavailable::DiskFull);
        }
        // The entry has no proposal id: no request waits for its outcome.
        let entry = Entry { data: batch.finish(), ..Entry::default() };
        self.node.step_proposal(entry).map_err(|_| Unavailable::NoLeader)
    }

    /// Requests one read index for all `readers`.
    ///
    /// # Errors
    /// [`Driver::can_read`] is false.
    pub fn read_index(&mut self, readers: Vec<R>) -> Result<(), (Unavailable, Vec<R>)> {
        if !self.can_read() {
            return Err((Unavailable::NoLeader, readers));
        }
        let context = self.reads.request(self.clock.now, readers);
        self.node.read_index(context);
        Ok(())
    }

    /// Whether a read index can be requested. Without a leader, or before the leader's first commit of its term, raft-rs
    /// would drop the request silently.
    pub fn can_read(&self) -> bool {
        self.removal.is_member() && self.node.raft.leader_id != 0 && self.node.is_ready_to_serve()
    }
}
