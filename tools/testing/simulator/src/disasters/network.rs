//! The links between machines, and the packets on them.

use std::collections::BTreeMap;

use raft::eraftpb::Message;
use urd_base::ids::MemberId;
use urd_member::admission::HandshakeIdentity;

use crate::world::{OutgoingSnapshot, PeerCall, PeerReply};

pub(super) enum Packet {
    Message(Box<Message>, Option<OutgoingSnapshot>),
    Call(PeerCall),
    Reply(PeerReply),
}

pub(super) struct Transit {
    pub(super) due: u64,
    pub(super) from: usize,
    /// The sender's identity at the time it connected.
    pub(super) handshake_identity: HandshakeIdentity,
    pub(super) sender: MemberId,
    pub(super) to: MemberId,
    pub(super) packet: Packet,
}

#[derive(Default)]
pub(super) struct MachineLinks {
    pub(super) transit: Vec<Transit>,
    /// Pairs of machines that cannot reach each other, with the step at which they can again.
    cut: BTreeMap<(usize, usize), u64>,
    /// Each member that has ever run, in any history: its machine follows from its id.
    pub(super) machines: BTreeMap<MemberId, usize>,
}

impl MachineLinks {
    pub(super) fn cut(&mut self, one: usize, other: usize, until: u64) {
        self.cut.insert((one.min(other), one.max(other)), until);
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(super) fn is_cut(&self, one: usize, other: usize, now: u64) -> bool {
        self.cut.get(&(one.min(other), one.max(other))).is_some_and(|until| now < *until)
    }
}
