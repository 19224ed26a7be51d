//! Changes of the members that clients request, transfers of leadership, and this member's own removal.
//!
//! The leader checks and proposes changes, since only the leader knows how far the other members are. A follower names the
//! proposal and asks the leader to make it; the outcome comes with the entry, as for any other. A leader that is to be removed
//! transfers leadership first, and the changes that wait are then sent to the next leader.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use slab::Slab;
use urd_base::error::{Rejected, Unavailable};
use urd_base::ids::{Index, MemberId, Term};
use urd_store::command::Batch;

use super::Member;
use super::peer_request::{ChangeAnswer, PeerRequest, PeerResponse};
use super::priority::Priorities;
use super::proposals::Proposal;
use super::world::{Connection, Key, RequestId, Response, Ticket, World};
use crate::raft::membership::{PeerStatus, ReconfigCheck};
use crate::raft::upgrade::Upgrade;

/// See the module's page.
pub(super) struct Membership {
    /// This member was removed from the cluster.
    is_removed: bool,
    /// Another member has reported the removal.
    is_refused: bool,
    /// Changes of shards that are not proposed yet.
    wanted: VecDeque<Change>,
    /// Changes that were sent to the leader, with their names.
    forwarded: Slab<(Change, Bytes)>,
    /// Changes that other members have sent to this one, with their names.
    of_peers: VecDeque<(Instant, Ticket, Bytes)>,
    transfers: Vec<Transfer>,
    /// No learner is promoted by itself before this.
    pub(super) promote_from: Option<Instant>,
    pub(super) priorities: Priorities,
    /// When to raise the cluster version.
    upgrade: Upgrade,
    upgrade_after: Duration,
}

/// A change that a shard has requested.
struct Change {
    since: Instant,
    shard: usize,
    key: Key,
    /// A batch of one command.
    batch: Bytes,
    /// The leader of this term has refused it, and is not asked again before this time.
    refused: Option<(Term, Instant)>,
}

impl Change {
    fn may_be_sent(&self, term: Term, now: Instant) -> bool {
        self.refused.is_none_or(|(refused, until)| refused != term || now >= until)
    }
}

/// A transfer of leadership that a shard has requested.
struct Transfer {
    until: Instant,
    to: MemberId,
    shard: usize,
    key: Key,
}

impl Membership {
    pub(super) fn new(upgrade_after: Duration) -> Self {
        Self {
            is_removed: false,
            is_refused: false,
            wanted: VecDeque::new(),
            forwarded: Slab::new(),
            of_peers: VecDeque::new(),
            transfers: Vec::new(),
            promote_from: None,
            priorities: Priorities::default(),
            upgrade: Upgrade::new(upgrade_after),
            upgrade_after,
        }
    }

    /// Whether no client waits for a change, and the last promotion was long enough ago.
    pub(super) fn may_promote(&self, now: Instant) -> bool {
        let is_idle = self.wanted.is_empty() && self.of_peers.is_empty();
        is_idle && self.promote_from.is_none_or(|from| now >= from)
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Whether another member has reported the removal.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// This member has applied its own removal.
    pub(super) fn note_removed(&mut self) {
        if !std::mem::replace(&mut self.is_removed, true) {
            tracing::warn!("this member was removed from the cluster: stopping when others know");
        }
    }

    /// Another member refuses this one because it was removed.
    pub(super) fn note_refused(&mut self) {
        self.is_refused = true;
        if !std::mem::replace(&mut self.is_removed, true) {
            tracing::error!("the cluster has removed this member: stopping");
        }
    }

    /// A shard requests a change.
    pub(super) fn wants(&mut self, now: Instant, (shard, key): (usize, Key), batch: Bytes) {
        self.wanted.push_back(Change { since: now, shard, key, batch, refused: None });
    }

    /// Another member requests a change, and takes this one for the leader.
    pub(super) fn peer_wants(&mut self, now: Instant, ticket: Ticket, context: Bytes) {
        self.of_peers.push_back((now, ticket, context));
    }
}

impl<W: World> Member<W> {
    /// Proposes the changes that wait, one after another. If another member leads, sends them there.
    pub(super) fn propose_member_changes(&mut self) {
        if self.membership.is_removed {
            let dropped = self.proposals.take_all();
            self.fail(dropped, Unavailable::Stopped);
            for change in std::mem::take(&mut self.membership.wanted) {
                self.refuse_change(&change, Unavailable::Stopped);
            }
        }
        if self.membership.is_removed || self.driver.can_propose() && !self.driver.leads() {
            for (_, ticket, _) in std::mem::take(&mut self.membership.of_peers) {
                self.respond_to_change(ticket, Err(Unavailable::NoLeader));
            }
        }
        if !self.driver.can_propose() {
            return self.refuse_hopeless_changes();
        }
        if !self.driver.leads() {
            let (term, now) = (self.driver.term(), self.world.now());
            let may_be_sent = |change: &mut Change| change.may_be_sent(term, now);
            while let Some(change) = self.membership.wanted.pop_front_if(may_be_sent) {
                self.forward_change(change);
            }
            return;
        }
        while !self.driver.has_pending_change()
            && let Some((_, ticket, context)) = self.membership.of_peers.pop_front()
        {
            let proposed = self.propose_change_of_peer(&context);
            self.respond_to_change(ticket, proposed);
        }
        while !self.driver.has_pending_change()
            && let Some(change) = self.membership.wanted.pop_front()
        {
            if let Some(waits) = self.propose_change(change) {
                return self.membership.wanted.push_front(waits);
            }
        }
    }

