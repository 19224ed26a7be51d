//! Damages files, and runs the members' repairs.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use raft::eraftpb::Message;
use urd_base::ids::{Index, MemberId};
use urd_base::version::NEWER;
use urd_member::peer_request::PeerRequest;

use super::super::damage::{self, Flip};
use super::super::faults::Fault;
use super::super::member::Loss;
use super::super::repair::{Mailbox, RepairTransfer, Repairing};
use super::super::settings::{Canary, MILLISECOND};
use super::super::violation::{ClusterChecker, ClusterViolation};
use super::super::world::{OutgoingSnapshot, PeerCall, PeerReply};
use super::{ScheduledEvent, SimulatedCluster};

/// Ticks without faults after which a cluster that was damaged on all members counts as stopped.
const STOPPED_TICKS: u64 = 600;

impl SimulatedCluster {
    /// Damages one member, if the others are a majority.
    pub(super) fn damage(&mut self, id: u64) -> bool {
        if !self.may_lose(id) {
            return false;
        }
        self.lose(id, Loss::Kill);
        let Some(member) = self.members.get_mut(&id) else { return false };
        if self.settings.faults.wipes {
            member.disk.names().iter().for_each(|name| member.disk.take(name));
        } else {
            damage::harm(&member.disk, &mut self.rng);
        }
        member.damage.needs_repair = true;
        true
    }

    /// Flips a bit in the history, the index or the log of every member.
    pub(super) fn damage_all(&mut self, running: &[u64]) -> bool {
        // At first the logs have one write. Damage then hits the same entry everywhere.
        let is_whole = self.now >= self.settings.duration / 4
            && running.len() as u64 == self.settings.members
            && running.iter().all(|id| self.may_lose(*id));
        if !is_whole {
            return false;
        }
        for &id in running {
            self.lose(id, Loss::Kill);
            let Some(member) = self.members.get_mut(&id) else { continue };
            let accepts =
                |name: &str| [".history", ".keys", ".segment"].iter().any(|it| name.ends_with(it));
            member.damage.flip = Flip::any(&member.disk, accepts, &mut self.rng);
            member.damage.needs_repair = true;
        }
        true
    }

    /// If no member has what the others lack, the cluster stops. Then the operator brings the sound
    /// files, and nothing may be lost.
    pub(super) fn mend_stopped_cluster(&mut self) {
        let since = self.settings.duration + STOPPED_TICKS * self.settings.tick;
        let waiting =
            self.members.values().filter(|it| it.damage.flip.is_some() && self.now > since);
        let waiting: Vec<u64> = waiting.map(|member| member.id).collect();
        if waiting.is_empty() {
            return;
        }
        *self.fault_counts.entry(Fault::NoSoundCopy).or_default() += 1;
        for id in waiting {
            self.lose(id, Loss::Kill);
            let Some(member) = self.members.get_mut(&id) else { continue };
            if let Some(flip) = member.damage.flip.take() {
                flip.undo(&member.disk);
            }
        }
    }

