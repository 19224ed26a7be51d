//! Takes what other members send.
//!
//! Appends are stepped in the order in which they arrived, as far as the log has room for their entries. The others wait for the
//! next segment, or until this member has applied more of the committed ones. Other messages do not wait for them: a follower
//! with a slow disk still responds to heartbeats and votes.

use std::collections::VecDeque;

use raft::eraftpb::{Message, MessageType};
use urd_base::error::Unavailable;

use super::peer_request::{PeerRequest, PeerResponse};
use super::reads::Purpose;
use super::world::{PeerEvent, RequestId, Ticket, World};
use super::{Failure, Member};

/// Bytes of entries from other members that one pass handles. A single larger entry is handled alone.
const STEP_BYTES_PER_PASS: usize = 8 << 20;

/// See the module's page.
#[derive(Default)]
pub(super) struct Peers {
    events: VecDeque<PeerEvent>,
    /// Bytes of the entries in the messages of this pass.
    appended_bytes: usize,
}

impl Peers {
    pub(super) fn push(&mut self, event: PeerEvent) {
        self.events.push_back(event);
    }

    pub(super) fn appended_bytes(&self) -> usize {
        self.appended_bytes
    }
}

impl<W: World> Member<W> {
    /// Takes events as far as the log has room. Returns whether more can be taken in another pass at once.
    pub(super) fn step_messages(&mut self) -> Result<bool, Failure> {
        self.peers.appended_bytes = 0;
        let mut entries = 0;
        let mut waiting = VecDeque::new();
        while let Some(event) = self.peers.events.pop_front() {
            match event {
                // The leader would send entries again if an append after them came first.
                PeerEvent::Message(message)
                    if message.entries.is_empty()
                        && (waiting.is_empty()
                            || message.get_msg_type() != MessageType::MsgAppend) =>
                {
                    self.step(message)?;
                }
                PeerEvent::Message(message) if waiting.is_empty() => {
                    let left = self.step_entries(message, &mut entries)?;
                    waiting.extend(left.map(PeerEvent::Message));
                }
                PeerEvent::Message(_) => waiting.push_back(event),
                event => self.take_peer_event(event),
            }
        }
        self.peers.events.append(&mut waiting);
        // Without entries in this pass, the messages wait for the next segment.
        Ok(entries > 0 && !self.peers.events.is_empty())
    }

    /// Steps a message with entries, unless it has to wait. `entries` is the number of entries in this pass.
    fn step_entries(
        &mut self,
        message: Message,
        entries: &mut usize,
    ) -> Result<Option<Message>, Failure> {
        let all = message.entries.iter();
        let bytes: usize = all.map(|entry| entry.data.len() + entry.context.len()).sum();
        let more_entries = *entries + message.entries.len();
        let more_bytes = self.peers.appended_bytes + bytes;
        let has_room = self.driver.has_room(more_entries, more_bytes);
        if !has_room && *entries == 0 && self.upkeep.space.has_failed() {
            // The disk is full, so no segment will come. The leader has to send the entries again.
            return Ok(None);
        }
        let is_pass_full = *entries > 0 && more_bytes > STEP_BYTES_PER_PASS;
        if !has_room || is_pass_full || self.driver.is_apply_lagging() {
            return Ok(Some(message));
        }
        (*entries, self.peers.appended_bytes) = (more_entries, more_bytes);
        self.step(message)?;
        Ok(None)
    }

    fn step(&mut self, message: Message) -> Result<(), Failure> {
        // raft-rs would forward these to the leader it knows, in the name of the sender. The sender finds the leader itself.
        let is_for_leader = matches!(
            message.get_msg_type(),
            MessageType::MsgPropose | MessageType::MsgReadIndex | MessageType::MsgTransferLeader
        );
        if is_for_leader && self.driver.leader() != Some(self.settings.member) {
            return Ok(());
        }
        let is_forwarded = message.get_msg_type() == MessageType::MsgPropose;
        self.driver.step(message)?;
        if is_forwarded {
            self.notices.note_forwarded(self.driver.last_index());
        }
        Ok(())
    }

    fn take_peer_event(&mut self, event: PeerEvent) {
        let now = self.world.now();
        match event {
            PeerEvent::Message(_) => unreachable!("invariant: the caller steps messages"),
            PeerEvent::Unreachable(member) => self.driver.report_unreachable(member),
            PeerEvent::SnapshotSent { to, index, is_installed } => {
                self.driver.report_snapshot(to, index, is_installed);
            }
            PeerEvent::Removed => self.membership.note_refused(),
            PeerEvent::Request { ticket, request: PeerRequest::Leases(requests) } => {
                self.reads.push(now, Purpose::PeerLeases { ticket, requests });
            }
            PeerEvent::Request { ticket, request: PeerRequest::ChangeMembers(context) } => {
                self.membership.peer_wants(now, ticket, context);
            }
            PeerEvent::Request { ticket, request: PeerRequest::Repair(from, wanted) } => {
                let response = PeerResponse::Repair(self.serve_repair(from, wanted));
                self.world.respond_to_peer(ticket, response);
            }
            PeerEvent::Response { id: RequestId::Leases(number), response } => {
                let responses = match response {
                    Some(PeerResponse::Leases(responses)) => responses,
                    _ => Vec::new(),
                };
                self.respond_about_forwarded(number, responses);
            }
            PeerEvent::Response { id: RequestId::ChangeMembers(number), response } => {
                // Without a response, the change may have been proposed: its entry or a timeout will end it.
                let outcome = match response {
                    Some(PeerResponse::ChangeMembers(outcome)) => outcome,
                    _ => Ok(()),
                };
                self.end_forwarded_change(number, outcome);
            }
        }
    }

    /// Responds to a peer that all its requests about leases have failed.
    pub(super) fn refuse_peer(&self, ticket: Ticket, requests: usize, unavailable: Unavailable) {
        let responses = vec![Err(unavailable); requests];
        self.world.respond_to_peer(ticket, PeerResponse::Leases(responses));
    }
}