    /// Proposes a change of this member. Returns it if it has to wait: for the next segment of the log, or for another leader.
    fn propose_change(&mut self, change: Change) -> Option<Change> {
        if let Err(unavailable) = self.check_change(&change.batch) {
            self.refuse_change(&change, unavailable);
            return None;
        }
        let proposal = Proposal::of_change(change.shard, change.key);
        let context = self.driver.register_change(&change.batch, proposal);
        let Err(unavailable) = self.driver.propose_change(context.clone()) else { return None };
        self.driver.unregister_change(&context);
        if unavailable == Unavailable::DiskFull && self.upkeep.space.has_failed() {
            self.refuse_change(&change, unavailable);
            return None;
        }
        Some(change)
    }

    fn propose_change_of_peer(&mut self, context: &Bytes) -> ChangeAnswer {
        let batch = self.driver.change_batch(context).ok_or(Unavailable::NoLeader)?;
        self.check_change(&batch)?;
        self.driver.propose_change(context.clone())
    }

    fn refuse_change(&self, change: &Change, unavailable: Unavailable) {
        let key = change.key;
        self.world.respond(change.shard, Response::Failed { key, unavailable });
    }

    fn respond_to_change(&self, ticket: Ticket, outcome: ChangeAnswer) {
        self.world.respond_to_peer(ticket, PeerResponse::ChangeMembers(outcome));
    }

    /// Without a leader, refuses changes that no leader would allow while so few members are connected.
    fn refuse_hopeless_changes(&mut self) {
        if self.driver.leader().is_some() {
            return;
        }
        for change in std::mem::take(&mut self.membership.wanted) {
            match self.check_change(&change.batch) {
                Err(unavailable @ (Unavailable::Unhealthy | Unavailable::NotEnoughStarted)) => {
                    self.refuse_change(&change, unavailable);
                }
                _ => self.membership.wanted.push_back(change),
            }
        }
    }

    /// Checks a change against what only the leader knows: which members are connected, and how far they are.
    pub(super) fn check_change(&self, batch: &Bytes) -> ChangeAnswer {
        let Ok(batch) = Batch::decode(batch.clone()) else { return Err(Unavailable::NoLeader) };
        let [change] = batch.commands() else { return Err(Unavailable::NoLeader) };
        let own = self.settings.member;
        let members = self.driver.published().members();
        let matched = |member| self.driver.follower(member).map_or(Index(0), |it| it.matched);
        let others = members.iter().map(|member| MemberId(member.id)).filter(|id| *id != own);
        let peers: Vec<PeerStatus> = others
            .map(|member| PeerStatus {
                member,
                connected: self.world.connection(member).map(|Connection { age, .. }| age),
                matched: matched(member),
            })
            .collect();
        let strict = self.settings.strict_reconfig_check;
        ReconfigCheck { own, own_matched: matched(own), members, peers: &peers, strict }
            .check(change)
    }

