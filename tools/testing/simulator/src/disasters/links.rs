//! Carries messages between running members, after the handshake of the transport.

use raft::eraftpb::MessageType;
use urd_base::ids::MemberId;
use urd_member::PeerEvent;
use urd_member::admission::{HandshakeIdentity, IdentityMismatch, TermNonces};

use super::checks::{Bug, Check, Violation};
use super::network::{Packet, Transit};
use super::site::{DisasterSite, Machine, TICK};
use crate::world::{Effects, SentSnapshot};

/// The identity that a machine's member presents, without the parts that the planted bug ignores.
pub(super) fn handshake_identity(machine: &Machine, bug: Option<Bug>) -> Option<HandshakeIdentity> {
    let nonces = machine.process().map(|process| TermNonces::of(&process.published()));
    let identity = machine
        .directory
        .record
        .as_ref()?
        .handshake_identity(machine.id()?, nonces.unwrap_or_default());
    Some(match bug {
        Some(Bug::FollowAnyLeader | Bug::InstallAnySnapshot) => HandshakeIdentity::default(),
        Some(Bug::ForgetDisks) => {
            HandshakeIdentity { log: identity.log, ..HandshakeIdentity::default() }
        }
        Some(Bug::IgnoreNonces) => HandshakeIdentity { nonces: TermNonces::default(), ..identity },
        _ => identity,
    })
}

pub(super) fn send(site: &mut DisasterSite, from: usize, effects: Effects) {
    let Some(sender) = site.machines[from].id() else { return };
    let Some(handshake_identity) = handshake_identity(&site.machines[from], site.bug) else {
        return;
    };
    let messages =
        effects.messages.into_iter().map(|it| (it.to, Packet::Message(Box::new(it), None)));
    let snapshots = effects
        .snapshots
        .into_iter()
        .map(|(it, snapshot)| (it.to, Packet::Message(Box::new(it), Some(snapshot))));
    let calls = effects.calls.into_iter().map(|call| (call.to, Packet::Call(call)));
    let replies = effects.replies.into_iter().map(|reply| (reply.to, Packet::Reply(reply)));
    // One delay for all keeps most messages of a link in order.
    let is_late = !site.is_calm && site.rng.u32(..10) == 0;
    let due = site.now + if is_late { 2 } else { 1 };
    for (to, packet) in messages.chain(snapshots).chain(calls).chain(replies) {
        let to = MemberId(to);
        site.links.transit.push(Transit {
            due,
            from,
            handshake_identity: handshake_identity.clone(),
            sender,
            to,
            packet,
        });
    }
    for (sent, is_installed) in effects.verdicts {
        site.report_snapshot(sent, sender, is_installed);
    }
}

pub(super) fn deliver(site: &mut DisasterSite) -> Result<(), Violation> {
    let now = site.now;
    let due: Vec<Transit> =
        site.links.transit.extract_if(.., |transit| transit.due <= now).collect();
    for transit in due {
        match connect(site, &transit) {
            Some(to) => arrive(site, to, transit)?,
            None => {
                if let Packet::Message(message, Some(_)) = &transit.packet {
                    site.report_snapshot(SentSnapshot::by(message), transit.to, false);
                }
            }
        }
    }
    Ok(())
}

/// The handshake. Returns the receiver's machine if it accepts the sender.
fn connect(site: &mut DisasterSite, transit: &Transit) -> Option<usize> {
    let Transit { from, sender, .. } = *transit;
    let to = *site.links.machines.get(&transit.to)?;
    // A connection ends with the directory that has made it.
    let disk = |identity: &HandshakeIdentity| identity.directory_ids.get(&sender).copied();
    let present = handshake_identity(&site.machines[from], site.bug)?;
    if site.links.is_cut(from, to, site.now) || disk(&present) != disk(&transit.handshake_identity)
    {
        return None;
    }
    let receiver = &site.machines[to];
    let own = receiver.id()?;
    let view = &receiver.process()?.view;
    let own_identity = handshake_identity(receiver, site.bug)?;
    let compared = own_identity.check(own, sender, &transit.handshake_identity);
    let is_removed = view.members().is_removed(sender) && !view.members().is_learner(own);
    let is_known = if view.members().is_empty() {
        receiver.directory.membership.as_ref()?.members.iter().any(|it| it.id == sender.0)
    } else {
        view.members().get(sender).is_some()
    };
    if is_removed && matches!(compared, Ok(()) | Err(IdentityMismatch::Disk { .. })) {
        let is_same = site.machines[from].id() == Some(sender)
            && present.log == transit.handshake_identity.log;
        if is_same {
            site.machines[from].process_mut()?.push_peer(PeerEvent::Removed);
        }
        return None;
    }
    if compared.is_err() {
        site.count("refused messages");
        return None;
    }
    if own != transit.to || !is_known {
        return None;
    }
    site.machines[to]
        .directory
        .record
        .as_mut()?
        .record_peer_disk(sender, &transit.handshake_identity);
    if present.check(sender, own, &own_identity).is_ok() {
        site.machines[from].directory.record.as_mut()?.record_peer_disk(own, &own_identity);
    }
    Some(to)
}

fn arrive(site: &mut DisasterSite, to: usize, transit: Transit) -> Result<(), Violation> {
    let Transit { from, sender, handshake_identity, .. } = transit;
    // Hashes are slow, and a difference lasts, so some of the heartbeats are enough.
    if let Packet::Message(message, _) = &transit.packet
        && message.get_msg_type() == MessageType::MsgHeartbeat
        && site.now % (4 * TICK) < TICK
        && let (Some(leader), Some(follower)) =
            (site.machines[from].process(), site.machines[to].process())
        && leader.leads()
        && follower.leader() == Some(sender)
        && self::handshake_identity(&site.machines[from], site.bug)
            .is_some_and(|present| present.log == handshake_identity.log)
    {
        site.checks.compare(&leader.view, &follower.view)?;
    }
    let receiver = &mut site.machines[to];
    let directory_ids = receiver
        .directory
        .record
        .as_ref()
        .zip(receiver.id())
        .map(|(it, own)| it.handshake_identity(own, TermNonces::default()).directory_ids);
    let Some(process) = receiver.process_mut() else { return Ok(()) };
    process.set_directory_ids(directory_ids.unwrap_or_default());
    match transit.packet {
        Packet::Message(message, Some(snapshot)) => process.receive(*message, snapshot),
        Packet::Message(message, None) => {
            let program = process.program();
            if let Err(end) = process.step(*message, program) {
                return site.checks.fail(Check::Recovery, format!("machine {to} ends: {end:?}"));
            }
        }
        Packet::Call(call) => process.take_call(sender.0, &call),
        Packet::Reply(reply) => process.take_reply(reply.number, Some(&reply)),
    }
    Ok(())
}
