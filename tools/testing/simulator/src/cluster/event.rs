//! The events of a simulated cluster.

use raft::eraftpb::Message;

use super::super::calls::{CallId, ClientCall, ClientReply};
use super::super::settings::Time;
use super::super::versions::ProgramVersions;
use super::super::world::{OutgoingSnapshot, PeerCall, PeerReply, SentSnapshot};

pub(super) enum ScheduledEvent {
    /// A heartbeat interval of a member has passed.
    Tick {
        member: u64,
        incarnation: u64,
    },
    /// A message arrives, perhaps with a snapshot. Its sender runs `program`.
    Message {
        message: Message,
        program: ProgramVersions,
        state: Option<OutgoingSnapshot>,
    },
    /// The sender of a snapshot gets its outcome.
    Verdict {
        sent: SentSnapshot,
        to: u64,
        is_taken: bool,
    },
    /// A request of a member arrives at another one.
    PeerCall {
        from: u64,
        call: PeerCall,
    },
    /// The response arrives; or the request has timed out.
    PeerReply {
        to: u64,
        number: u64,
        reply: Option<PeerReply>,
    },
    /// A member's message was refused because the member was removed.
    Refused {
        member: u64,
    },
    /// A job of a member takes its next step.
    Disk {
        member: u64,
        incarnation: u64,
        job: u64,
    },
    /// The repair of a member takes its next step.
    Repair {
        member: u64,
        incarnation: u64,
    },
    Pass {
        member: u64,
        incarnation: u64,
    },
    Start {
        member: u64,
    },
    /// A process restarts, because a read has met damage.
    Restart {
        member: u64,
        incarnation: u64,
    },
    /// A client sends its next request.
    Ask {
        client: u32,
    },
    Call {
        member: u64,
        call: CallId,
        what: ClientCall,
    },
    /// A response arrives at its client, or `None` if it was lost.
    Reply {
        call: CallId,
        reply: Option<ClientReply>,
    },
    Fault,
    /// A disk works again.
    Mend {
        member: u64,
        incarnation: u64,
    },
    /// A member led when its disk stalled. Another one must lead now.
    LeadAgain {
        member: u64,
        since: Time,
    },
    /// The member `at` finds that `gone` has reset its connection, and refuses the next one.
    Reset {
        gone: u64,
        at: u64,
    },
    /// The longest allowed pause after a fault of the leader has passed.
    OutageOver {
        leader: u64,
        since: Time,
    },
    Admin,
}
