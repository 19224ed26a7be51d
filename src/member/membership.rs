//! Membership changes, the cluster version, and this member's own removal.
//!
//! The leader checks and proposes changes, because only it knows the progress of the others. A
//! follower assigns the proposal id and forwards the change, and then gets the outcome from the
//! entry like any other. A leader that is to be removed transfers leadership first, and the waiting
//! changes go to the next leader.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use slab::Slab;
use urd_base::error::Unavailable;
use urd_base::ids::{MemberId, Term};
use urd_store::members::Members;
use urd_wal::disk::Disk;

use crate::change_check::check_change;
use crate::disk_space::DiskSpace;
use crate::peer_request::{ChangeResponse, PeerRequest, PeerResponse};
use crate::raft::upgrade::Upgrade;
use crate::raft::{ProposeError, pending};
use crate::settings::MemberSettings;
use crate::waiters::{BatchOwner, MemberDriver, Proposal, RequestKey, Ticket};
use crate::world::{RequestId, ShardResponse, World};

/// Membership changes that wait to be proposed, and whether this member was removed.
#[derive(Default)]
pub(super) struct Membership {
    is_removed: bool,
    /// Whether a peer has refused a connection because this member was removed from the cluster.
    is_rejected_by_peer: bool,
    /// The table of members that the peer connections follow.
    pub(super) connected: Arc<Members>,
    client_changes: VecDeque<ClientChange>,
    /// Membership changes forwarded to the leader, each with the `context` field that identifies
    /// its raft entry.
    forwarded_to_leader: Slab<(ClientChange, Bytes)>,
    follower_changes: VecDeque<FollowerChange>,
    upgrade: Upgrade,
}

/// A membership change that a client of this member has requested.
struct ClientChange {
    queued_at: Instant,
    shard: usize,
    key: RequestKey,
    /// A batch of one command.
    batch: Bytes,
    /// The term of the leader that refused the change, and the earliest time to ask it again.
    last_refusal: Option<(Term, Instant)>,
}

/// A membership change that a follower has forwarded.
struct FollowerChange {
    queued_at: Instant,
    ticket: Ticket,
    /// The `context` of the change's raft entry: the follower's proposal id, and the encoded
    /// change.
    context: Bytes,
}

impl ClientChange {
    /// Registers this change as a pending proposal. Returns the `context` of its raft entry.
    fn register(&self, driver: &mut MemberDriver<impl Disk>) -> Bytes {
        let owner = BatchOwner::Shard { shard: self.shard, key: self.key };
        driver.register_change(&self.batch, Proposal::of_change(owner))
    }

    fn may_be_sent(&self, term: Term, now: Instant) -> bool {
        self.last_refusal
            .is_none_or(|(refused_term, resend_at)| refused_term != term || now >= resend_at)
    }
}

