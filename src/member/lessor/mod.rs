//! The leader's clock for leases: when each expires, and what is proposed because of it.
//!
//! The store knows which leases there are and how long their TTLs are. *When* a lease expires is decided here, by the monotonic
//! clock of the leader. The expiry takes effect through the log.
//!
//! # Proposals
//!
//! The lessor has one entry under way at most ([`Lessor::propose`]), so it knows the outcome before the next one, and a put waits
//! for no more than one of them. An entry revokes a bounded number of expired leases and has a bounded number of checkpoints. If
//! it fails, the lessor proposes the same again after a while.
//!
//! # A new leader
//!
//! A new leader, also this member after a restart, gives each lease the time that the store has for it: its whole TTL, or the
//! remaining TTL of its last *checkpoint*. A lease must not end earlier than its holder was promised. So:
//!
//! - A checkpoint has the time that was left when it was proposed, rounded up. A later leader counts that time from its own
//!   beginning, so the lease ends later than here, never earlier.
//! - A renewal gives the lease its whole TTL again. While the store has a checkpoint of the lease, or one is under way, a later
//!   leader would give it less. So the holder gets its response when an entry that clears the checkpoint is applied, and thus
//!   durable. Without a checkpoint, the response comes from memory.
//! - No new checkpoint can be written between the clearing and the response, since one entry is under way at a time.
//! - An entry is about the leases *as of* the index that was applied when it was proposed. It does not affect a lease that was
//!   revoked and granted again with the same ID meanwhile.
//!
//! So a lease may live longer after a crash: by the time since its last checkpoint, and the time without a leader. (etcd adds an
//! election timeout.)
//!
//! Checkpoints are cheap: a lease that is renewed before its first checkpoint is due has none, and the interval grows with the
//! number of leases.
//!
//! # Held leases
//!
//! After a migration, etcd may still renew a [held](urd_store::mirror::Hold) lease. Such a lease has no timer: it neither
//! expires nor gets checkpoints, and it can be renewed after its time has run out.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use urd_base::error::Unavailable;
use urd_base::ids::{LeaseId, Term};
use urd_base::limits;
use urd_proto::etcdserverpb::LeaseCheckpoint;
use urd_store::command::{BatchBuilder, Command, LeaseCheckpoints, LeaseExpiry};
use urd_store::lease::LeaseChange;
use urd_store::{Checked, View};

use crate::lease_request::{LeaseRequest, LeaseResponse};

/// Minimum time between two checkpoints of one lease's remaining TTL. A tenth of the TTL if that is longer.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// Limit of lease checkpoints in a second, on average. With many leases, each one is checkpointed less often.
const LEASE_CHECKPOINTS_PER_SECOND: usize = 5000;
/// Most lease timers that one pass of the member examines.
const LEASE_TIMERS_PER_PASS: usize = 4096;
/// Timers fire at multiples of this time, so that their leases share an entry. A lease may expire this much too late, plus the
/// time until the next pass; never too early.
const TICK: Duration = Duration::from_millis(100);
/// Pause before the lessor proposes again after a failed entry.
const RETRY: Duration = Duration::from_secs(1);

/// Whether the store has a remaining TTL for a lease. One that is proposed and not applied yet counts, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stored {
    /// No remaining TTL is stored for the lease: a new leader gives it the whole TTL.
    Whole,
    /// A remaining TTL is stored or proposed for the lease: a new leader gives it only that time.
    Part,
    /// The lease was renewed, and an entry that clears its stored remaining TTL is proposed.
    Clearing,
}

#[derive(Debug)]
struct Timed {
    ttl: Duration,
    expires: Instant,
    stored: Stored,
    /// The time at which the lease expires, or its remaining TTL is due to be stored. `None` if the lease has expired, or was
    /// migrated from an etcd that may still renew it.
    timer: Option<Instant>,
    is_held: bool,
}

/// The lessor's proposal in flight. It revokes the leases `expired`, and clears the stored remaining TTL of those in `cleared`.
#[derive(Debug)]
struct UnderWay {
    cleared: Vec<LeaseId>,
    expired: Vec<LeaseId>,
}

/// Times the leases on the leader. `A` identifies the sender of a request.
#[derive(Debug)]
pub(crate) struct Lessor<A> {
    leads: bool,
    /// The time from which ticks are counted.
    origin: Instant,
    /// The timers of all leases, the earliest first.
    timers: BTreeSet<(Instant, LeaseId)>,
    leases: BTreeMap<LeaseId, Timed>,
    /// Expired leases, to be revoked.
    expired: VecDeque<LeaseId>,
    /// Renewed leases that still have a stored remaining TTL. It must be cleared, so that a new leader gives the whole TTL.
    clear: VecDeque<LeaseId>,
    /// Leases that are due to have their remaining TTL written to the log.
    checkpoint: VecDeque<LeaseId>,
    /// For each lease, the senders of requests that wait until its TTL checkpoint is cleared, or until it is revoked.
    waiting: BTreeMap<LeaseId, Vec<A>>,
    under_way: Option<UnderWay>,
    /// After a failed proposal: the earliest time at which the lessor proposes expiries or lease checkpoints again.
    propose_from: Option<Instant>,
    responses: Vec<(A, LeaseResponse)>,
    renewed: u64,
}

