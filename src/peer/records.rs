//! The part of the handshake in which two members compare their [cards](Card).

use std::pin::Pin;
use std::rc::Rc;

use urd_base::ids::MemberId;
use urd_member::admission::Card;

/// Completes when a peer's disk is durable, or with the reason why it is not.
pub type DiskRecorded = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// This member's records of its log and of the members' disks.
pub trait DiskRecords {
    fn card(&self) -> Card;

    /// Records the disk of `peer`, whose card agrees with this member's. The next [`DiskRecords::card`] has it.
    fn record_peer_disk(self: Rc<Self>, peer: MemberId, card: &Card) -> DiskRecorded;

    /// Receives every card that is shown as that of `peer`, whether or not it agrees, except those of clones.
    fn meet(&self, _peer: MemberId, _card: &Card, _is_at_recorded_address: bool) {}

    /// A handshake has shown that this member and `peer` must not exchange messages.
    fn conflict(&self, peer: MemberId, explanation: &str);
}

/// The records of a process that knows no log and no disk, and keeps none.
pub struct Anonymous;

impl DiskRecords for Anonymous {
    /// A process without records has no log id and no disk ids to show in a handshake.
    fn card(&self) -> Card {
        Card::default()
    }

    /// Succeeds without storing the disk id from the peer's handshake: this process keeps no records.
    fn record_peer_disk(self: Rc<Self>, _: MemberId, _: &Card) -> DiskRecorded {
        Box::pin(async { Ok(()) })
    }

    fn conflict(&self, _: MemberId, _: &str) {}
}