impl Membership {
    pub(super) fn new(settings: &MemberSettings, connected: Arc<Members>) -> Self {
        let upgrade = Upgrade::new(settings.understands.lowest, settings.upgrade_after);
        Self { connected, upgrade, ..Self::default() }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    pub(super) fn is_rejected_by_peer(&self) -> bool {
        self.is_rejected_by_peer
    }

    /// Records that this member has applied its own removal.
    pub(super) fn mark_removed(&mut self) {
        if !std::mem::replace(&mut self.is_removed, true) {
            tracing::warn!(
                "this member was removed from the cluster: stopping once the other members know"
            );
        }
    }

    pub(super) fn mark_rejected_by_peer(&mut self) {
        self.is_rejected_by_peer = true;
        if !std::mem::replace(&mut self.is_removed, true) {
            tracing::error!("the cluster has removed this member: stopping");
        }
    }

    pub(super) fn queue(&mut self, now: Instant, shard: usize, key: RequestKey, batch: Bytes) {
        self.client_changes.push_back(ClientChange {
            queued_at: now,
            shard,
            key,
            batch,
            last_refusal: None,
        });
    }

    pub(super) fn queue_for_peer(&mut self, now: Instant, ticket: Ticket, context: Bytes) {
        self.follower_changes.push_back(FollowerChange { queued_at: now, ticket, context });
    }

    /// Proposes the queued membership changes, one at a time. A follower forwards them to the
    /// leader instead.
    pub(super) fn propose(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        space: &DiskSpace,
    ) {
        if self.is_removed {
            for change in std::mem::take(&mut self.client_changes) {
                respond_with_failure(world, &change, Unavailable::Stopped);
            }
        }
        // Only a leader serves forwarded changes. After `NoLeader`, their senders try again.
        if self.is_removed || driver.node().can_propose() && !driver.node().leads() {
            for FollowerChange { ticket, .. } in std::mem::take(&mut self.follower_changes) {
                respond_to_follower(world, ticket, Err(Unavailable::NoLeader));
            }
        }
        // Without a leader that accepts proposals, the changes stay queued, unless they are sure to
        // be refused.
        if !driver.node().can_propose() {
            self.refuse_hopeless_changes(world, settings, driver);
        } else if driver.node().leads() {
            self.propose_as_leader(world, settings, driver, space);
        } else {
            let term = driver.node().term();
            let now = world.now();
            let may_be_sent = |change: &mut ClientChange| change.may_be_sent(term, now);
            while let Some(change) = self.client_changes.pop_front_if(may_be_sent) {
                self.forward(world, driver, change);
            }
        }
    }

    /// Checks and proposes queued membership changes, those of followers first, until one is
    /// pending in the log or has to wait.
    fn propose_as_leader(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        space: &DiskSpace,
    ) {
        while !driver.node().has_pending_change()
            && let Some(FollowerChange { ticket, context, .. }) = self.follower_changes.pop_front()
        {
            // The protocol has no error for a malformed change, so it gets `NoLeader`.
            let outcome = pending::batch_in_context(&context)
                .ok_or(Unavailable::NoLeader)
                .and_then(|batch| check_change(world, settings, driver, &batch))
                .and_then(|()| driver.propose_change(context).map_err(Unavailable::from));
            respond_to_follower(world, ticket, outcome);
        }
        while !driver.node().has_pending_change()
            && let Some(change) = self.client_changes.pop_front()
        {
            if let Some(deferred) = propose_change(world, settings, driver, space, change) {
                return self.client_changes.push_front(deferred);
            }
        }
    }

    /// While there is no leader, fails the queued membership changes that a leader would refuse for
    /// too few active members.
    fn refuse_hopeless_changes(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &MemberDriver<impl Disk>,
    ) {
        if driver.node().leader().is_some() {
            return;
        }
        for change in std::mem::take(&mut self.client_changes) {
            match check_change(world, settings, driver, &change.batch) {
                Err(unavailable @ (Unavailable::Unhealthy | Unavailable::NotEnoughStarted)) => {
                    respond_with_failure(world, &change, unavailable);
                }
                _ => self.client_changes.push_back(change),
            }
        }
    }

    /// Registers a membership change as a pending proposal, and forwards it to the leader.
    fn forward(
        &mut self,
        world: &impl World,
        driver: &mut MemberDriver<impl Disk>,
        change: ClientChange,
    ) {
        let Some(leader) = driver.node().leader() else {
            return respond_with_failure(world, &change, Unavailable::NoLeader);
        };
        let context = change.register(driver);
        let call_key = self.forwarded_to_leader.insert((change, context.clone()));
        let id = RequestId::ChangeMembers(call_key);
        world.request(leader, id, PeerRequest::ChangeMembers(context));
    }

    /// Handles the leader's response to a forwarded change. After `NoLeader`, the change is queued
    /// to be forwarded again.
    pub(super) fn end_forwarded(
        &mut self,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
        call_key: usize,
        outcome: ChangeResponse,
    ) {
        let Some((mut change, context)) = self.forwarded_to_leader.try_remove(call_key) else {
            return;
        };
        // A change that the leader has proposed gets its outcome when its entry is applied.
        let Err(unavailable) = outcome else { return };
        if driver.unregister_change(&context).is_none() {
            // The change has already failed, and its client has a response.
            return;
        }
        if unavailable != Unavailable::NoLeader {
            return respond_with_failure(world, &change, unavailable);
        }
        let resend_at = world.now() + settings.election_timeout;
        change.last_refusal = Some((driver.node().term(), resend_at));
        // It has waited longest.
        self.client_changes.push_front(change);
    }

    pub(super) fn fail_overdue_changes(
        &mut self,
        now: Instant,
        world: &impl World,
        settings: &MemberSettings,
    ) {
        let is_overdue =
            |queued_at: Instant| now.duration_since(queued_at) > settings.request_timeout;
        while let Some(change) = self.client_changes.pop_front_if(|it| is_overdue(it.queued_at)) {
            respond_with_failure(world, &change, Unavailable::TimedOut);
        }
        while let Some(FollowerChange { ticket, .. }) =
            self.follower_changes.pop_front_if(|it| is_overdue(it.queued_at))
        {
            respond_to_follower(world, ticket, Err(Unavailable::TimedOut));
        }
    }

    /// On the leader, raises the cluster version when that is [due](Upgrade::due_version).
    pub(super) fn raise_version(
        &mut self,
        now: Instant,
        world: &impl World,
        settings: &MemberSettings,
        driver: &mut MemberDriver<impl Disk>,
    ) {
        if !driver.node().leads() {
            // Restart the wait: it counts only while this member leads.
            self.upgrade = Upgrade::new(settings.understands.lowest, settings.upgrade_after);
            return;
        }
        let highest_version_of = |member: MemberId| {
            if member == settings.member {
                Some(settings.understands.highest)
            } else {
                Some(world.connection(member)?.understands)
            }
        };
        if let Some(version) = self.upgrade.due_version(now, driver.members(), highest_version_of)
            && driver.raise_version(version).is_ok()
        {
            tracing::info!(%version, "the members support a higher version: raising the cluster version");
        }
    }

    pub(super) fn has_queued_changes(&self) -> bool {
        !self.client_changes.is_empty() || !self.follower_changes.is_empty()
    }
}

/// Proposes a client's membership change. Returns the change if it must wait for the next log
/// segment or for another leader. `None` if it was proposed, or its client got an error.
fn propose_change(
    world: &impl World,
    settings: &MemberSettings,
    driver: &mut MemberDriver<impl Disk>,
    space: &DiskSpace,
    change: ClientChange,
) -> Option<ClientChange> {
    if let Err(unavailable) = check_change(world, settings, driver, &change.batch) {
        respond_with_failure(world, &change, unavailable);
        return None;
    }
    let context = change.register(driver);
    let Err(error) = driver.propose_change(context.clone()) else { return None };
    driver.unregister_change(&context);
    // A log without space usually gets its next segment soon. Fail the change only if that cannot
    // be expected.
    if error == ProposeError::DiskFull && space.is_log_io_failing() {
        respond_with_failure(world, &change, error.into());
        return None;
    }
    Some(change)
}

fn respond_with_failure(world: &impl World, change: &ClientChange, unavailable: Unavailable) {
    world.respond(change.shard, ShardResponse::Failed { key: change.key, unavailable });
}

fn respond_to_follower(world: &impl World, ticket: Ticket, outcome: ChangeResponse) {
    world.respond_to_peer(ticket, PeerResponse::ChangeMembers(outcome));
}