impl<A> Lessor<A> {
    /// An inactive lessor, for a member that does not lead.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            leads: false,
            origin: now,
            timers: BTreeSet::new(),
            leases: BTreeMap::new(),
            expired: VecDeque::new(),
            clear: VecDeque::new(),
            checkpoint: VecDeque::new(),
            waiting: BTreeMap::new(),
            under_way: None,
            propose_from: None,
            responses: Vec::new(),
            renewed: 0,
        }
    }

    /// Whether this member leads and has started the timers that expire leases.
    pub(crate) fn leads(&self) -> bool {
        self.leads
    }

    /// Starts timers for all leases of `view`, because this member leads in `term`. Returns false, and does nothing, until an
    /// entry of `term` is applied: entries of earlier leaders may still change leases.
    pub(crate) fn promote(&mut self, now: Instant, term: Term, view: &View) -> Checked<bool> {
        if view.term() < term {
            return Ok(false);
        }
        self.demote(now);
        self.leads = true;
        view.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
            let left = seconds(lease.seconds_left());
            let stored = if lease.remaining == 0 { Stored::Whole } else { Stored::Part };
            let ttl = seconds(lease.ttl);
            // A lease that was migrated from etcd is held, and does not expire, while etcd may still renew it.
            let is_held = view.hold().is_some_and(|hold| hold.covers(lease.granted));
            self.leases
                .insert(id, Timed { ttl, expires: now + left, stored, timer: None, is_held });
        })?;
        let ids: Vec<LeaseId> = self.leases.keys().copied().collect();
        for id in ids {
            self.set_timer(id, now);
        }
        Ok(true)
    }

    /// Drops all timers and fails the waiting requests, because this member does not lead any more.
    pub(crate) fn demote(&mut self, now: Instant) {
        let mut responses = std::mem::take(&mut self.responses);
        let waiting = std::mem::take(&mut self.waiting).into_values().flatten();
        responses.extend(waiting.map(|sender| (sender, Err(Unavailable::LeaderChanged))));
        *self = Self { responses, renewed: self.renewed, ..Self::new(now) };
    }

    /// Updates the timers after an applied entry has changed a lease.
    pub(crate) fn apply_change(&mut self, now: Instant, change: LeaseChange) {
        match change {
            LeaseChange::Granted { id, ttl } => {
                let ttl = seconds(ttl);
                let stored = Stored::Whole;
                let timed = Timed { ttl, expires: now + ttl, stored, timer: None, is_held: false };
                self.leases.insert(id, timed);
                self.set_timer(id, now);
            }
            LeaseChange::Revoked { id, .. } => {
                let lease = self.leases.remove(&id);
                if let Some(timer) = lease.and_then(|lease| lease.timer) {
                    self.timers.remove(&(timer, id));
                }
                self.respond_to_waiting(id, Ok(None));
            }
            // A migration began or ended, so any lease may have changed. Drop all timers: `promote` rebuilds them.
            LeaseChange::Replaced => self.demote(now),
            LeaseChange::Released { id } => self.release(id, now),
            // Migrated leases may expire from now on. Their TTLs start over, since etcd may have just renewed them.
            LeaseChange::HoldEnded => {
                let mut held = Vec::new();
                for (id, lease) in self.leases.iter_mut().filter(|(_, lease)| lease.is_held) {
                    lease.expires = now + lease.ttl;
                    held.push(*id);
                }
                for id in held {
                    self.release(id, now);
                }
            }
        }
    }

    fn release(&mut self, id: LeaseId, now: Instant) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.is_held = false;
            self.set_timer(id, now);
        }
    }

    /// Renews a lease or reads its remaining TTL; `take_responses` returns the result. A quorum must have confirmed this member's
    /// leadership since `request` arrived.
    pub(crate) fn ask(&mut self, now: Instant, sender: A, request: LeaseRequest) {
        let response = match request {
            _ if !self.leads => Err(Unavailable::NoLeader),
            LeaseRequest::Remaining(id) => {
                let lease = self.leases.get(&id);
                Ok(lease.map(|lease| whole_seconds(lease.expires.saturating_duration_since(now))))
            }
            LeaseRequest::Renew(id) => return self.renew(now, sender, id),
        };
        self.responses.push((sender, response));
    }

    /// Gives a lease its whole TTL again. If the store has a remaining TTL for it, a new leader would give it only that time. So
    /// the response then waits for an entry that clears the stored value.
    fn renew(&mut self, now: Instant, sender: A, id: LeaseId) {
        let Some(lease) = self.leases.get_mut(&id) else {
            self.responses.push((sender, Ok(None)));
            return;
        };
        if lease.expires <= now && !lease.is_held {
            // The lease has expired. Respond to the renewal only after the lease's keys are deleted.
            self.waiting.entry(id).or_default().push(sender);
            return;
        }
        self.renewed += 1;
        lease.expires = now + lease.ttl;
        let stored = lease.stored;
        let ttl = whole_seconds(lease.ttl);
        self.set_timer(id, now);
        if stored == Stored::Whole {
            self.responses.push((sender, Ok(Some(ttl))));
            return;
        }
        let waiting = self.waiting.entry(id).or_default();
        if waiting.is_empty() && stored == Stored::Part {
            self.clear.push_back(id);
        }
        waiting.push(sender);
    }

    /// Takes the responses to lease requests that became ready since the last call.
    pub(crate) fn take_responses(&mut self) -> Vec<(A, LeaseResponse)> {
        std::mem::take(&mut self.responses)
    }

    /// Returns the number of lease renewals since the last call, and resets it.
    pub(crate) fn take_renewed(&mut self) -> u64 {
        std::mem::take(&mut self.renewed)
    }

    fn respond_to_waiting(&mut self, id: LeaseId, response: LeaseResponse) {
        let waiting = self.waiting.remove(&id).into_iter().flatten();
        self.responses.extend(waiting.map(|sender| (sender, response)));
    }

    /// Sets a lease's timer to its expiry, or to the next write of its remaining TTL to the log if that is earlier.
    fn set_timer(&mut self, id: LeaseId, now: Instant) {
        // With many leases the interval grows, to limit the number of remaining TTLs that are written in a second.
        let spread = Duration::from_secs((self.leases.len() / LEASE_CHECKPOINTS_PER_SECOND) as u64);
        let Some(lease) = self.leases.get_mut(&id).filter(|lease| !lease.is_held) else { return };
        let interval = LEASE_CHECKPOINT_INTERVAL.max(lease.ttl / 10).max(spread);
        let at = lease.expires.min(now + interval);
        if let Some(timer) = lease.timer.replace(at) {
            self.timers.remove(&(timer, id));
        }
        self.timers.insert((at, id));
    }

    /// Queues a bounded number of leases that are due to expire or to have their remaining TTL stored. True if more may be due.
    pub(crate) fn advance(&mut self, now: Instant) -> bool {
        // Timers fire only at multiples of `TICK`, so that their leases share an entry.
        let since_tick = now.saturating_duration_since(self.origin).as_nanos() % TICK.as_nanos();
        let last_tick = now - Duration::from_nanos(since_tick as u64);
        for _ in 0..LEASE_TIMERS_PER_PASS {
            let Some(&(_, id)) = self.timers.first().filter(|(at, _)| *at <= last_tick) else {
                return false;
            };
            self.timers.pop_first();
            let lease = self.leases.get_mut(&id).expect("invariant: a timer goes with its lease");
            debug_assert!(!lease.is_held, "invariant: a held lease has no timer");
            lease.timer = None;
            if lease.expires <= now {
                self.expired.push_back(id);
            } else {
                self.checkpoint.push_back(id);
                self.set_timer(id, now);
            }
        }
        true
    }

    /// Queues the remaining TTLs of all leases for writing to the log, because this member is stopping.
    pub(crate) fn checkpoint_all(&mut self) {
        self.checkpoint = self.leases.keys().copied().collect();
    }

    /// Whether no lease waits for a checkpoint of its remaining TTL, and no entry of the lessor is in flight.
    pub(crate) fn is_settled(&self) -> bool {
        self.under_way.is_none() && self.checkpoint.is_empty()
    }

    /// The expired leases that the next proposal may revoke.
    pub(crate) fn due(&self) -> Vec<LeaseId> {
        self.expired.iter().copied().take(limits::LEASES_PER_EXPIRY).collect()
    }

    /// Whether lease expiries or checkpoints are queued, and neither an entry in flight nor a retry delay holds them back.
    pub(crate) fn wants_to_propose(&self, now: Instant) -> bool {
        let waits = self.propose_from.is_some_and(|from| now < from);
        let has_work =
            !(self.expired.is_empty() && self.clear.is_empty() && self.checkpoint.is_empty());
        has_work && !waits && self.under_way.is_none()
    }

    /// The next batch of lease checkpoints and expiries, if any. `view` must be the newest. Call `applied` or `failed` later.
    pub(crate) fn propose(&mut self, now: Instant, view: &View) -> Checked<Option<BatchBuilder>> {
        if !self.wants_to_propose(now) {
            return Ok(None);
        }
        let as_of = view.applied().0;
        let mut batch = BatchBuilder::default();
        let (cleared, checkpoints) = self.next_checkpoints(now);
        if !checkpoints.is_empty() {
            let command = LeaseCheckpoints { as_of, checkpoints };
            batch.append_command(&Command::LeaseCheckpoints(command));
        }
        let expired = self.next_expired(now, view)?;
        if !expired.is_empty() {
            let leases = expired.iter().map(|id| id.0).collect();
            batch.append_command(&Command::LeaseExpiry(LeaseExpiry { as_of, leases }));
        }
        if batch.is_empty() {
            return Ok(None);
        }
        self.under_way = Some(UnderWay { cleared, expired });
        Ok(Some(batch))
    }

    /// Selects the TTL checkpoints for the next entry. Those that clear a stored TTL come first, because renewals wait for them.
    /// Returns the ids of the cleared leases, and all selected checkpoints.
    fn next_checkpoints(&mut self, now: Instant) -> (Vec<LeaseId>, Vec<LeaseCheckpoint>) {
        let mut cleared = Vec::new();
        let mut checkpoints = Vec::new();
        while checkpoints.len() < limits::LEASE_CHECKPOINTS_PER_ENTRY {
            if let Some(id) = self.clear.pop_front() {
                if let Some(lease) = self.leases.get_mut(&id)
                    && lease.stored == Stored::Part
                {
                    lease.stored = Stored::Clearing;
                    cleared.push(id);
                    checkpoints.push(LeaseCheckpoint { id: id.0, remaining_ttl: 0 });
                }
                continue;
            }
            let Some(id) = self.checkpoint.pop_front() else { break };
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            let left = lease.expires.saturating_duration_since(now);
            // Round up: under a new leader, the lease must not end earlier than here.
            let remaining_ttl = whole_seconds(left + Duration::from_nanos(999_999_999));
            let is_news = left > Duration::ZERO && remaining_ttl < whole_seconds(lease.ttl);
            if is_news && lease.stored != Stored::Clearing && !lease.is_held {
                lease.stored = Stored::Part;
                checkpoints.push(LeaseCheckpoint { id: id.0, remaining_ttl });
            }
        }
        (cleared, checkpoints)
    }

    /// Takes the expired leases that the next entry revokes. Their number and keys are limited, since puts wait for that entry.
    fn next_expired(&mut self, now: Instant, view: &View) -> Checked<Vec<LeaseId>> {
        let mut expired = Vec::new();
        let mut keys = 0;
        while expired.len() < limits::LEASES_PER_EXPIRY && keys < limits::LEASE_KEYS_PER_EXPIRY {
            let Some(id) = self.expired.pop_front() else { break };
            // Check the expiry again: the lease may have been revoked, and even granted anew, since its timer fired.
            if self.leases.get(&id).is_some_and(|lease| lease.expires <= now) {
                keys += view.count_attached(id, limits::LEASE_KEYS_PER_EXPIRY)?;
                expired.push(id);
            }
        }
        Ok(expired)
    }

    /// Records that the batch from `Lessor::propose` was applied, and responds to the lease renewals that waited for it.
    pub(crate) fn applied(&mut self) {
        let Some(UnderWay { cleared, .. }) = self.under_way.take() else { return };
        self.end_clearing(cleared, Ok(()));
    }

    /// Records that the batch from `Lessor::propose` was refused or lost. Renewals that waited for it fail; expiries are retried.
    pub(crate) fn failed(&mut self, now: Instant, unavailable: Unavailable) {
        let Some(UnderWay { cleared, expired }) = self.under_way.take() else { return };
        self.propose_from = Some(now + RETRY);
        self.expired.extend(expired);
        // Drop the queued writes of remaining TTLs: each lease is queued again when its timer next fires.
        self.checkpoint.clear();
        self.end_clearing(cleared, Err(unavailable));
    }

    /// Records the `outcome` of the entry that clears the stored TTLs of the leases `cleared`, and responds to their renewals.
    fn end_clearing(&mut self, cleared: Vec<LeaseId>, outcome: Result<(), Unavailable>) {
        for id in cleared {
            if let Some(lease) = self.leases.get_mut(&id)
                && lease.stored == Stored::Clearing
            {
                lease.stored = if outcome.is_ok() { Stored::Whole } else { Stored::Part };
                let ttl = whole_seconds(lease.ttl);
                self.respond_to_waiting(id, outcome.map(|()| Some(ttl)));
            }
        }
    }
}

/// Converts a TTL to a duration. A negative TTL becomes zero.
fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}
