//! Decides from the network and the members' lists who can talk, and checks that these members make
//! progress in time.
//!
//! The transport is not asked. Two members can talk if one of them lists the other's present
//! address, and no firewall keeps it from dialling that address.

use std::time::Duration;

use urd_store::members::{Member, Members};

use super::checks::{Checked, NetworkCheck};
use super::ledger::WriteLedger;
use super::site::NetworkSite;

/// The time for dead connections to time out, and for new connections and some elections.
const PATIENCE: Duration = Duration::from_secs(30);
/// A narrow link gets extra time to carry the whole store this many times.
const TRANSFERS: u64 = 6;
/// Slow DNS gets extra time for this many lookups.
const LOOKUPS: u32 = 6;
/// A client that has no response sends another request after this time.
const RETRY: Duration = Duration::from_secs(1);

/// The time within which a cluster must do what the present network allows.
pub(super) fn patience(site: &NetworkSite) -> Duration {
    let interfaces = site.network.interfaces.borrow();
    let lookup = interfaces.iter().map(|it| it.lookup_time).max().unwrap_or_default();
    let rate = interfaces.iter().filter_map(|it| it.bytes_per_second).min();
    let transfers =
        rate.map(|rate| Duration::from_secs(TRANSFERS * site.ledger.value_bytes) / rate);
    PATIENCE + LOOKUPS * lookup + transfers.unwrap_or_default()
}

pub(super) fn can_dial(site: &NetworkSite, from: usize, to: usize) -> bool {
    let (Some(server), Some(_)) = (site.server(from), site.server(to)) else { return false };
    let is_target = |member: &Member| {
        member.id == site.id(to).0 && member.peer_urls == [site.address(to).peer_url()]
    };
    let members = server.process.view.members();
    let is_listed = match &site.machines[from].directory.membership {
        Some(joined) if members.is_empty() => joined.members.iter().any(is_target),
        _ => members.iter().any(is_target),
    };
    is_listed && site.network.firewall(from, to).is_none()
}

fn can_talk(site: &NetworkSite, one: usize, other: usize) -> bool {
    one == other || can_dial(site, one, other) || can_dial(site, other, one)
}

fn all_can_talk(site: &NetworkSite, group: &[usize]) -> bool {
    group.iter().all(|one| group.iter().all(|other| one >= other || can_talk(site, *one, *other)))
}

/// Whether all members are sound and run, and each can talk to each other one.
pub(super) fn is_whole(site: &NetworkSite) -> bool {
    let running = site.running();
    running.len() == site.ledger.members.len() && all_can_talk(site, &running)
}

/// Whether raft lets `group` elect a leader and commit. Only a member with all committed entries
/// can win, and it counts the votes by the members that it has applied. These may be one change
/// behind.
fn is_quorum(site: &NetworkSite, group: &[usize]) -> bool {
    let has_majority =
        |members: &Members| members.has_majority(|id| group.iter().any(|it| site.id(*it) == id));
    let is_no_obstacle = |machine: &usize| {
        site.server(*machine).is_some_and(|server| {
            let members = server.process.view.members();
            server.process.driver().node().last_index() < site.ledger.members_changed_at
                || has_majority(members) && !members.is_learner(site.id(*machine))
        })
    };
    has_majority(&site.ledger.members)
        && group.iter().all(is_no_obstacle)
        && all_can_talk(site, group)
}

pub(super) fn has_quorum(site: &NetworkSite) -> bool {
    let mut voters = site.running();
    voters.retain(|it| !site.ledger.members.is_learner(site.id(*it)));
    (1..1_u32 << voters.len()).rev().any(|mask| {
        let chosen = voters.iter().enumerate().filter(|(nth, _)| mask >> nth & 1 == 1);
        is_quorum(site, &chosen.map(|(_, it)| *it).collect::<Vec<_>>())
    })
}

/// While there is a quorum, a new put and a new read must succeed at the leader, and at each member
/// that can talk to it.
pub(super) fn expect_progress(site: &mut NetworkSite) -> Checked {
    let first_call = site.ledger.next_call;
    let mut retry_at = Duration::ZERO;
    let mut waiting = Vec::new();
    let is_done = site.run_until(patience(site), |site| {
        let leader = site.leader();
        waiting = site.running();
        waiting.retain(|it| {
            site.ledger.last_put.get(it).min(site.ledger.last_read.get(it)) < Some(&first_call)
                && leader.is_none_or(|leader| can_talk(site, leader, *it))
        });
        if site.elapsed() >= retry_at {
            retry_at = site.elapsed() + RETRY;
            for machine in &waiting {
                site.call(*machine, |ledger| ledger.put(8));
                site.call(*machine, WriteLedger::read_all);
            }
        }
        waiting.is_empty() || !has_quorum(site)
    })?;
    if !is_done {
        return NetworkCheck::Progress.fail(format!(
            "requests at the machines {waiting:?} have failed for {:.0?}",
            patience(site)
        ));
    }
    site.note(
        if has_quorum(site) { "checks of progress" } else { "times without a quorum" },
        site.running(),
    );
    Ok(())
}

/// `machine` is cut off from all others, so it must lose its leader, unless it is the only voter.
pub(super) fn expect_no_leader(site: &mut NetworkSite, machine: usize) -> Checked {
    let has_noticed = |site: &mut NetworkSite| {
        site.server(machine).is_none_or(|server| {
            server.process.leader().is_none()
                || server.process.view.members().has_majority(|id| id == site.id(machine))
        })
    };
    if site.run_until(Duration::from_secs(5), has_noticed)? {
        return Ok(());
    }
    NetworkCheck::LostLeader.fail(format!("machine {machine} is cut off, and still names a leader"))
}
