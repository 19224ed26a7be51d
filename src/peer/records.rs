//! The part of the handshake in which two members compare their [cards](HandshakeIdentity).

use std::pin::Pin;
use std::rc::Rc;

use urd_base::ids::MemberId;
use urd_member::admission::HandshakeIdentity;

/// Completes when a peer's disk is durable, or with the reason why it is not.
pub type DirectoryRecorded = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// This member's records of its log and of the members' disks.
pub trait DirectoryRecords {
    fn handshake_identity(&self) -> HandshakeIdentity;

    /// Records the disk of `peer`, whose card agrees with this member's. The next [`DirectoryRecords::handshake_identity`] has it.
    fn record_peer_disk(
        self: Rc<Self>,
        peer: MemberId,
        handshake_identity: &HandshakeIdentity,
    ) -> DirectoryRecorded;

    /// Receives every card that is shown as that of `peer`, whether or not it agrees, except those of clones.
    fn meet(&self, _peer: MemberId, _identity: &HandshakeIdentity, _is_at_recorded_address: bool) {}

    /// A handshake has shown that this member and `peer` must not exchange messages.
    fn conflict(&self, peer: MemberId, explanation: &str);
}

/// The records of a process that knows no log and no disk, and keeps none.
pub struct Anonymous;

impl DirectoryRecords for Anonymous {
    /// A process without records has no log id and no disk ids to show in a handshake.
    fn handshake_identity(&self) -> HandshakeIdentity {
        HandshakeIdentity::default()
    }

    /// Succeeds without storing the disk id from the peer's handshake: this process keeps no records.
    fn record_peer_disk(self: Rc<Self>, _: MemberId, _: &HandshakeIdentity) -> DirectoryRecorded {
        Box::pin(async { Ok(()) })
    }

    fn conflict(&self, _: MemberId, _: &str) {}
}
