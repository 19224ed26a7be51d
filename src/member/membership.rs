//! Changes of the members that clients request, the cluster version, and this member's own removal.
//!
//! The leader checks and proposes changes, since only the leader knows how far the other members are. A follower names the
//! proposal and asks the leader to make it; the outcome comes with the entry, as for any other. A leader that is to be removed
//! transfers leadership first, and the changes that wait are then sent to the next leader.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;
use slab::Slab;
use urd_base::error::Unavailable;
use urd_base::ids::{MemberId, Term};
use urd_wal::disk::Disk;

use crate::change_check::check_change;
use crate::disk_space::DiskSpace;
use crate::identify::Identifier;
use crate::peer_request::{ChangeResponse, PeerRequest, PeerResponse};
use crate::promotion::Promotion;
use crate::raft::pending;
use crate::raft::upgrade::Upgrade;
use crate::settings::MemberSettings;
use crate::suspicion::Suspicion;
use crate::transfers::Transfers;
use crate::waiters::{MemberDriver, Proposal, RequestKey, Ticket};
use crate::world::{RequestId, ShardResponse, World};

/// Membership changes that wait to be proposed, and whether this member was removed.
#[derive(Default)]
pub(super) struct Membership {
    /// This member was removed from the cluster.
    is_removed: bool,
    /// Whether a peer has refused a connection because this member was removed from the cluster.
    is_refused: bool,
    /// Membership changes of this member's clients that are not proposed yet.
    wanted: VecDeque<Change>,
    /// Membership changes forwarded to the leader, each with the `context` field that identifies its raft entry.
    forwarded: Slab<(Change, Bytes)>,
    /// Membership changes that followers have forwarded: the time of arrival, the request's id, and the entry's context.
    of_peers: VecDeque<(Instant, Ticket, Bytes)>,
    pub(super) transfers: Transfers,
    pub(super) promotion: Promotion,
    pub(super) suspicion: Suspicion,
    pub(super) identifier: Identifier,
    /// Decides when the leader raises the cluster version.
    upgrade: Upgrade,
}

/// A membership change that a client of this member has requested.
struct Change {
    since: Instant,
    shard: usize,
    key: RequestKey,
    /// The membership change, encoded as a batch of one command.
    batch: Bytes,
    /// If a leader has refused this membership change: its term, and the earliest time to send it the change again.
    refused: Option<(Term, Instant)>,
}

impl Change {
    fn may_be_sent(&self, term: Term, now: Instant) -> bool {
        self.refused.is_none_or(|(refused, until)| refused != term || now >= until)
    }
}