    pub(super) fn begin_repair(&mut self, id: u64) -> Result<(), ClusterViolation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        member.incarnation += 1;
        if member.damage.flip.is_none() && !self.is_calm && self.rng.u32(0..3) == 0 {
            member.disk.crash_at(member.disk.operations() + self.rng.u64(0..80));
        }
        let mailbox = Mailbox {
            own: MemberId(id),
            disk: member.disk.clone(),
            known_end: Rc::clone(&member.damage.known_end),
            takes_any_snapshot: self.settings.canary == Some(Canary::VoteTooEarly),
            next_number: Cell::new(self.rng.u64(..)),
            state: RefCell::default(),
        };
        let options = urd_wal::LogOptions {
            segment_bytes: self.settings.usual_segment_bytes(),
            salt: self.rng.u64(..),
        };
        let first = Index((id <= self.settings.members).into());
        member.damage.repair =
            Some(Repairing::new(mailbox, options, self.settings.scale.engine, first));
        let incarnation = member.incarnation;
        self.poll_repair(id, incarnation)
    }

    pub(super) fn poll_repair(
        &mut self,
        id: u64,
        incarnation: u64,
    ) -> Result<(), ClusterViolation> {
        let others = self.members.values().filter(|it| it.id != id && !it.is_gone);
        let peers = others.map(|member| MemberId(member.id)).collect();
        let Some(member) = self.members.get_mut(&id).filter(|it| it.incarnation == incarnation)
        else {
            return Ok(());
        };
        let Some(Repairing { future, mailbox }) = &mut member.damage.repair else { return Ok(()) };
        mailbox.state.borrow_mut().peers = peers;
        let polled = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let (calls, is_waiting) = {
            let mut state = mailbox.state.borrow_mut();
            (std::mem::take(&mut state.calls), std::mem::take(&mut state.is_waiting))
        };
        match polled {
            _ if member.disk.crashed() => self.lose(id, Loss::Power),
            Poll::Pending => {
                let delay = if is_waiting {
                    self.settings.tick / 4
                } else {
                    self.rng.u64(1..=self.settings.disk_delay)
                };
                self.after(delay, ScheduledEvent::Repair { member: id, incarnation });
            }
            Poll::Ready(Ok(())) => {
                member.damage.end();
                // The snapshot may have any cluster version.
                member.is_raised = true;
                *self.fault_counts.entry(Fault::Repaired).or_default() += 1;
                self.after(1, ScheduledEvent::Start { member: id });
            }
            // Damage to a format's number and to its checksums looks like a newer format. The
            // operator removes the files.
            Poll::Ready(Err(reason)) if reason.contains(NEWER) && member.damage.flip.is_none() => {
                member.disk.names().iter().for_each(|name| member.disk.take(name));
                self.lose(id, Loss::Kill);
            }
            Poll::Ready(Err(reason)) => {
                return Err(ClusterChecker::Process
                    .violation(format!("the repair of member {id} fails: {reason}")));
            }
        }
        for call in calls {
            if let Some(at) = self.network.arrivals(&mut self.rng, id, call.to, self.now).first() {
                self.at(*at, ScheduledEvent::PeerCall { from: id, call });
            }
        }
        self.report_transfers(id);
        Ok(())
    }

    pub(super) fn report_transfers(&mut self, to: u64) {
        let verdicts = self.members.get(&to).map(|member| member.damage.verdicts.take());
        for (sent, is_taken) in verdicts.into_iter().flatten() {
            self.after(MILLISECOND, ScheduledEvent::Verdict { sent, to, is_taken });
        }
    }

    /// The mailbox of a member under repair.
    pub(super) fn mailbox(&self, id: u64) -> Option<Rc<Mailbox>> {
        Some(Rc::clone(&self.members.get(&id)?.damage.repair.as_ref()?.mailbox))
    }

    pub(super) fn take_call(&mut self, from: u64, call: &PeerCall) -> Result<(), ClusterViolation> {
        let Some(mailbox) = self.mailbox(call.to) else {
            return self.change(call.to, |process| process.take_call(from, call));
        };
        if let Some(PeerRequest::Repair(_, wanted)) =
            PeerRequest::decode(call.kind, call.body.clone())
            && let Some(at) = self.network.arrivals(&mut self.rng, call.to, from, self.now).first()
        {
            let body = mailbox.state.borrow().pieces.get(wanted).unwrap_or_default();
            let to = from;
            let number = call.number;
            let reply = Some(PeerReply { to, number, kind: call.kind, body });
            self.at(*at, ScheduledEvent::PeerReply { to, number, reply });
        }
        Ok(())
    }

    pub(super) fn take_reply(
        &mut self,
        to: u64,
        number: u64,
        reply: Option<PeerReply>,
    ) -> Result<(), ClusterViolation> {
        let Some(mailbox) = self.mailbox(to) else {
            return self.change(to, |process| process.take_reply(number, reply.as_ref()));
        };
        mailbox.state.borrow_mut().responses.extend(reply.map(|it| (number, it.body)));
        Ok(())
    }

    /// A snapshot arrives at a member under repair.
    pub(super) fn offer(
        &mut self,
        mailbox: &Mailbox,
        message: Message,
        snapshot: OutgoingSnapshot,
    ) {
        let from = message.from;
        let to = message.to;
        let transfer = self
            .members
            .get(&to)
            .map(|it| RepairTransfer::new(message, snapshot, &it.damage.verdicts));
        mailbox.state.borrow_mut().transfer = match transfer {
            Some(transfer) if !self.network.is_cut(from, to, self.now) => Some(transfer),
            _ => None,
        };
        self.report_transfers(to);
    }
}