    /// Names a change and sends it to the leader.
    fn forward_change(&mut self, change: Change) {
        let Some(leader) = self.driver.leader() else {
            return self.refuse_change(&change, Unavailable::NoLeader);
        };
        let proposal = Proposal::of_change(change.shard, change.key);
        let context = self.driver.register_change(&change.batch, proposal);
        let number = self.membership.forwarded.insert((change, context.clone()));
        let id = RequestId::ChangeMembers(number);
        self.world.request(leader, id, PeerRequest::ChangeMembers(context));
    }

    /// The leader has proposed a change, or refused it. If it did not lead any more, the change is sent to the next leader.
    pub(super) fn end_forwarded_change(&mut self, number: usize, outcome: ChangeAnswer) {
        let Some((mut change, context)) = self.membership.forwarded.try_remove(number) else {
            return;
        };
        let Err(unavailable) = outcome else { return };
        if self.driver.unregister_change(&context).is_none() {
            // It has failed already.
            return;
        }
        if unavailable != Unavailable::NoLeader {
            return self.refuse_change(&change, unavailable);
        }
        let until = self.world.now() + self.settings.election_timeout;
        change.refused = Some((self.driver.term(), until));
        // It has waited longer than those that were not sent yet.
        self.membership.wanted.push_front(change);
    }

    /// Ends changes that no leader has proposed in time.
    pub(super) fn end_overdue_changes(&mut self, now: Instant) {
        let is_overdue = |since: Instant| now.duration_since(since) > self.settings.request_timeout;
        while let Some(change) = self.membership.wanted.pop_front_if(|it| is_overdue(it.since)) {
            self.refuse_change(&change, Unavailable::TimedOut);
        }
        while let Some((_, ticket, _)) =
            self.membership.of_peers.pop_front_if(|(since, ..)| is_overdue(*since))
        {
            self.respond_to_change(ticket, Err(Unavailable::TimedOut));
        }
    }

    /// A shard requests another leader.
    pub(super) fn move_leader(&mut self, shard: usize, key: Key, to: MemberId) {
        let outcome = if !self.driver.leads() {
            Err(Rejected::NotLeader.into())
        } else if to == self.settings.member {
            Ok(())
        } else if !self.driver.follower(to).is_some_and(|follower| follower.is_voter) {
            Err(Rejected::BadTransferee.into())
        } else {
            tracing::info!(%to, "transferring leadership");
            self.driver.transfer_leader(to);
            let until = self.world.now() + self.settings.election_timeout;
            return self.membership.transfers.push(Transfer { until, to, shard, key });
        };
        self.world.respond(shard, Response::LeaderMoved { key, outcome });
    }

    /// Responds to requests for another leader that has taken over, or has not in time.
    pub(super) fn follow_transfers(&mut self) {
        if self.membership.transfers.is_empty() {
            return;
        }
        let (now, leader) = (self.world.now(), self.driver.leader());
        let is_over = |it: &mut Transfer| leader == Some(it.to) || now >= it.until;
        let over: Vec<Transfer> = self.membership.transfers.extract_if(.., is_over).collect();
        for Transfer { to, shard, key, .. } in over {
            let has_moved = leader == Some(to);
            let outcome = has_moved.then_some(()).ok_or(Unavailable::TransferTimedOut.into());
            self.world.respond(shard, Response::LeaderMoved { key, outcome });
        }
    }

    /// Notes which members are not connected, for the leader's verdict on their disks.
    pub(super) fn note_connections(&mut self) {
        let mut unconnected = Vec::new();
        if self.driver.leads() {
            let own = self.settings.member;
            let others = self.driver.members().iter().map(|member| MemberId(member.id));
            let is_gone = |id: &MemberId| *id != own && self.world.connection(*id).is_none();
            unconnected.extend(others.filter(is_gone));
        }
        self.driver.set_unconnected(unconnected);
    }

    /// Raises the cluster version if this member leads and all members have understood a higher one for a while.
    pub(super) fn raise_version(&mut self, now: Instant) {
        if !self.driver.leads() {
            self.membership.upgrade = Upgrade::new(self.membership.upgrade_after);
            return;
        }
        let (own, understands) = (self.settings.member, self.settings.understands);
        let highest = |member: MemberId| match member == own {
            true => Some(understands),
            false => self.world.connection(member)?.understands,
        };
        let due = self.membership.upgrade.due(now, self.driver.members(), highest);
        if let Some(version) = due
            && self.driver.raise_version(version).is_ok()
        {
            tracing::info!(%version, "all members understand a higher version: raising the cluster version");
        }
    }
}