impl Membership {
    pub(super) fn new(settings: &MemberSettings) -> Self {
        let upgrade = Upgrade::new(settings.upgrade_after);
        Self { upgrade, identifier: Identifier::new(settings.random), ..Self::default() }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Whether a peer has refused a connection because this member was removed from the cluster.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Records that this member has applied its own removal.
    pub(super) fn mark_removed(&mut self) {
        if !std::mem::replace(&mut self.is_removed, true) {
            tracing::warn!("this member was removed from the cluster: stopping when others know");
        }
    }

    /// Records that a peer has refused a connection because this member was removed from the cluster.
    pub(super) fn mark_refused(&mut self) {
        self.is_refused = true;
        if !std::mem::replace(&mut self.is_removed, true) {
            tracing::error!("the cluster has removed this member: stopping");
        }
    }

    /// Queues a membership change that a shard has requested.
    pub(super) fn queue(&mut self, now: Instant, shard: usize, key: RequestKey, batch: Bytes) {
        self.wanted.push_back(Change { since: now, shard, key, batch, refused: None });
    }

    /// Queues a membership change that another member has forwarded to this one as its leader.
    pub(super) fn queue_for_peer(&mut self, now: Instant, ticket: Ticket, context: Bytes) {
        self.of_peers.push_back((now, ticket, context));
    }

    /// Proposes the queued membership changes, one at a time. A follower forwards them to the leader instead.
    pub(super) fn propose(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        space: &DiskSpace,
    ) {
        if self.is_removed {
            for change in std::mem::take(&mut self.wanted) {
                refuse_change(world, &change, Unavailable::Stopped);
            }
        }
        // Only a leader serves forwarded changes. After `NoLeader`, their senders try again.
        if self.is_removed || driver.node().can_propose() && !driver.node().leads() {
            for (_, ticket, _) in std::mem::take(&mut self.of_peers) {
                respond_to_change(world, ticket, Err(Unavailable::NoLeader));
            }
        }
        if !driver.node().can_propose() {
            return self.refuse_hopeless_changes(world, settings, driver);
        }
        if !driver.node().leads() {
            let term = driver.node().term();
            let now = world.now();
            let may_be_sent = |change: &mut Change| change.may_be_sent(term, now);
            while let Some(change) = self.wanted.pop_front_if(may_be_sent) {
                self.forward(world, driver, change);
            }
            return;
        }
        while !driver.node().has_pending_change()
            && let Some((_, ticket, context)) = self.of_peers.pop_front()
        {
            let proposed = pending::change_batch(&context)
                .ok_or(Unavailable::NoLeader)
                .and_then(|batch| check_change(world, settings, driver, &batch))
                .and_then(|()| driver.propose_change(context));
            respond_to_change(world, ticket, proposed);
        }
        while !driver.node().has_pending_change()
            && let Some(change) = self.wanted.pop_front()
        {
            if let Some(waits) = propose_change(world, settings, driver, space, change) {
                return self.wanted.push_front(waits);
            }
        }
    }

    /// While there is no leader, fails the queued membership changes that a leader would refuse for too few active members.
    fn refuse_hopeless_changes(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
    ) {
        if driver.node().leader().is_some() {
            return;
        }
        for change in std::mem::take(&mut self.wanted) {
            match check_change(world, settings, driver, &change.batch) {
                Err(unavailable @ (Unavailable::Unhealthy | Unavailable::NotEnoughStarted)) => {
                    refuse_change(world, &change, unavailable);
                }
                _ => self.wanted.push_back(change),
            }
        }
    }

    /// Registers a membership change as a pending proposal, and forwards it to the leader.
    fn forward(
        &mut self,
        world: &impl World,
        driver: &mut MemberDriver<impl Disk>,
        change: Change,
    ) {
        let Some(leader) = driver.node().leader() else {
            return refuse_change(world, &change, Unavailable::NoLeader);
        };
        let proposal = Proposal::of_change(change.shard, change.key);
        let context = driver.register_change(&change.batch, proposal);
        let number = self.forwarded.insert((change, context.clone()));
        let id = RequestId::ChangeMembers(number);
        world.request(leader, id, PeerRequest::ChangeMembers(context));
    }

    /// Handles the leader's response to a forwarded change. After `NoLeader`, the change is queued to be forwarded again.
    pub(super) fn end_forwarded(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        number: usize,
        outcome: ChangeResponse,
    ) {
        let Some((mut change, context)) = self.forwarded.try_remove(number) else { return };
        // A change that the leader has proposed gets its outcome when its entry is applied.
        let Err(unavailable) = outcome else { return };
        if driver.unregister_change(&context).is_none() {
            // The membership change has failed already, so its client needs no further response.
            return;
        }
        if unavailable != Unavailable::NoLeader {
            return refuse_change(world, &change, unavailable);
        }
        let until = world.now() + settings.election_timeout;
        change.refused = Some((driver.node().term(), until));
        // Put the refused membership change at the front of the queue for its retry: it has waited longest.
        self.wanted.push_front(change);
    }

    /// Fails the queued membership changes that are older than the request timeout.
    pub(super) fn end_overdue(
        &mut self,
        now: Instant,
        world: &impl World,
        settings: &MemberSettings,
    ) {
        let is_overdue = |since: Instant| now.duration_since(since) > settings.request_timeout;
        while let Some(change) = self.wanted.pop_front_if(|it| is_overdue(it.since)) {
            refuse_change(world, &change, Unavailable::TimedOut);
        }
        while let Some((_, ticket, _)) =
            self.of_peers.pop_front_if(|(since, ..)| is_overdue(*since))
        {
            respond_to_change(world, ticket, Err(Unavailable::TimedOut));
        }
    }

    /// On the leader, raises the cluster version once all members have supported a higher one for `settings.upgrade_after`.
    pub(super) fn raise_version(
        &mut self,
        now: Instant,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
    ) {
        if !driver.node().leads() {
            self.upgrade = Upgrade::new(settings.upgrade_after);
            return;
        }
        let own = settings.member;
        let understands = settings.understands;
        let highest = |member: MemberId| match member == own {
            true => Some(understands),
            false => world.connection(member)?.understands,
        };
        let due = self.upgrade.due(now, driver.members(), highest);
        if let Some(version) = due
            && driver.raise_version(version).is_ok()
        {
            tracing::info!(%version, "all members understand a higher version: raising the cluster version");
        }
    }

    /// Whether a client's membership change waits to be proposed. It takes precedence over automatic promotions.
    pub(super) fn has_queued_changes(&self) -> bool {
        !self.wanted.is_empty() || !self.of_peers.is_empty()
    }
}

/// Proposes a client's membership change. Returns the change if it must wait for the next log segment or for another leader.
fn propose_change(
    world: &impl World,
    settings: &MemberSettings,
    driver: &mut MemberDriver<impl Disk>,
    space: &DiskSpace,
    change: Change,
) -> Option<Change> {
    if let Err(unavailable) = check_change(world, settings, driver, &change.batch) {
        refuse_change(world, &change, unavailable);
        return None;
    }
    let proposal = Proposal::of_change(change.shard, change.key);
    let context = driver.register_change(&change.batch, proposal);
    let Err(unavailable) = driver.propose_change(context.clone()) else { return None };
    driver.unregister_change(&context);
    if unavailable == Unavailable::DiskFull && space.has_failed() {
        refuse_change(world, &change, unavailable);
        return None;
    }
    Some(change)
}

fn refuse_change(world: &impl World, change: &Change, unavailable: Unavailable) {
    let key = change.key;
    world.respond(change.shard, ShardResponse::Failed { key, unavailable });
}

fn respond_to_change(world: &impl World, ticket: Ticket, outcome: ChangeResponse) {
    world.respond_to_peer(ticket, PeerResponse::ChangeMembers(outcome));
}
