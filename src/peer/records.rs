//! The records from which a member builds its [`HandshakeIdentity`].

use std::pin::Pin;
use std::rc::Rc;

use urd_base::ids::MemberId;
use urd_member::admission::HandshakeIdentity;

/// Completes when a peer's directory id is stored durably, or with the reason why it is not.
pub type DirectoryRecorded = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// This member's records of its log id and the members' directory ids.
pub trait DirectoryRecords {
    fn handshake_identity(&self) -> HandshakeIdentity;

    /// Records the directory id of `peer`, whose identity agrees with this member's. The next
    /// [`DirectoryRecords::handshake_identity`] has it.
    fn record_peer_disk(
        self: Rc<Self>,
        peer: MemberId,
        handshake_identity: &HandshakeIdentity,
    ) -> DirectoryRecorded;

    /// Receives every identity that is presented as that of `peer`, whether or not it agrees,
    /// except those of clones.
    fn meet(&self, _peer: MemberId, _identity: &HandshakeIdentity, _is_at_recorded_address: bool) {}

    /// A handshake has shown that this member and `peer` must not exchange messages.
    fn conflict(&self, peer: MemberId, explanation: &str);
}

/// The records of a process that knows no ids, and keeps none.
pub struct Anonymous;

impl DirectoryRecords for Anonymous {
    fn handshake_identity(&self) -> HandshakeIdentity {
        HandshakeIdentity::default()
    }

    fn record_peer_disk(self: Rc<Self>, _: MemberId, _: &HandshakeIdentity) -> DirectoryRecorded {
        Box::pin(async { Ok(()) })
    }

    fn conflict(&self, _: MemberId, _: &str) {}
}
