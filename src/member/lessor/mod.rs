//! The leader's clock for leases: when each expires, and what is proposed because of it.
//!
//! The store knows which leases there are and how long their TTLs are. *When* a lease expires is
//! decided here, by the monotonic clock of the leader. The expiry takes effect through the log.
//!
//! # Proposals
//!
//! The lessor has one entry under way at most ([`Lessor::take_next_batch`]), so it knows the
//! outcome before the next one, and a put waits for no more than one of them. An entry revokes a
//! bounded number of expired leases and has a bounded number of checkpoints. If it fails, the
//! lessor proposes the same again after a while.
//!
//! # A new leader
//!
//! A new leader, also this member after a restart, gives each lease the time that the store has for
//! it: its whole TTL, or the remaining TTL of its last *checkpoint*. A lease must not end earlier
//! than its holder was promised. So:
//!
//! - A checkpoint has the time that was left when it was proposed, rounded up. A later leader
//!   counts that time from its own beginning, so the lease ends later than here, never earlier.
//! - A renewal gives the lease its whole TTL again. While the store has a checkpoint of the lease,
//!   or one is under way, a later leader would give it less. So the holder gets its response when
//!   an entry that clears the checkpoint is applied, and thus durable. Without a checkpoint, the
//!   response comes from memory.
//! - A renewal must not depend on disks. If the clearing is late or fails, the holder is promised
//!   the checkpoint's remaining TTL, which any later leader grants too. This leader still counts
//!   the whole TTL.
//! - No new checkpoint can be written between the clearing and the response, since one entry is
//!   under way at a time.
//! - An entry is about the leases *as of* the index that was applied when it was proposed. It does
//!   not affect a lease that was revoked and granted again with the same ID meanwhile.
//!
//! The leader reads a bounded number of leases from the store in each pass, and at once those that a
//! request names. A lease's time begins when it is read.
//!
//! So a lease may live longer after a crash: by the time since its last checkpoint, and the time
//! without a leader. (etcd adds an election timeout.)
//!
//! Checkpoints are cheap: a lease that is renewed before its first checkpoint is due has none, and
//! the interval grows with the number of leases. After a renewal, none is due for half the TTL,
//! because clients renew after a third of it.
//!
//! # When the time runs
//!
//! A lease's time runs only while its holder can renew it. Each pass of the leader winds the
//! [`LeaseClock`] up for a moment, unless too many voters are starting or stopping. So it also stands
//! still while the leader's process is paused. Here `now` is the member's time, and `time` that of
//! the leases.
//!
//! A renewal waits until earlier entries are applied, which takes seconds on an overloaded leader.
//! So expiry is decided only up to the time at which the oldest waiting request arrived.
//!
//! # Held leases
//!
//! After a migration, etcd may still renew a [held](urd_store::migration::Hold) lease. Such a lease
//! has no timer: it neither expires nor gets checkpoints, and it can be renewed after its time has
//! run out.
//!
//! # The `CORRUPT` alarm
//!
//! As in etcd, expired leases keep their keys until the alarm is disarmed. A migration from this
//! cluster relies on that: a lock's holder may renew its lease in the new cluster, and a waiter
//! here must not get the lock too.

mod clock;
mod lease;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use urd_base::error::Unavailable;
use urd_base::ids::{LeaseId, Term};
use urd_base::limits;
use urd_proto::etcdserverpb::{AlarmType, LeaseCheckpoint};
use urd_store::command::{BatchBuilder, Command, LeaseCheckpoints, LeaseExpiry};
use urd_store::lease::{Lease, LeaseChange};
use urd_store::{Checked, View};

use self::clock::{LeaseClock, LeaseTime};
use self::lease::{LeaseState, StoredTtl, TimedLease, Timer};
pub(crate) use self::table::BYTES_PER_LEASE;
use self::table::{CHUNK_LEASES_MAX, LeaseTable};
use crate::lease_request::{LeaseRequest, LeaseResponse};

/// Minimum time between two checkpoints of one lease's remaining TTL. A tenth of the TTL if that is
/// longer.
const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// Limit of lease checkpoints in a second, on average. With many leases, each one is checkpointed
/// less often.
const LEASE_CHECKPOINTS_PER_SECOND: usize = 5000;
/// The leases that a pass loads, or examines for one purpose. Timers also wait while their queue
/// has this many leases.
const LEASES_PER_PASS: usize = 4096;
/// Timers fire at multiples of this time, so that their leases share an entry. A lease may expire
/// this much too late, plus the time until the next pass; never too early.
const TIMER_RESOLUTION: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a renewal waits for its checkpoint to be cleared, before it is confirmed with a shorter
/// TTL.
const CLEARING_WAIT: Duration = Duration::from_millis(250);

/// How far a new leader has read the store's leases.
#[derive(Clone, Copy, Debug)]
struct Loading {
    next_id: LeaseId,
    lease_count: usize,
    /// Whether the hold has ended meanwhile, so that any further lease may have been held.
    restarts_ttls: bool,
}

/// Revokes the leases in `expired`, and clears the checkpoints of those in `cleared`.
#[derive(Debug)]
struct ProposalInFlight {
    cleared: Vec<LeaseId>,
    expired: Vec<LeaseId>,
}

/// Times the leases on the leader. `A` identifies the sender of a request.
#[derive(Debug)]
pub(crate) struct Lessor<A> {
    /// If false, the lessor only honours and clears the checkpoints of earlier leaders.
    writes_checkpoints: bool,
    /// The term in which this member, as the leader, has started the timers. `None` while they do
    /// not run.
    term: Option<Term>,
    clock: LeaseClock,
    /// Leases that end after this time may have a renewal that has arrived and still waits.
    decided_until: LeaseTime,
    leases: LeaseTable,
    loading: Option<Loading>,
    /// Requests for leases that may not be loaded yet.
    awaiting_load: Vec<(A, LeaseRequest)>,
    /// The next lease to queue for [`Self::checkpoint_all`].
    next_to_checkpoint: Option<LeaseId>,
    to_revoke: VecDeque<LeaseId>,
    is_revoking_paused: bool,
    checkpoints_to_clear: VecDeque<LeaseId>,
    to_checkpoint: VecDeque<LeaseId>,
    /// Renewals that wait until their lease's checkpoint is cleared, or the lease is revoked.
    waiting_renewals: BTreeMap<LeaseId, Vec<A>>,
    /// When the renewals of each lease stop waiting for its checkpoint to be cleared, the earliest
    /// first.
    renewal_deadlines: VecDeque<(Instant, LeaseId)>,
    in_flight: Option<ProposalInFlight>,
    /// Set after a failed proposal.
    retry_at: Option<Instant>,
    responses: Vec<(A, LeaseResponse)>,
    renewal_count: u64,
}

impl<A> Lessor<A> {
    /// An inactive lessor, for a member that does not lead.
    pub(crate) fn new(now: Instant, writes_checkpoints: bool) -> Self {
        Self {
            writes_checkpoints,
            term: None,
            clock: LeaseClock::new(now),
            decided_until: LeaseTime::NEVER,
            leases: LeaseTable::new(),
            loading: None,
            awaiting_load: Vec::new(),
            next_to_checkpoint: None,
            to_revoke: VecDeque::new(),
            is_revoking_paused: false,
            checkpoints_to_clear: VecDeque::new(),
            to_checkpoint: VecDeque::new(),
            waiting_renewals: BTreeMap::new(),
            renewal_deadlines: VecDeque::new(),
            in_flight: None,
            retry_at: None,
            responses: Vec::new(),
            renewal_count: 0,
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.term.is_some()
    }

    /// Whether the timers run, and were started in `term`. Outcomes of entries from other terms
    /// must not reach the lessor.
    pub(crate) fn leads_in(&self, term: Term) -> bool {
        self.term == Some(term)
    }

    /// Begins to load the leases of `view`, because this member leads in `term`. Does nothing until
    /// an entry of `term` is applied: entries of earlier leaders may still change leases.
    pub(crate) fn promote(&mut self, now: Instant, term: Term, view: &View) -> Checked<()> {
        if view.term() < term {
            return Ok(());
        }
        self.demote(now);
        self.term = Some(term);
        let lease_count = view.lease_count()? as usize;
        self.loading =
            Some(Loading { next_id: LeaseId(i64::MIN), lease_count, restarts_ttls: false });
        self.load(now, view)
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.loading.is_some()
    }

    /// Loads some more leases, and serves the requests that wait for theirs. `view` must have exactly
    /// the changes that [`Self::apply_change`] has got.
    pub(crate) fn load(&mut self, now: Instant, view: &View) -> Checked<()> {
        let Some(loading) = self.loading else { return Ok(()) };
        let time = self.clock.at(now);
        for (sender, request) in std::mem::take(&mut self.awaiting_load) {
            if let Some(stored) = view.lease(request.id())? {
                self.load_lease(time, view, request.id(), stored);
            }
            self.serve(now, sender, request);
        }
        let next_id = view.for_each_lease(loading.next_id, LEASES_PER_PASS, |id, stored| {
            self.load_lease(time, view, id, stored);
        })?;
        self.loading = next_id.map(|next_id| Loading { next_id, ..loading });
        Ok(())
    }

    fn load_lease(&mut self, time: LeaseTime, view: &View, id: LeaseId, stored: Lease) {
        let mut lease = TimedLease::loaded(id, time, stored);
        if view.lease_hold().is_some_and(|hold| hold.covers(stored.granted)) {
            lease.state = LeaseState::Held;
        }
        if self.loading.is_some_and(|loading| loading.restarts_ttls) {
            lease.restart_ttl(time);
        }
        self.start_timers(time, lease);
    }

    /// Does nothing for a lease that is already loaded.
    fn start_timers(&mut self, time: LeaseTime, mut lease: TimedLease) {
        lease.schedule_checkpoint(time, self.checkpoint_interval_min());
        self.leases.insert(lease);
    }

    fn checkpoint_interval_min(&self) -> Duration {
        if !self.writes_checkpoints {
            return Duration::MAX;
        }
        let count = self.leases.len().max(self.loading.map_or(0, |loading| loading.lease_count));
        let rate_limit = Duration::from_secs((count / LEASE_CHECKPOINTS_PER_SECOND) as u64);
        LEASE_CHECKPOINT_INTERVAL.max(rate_limit)
    }

    /// Drops all timers and fails the waiting requests, because this member does not lead any more.
    pub(crate) fn demote(&mut self, now: Instant) {
        let mut responses = std::mem::take(&mut self.responses);
        let waiting = std::mem::take(&mut self.waiting_renewals).into_values().flatten();
        let waiting = waiting.chain(self.awaiting_load.drain(..).map(|(sender, _)| sender));
        responses.extend(waiting.map(|sender| (sender, Err(Unavailable::LeaderChanged))));
        *self = Self {
            responses,
            renewal_count: self.renewal_count,
            clock: self.clock,
            ..Self::new(now, self.writes_checkpoints)
        };
    }

    /// Lets the time of leases run for `duration`, unless this is called again earlier.
    pub(crate) fn run_clock_for(&mut self, now: Instant, duration: Duration) {
        self.clock.run_for(now, duration);
    }

    /// Sets when the oldest request arrived that has not reached [`Self::handle_request`] yet.
    pub(crate) fn set_oldest_request(&mut self, now: Instant, arrived_at: Option<Instant>) {
        self.decided_until = arrived_at.map_or(LeaseTime::NEVER, |arrived_at| {
            let arrival = self.clock.at(now) - now.saturating_duration_since(arrived_at);
            // An expired lease must stay expired.
            arrival.max(self.expiry_time(now))
        });
    }

    /// The time by which a lease counts as expired.
    fn expiry_time(&self, now: Instant) -> LeaseTime {
        self.clock.at(now).min(self.decided_until)
    }

    pub(crate) fn apply_change(&mut self, now: Instant, change: LeaseChange) {
        let time = self.clock.at(now);
        match change {
            LeaseChange::Granted { id, ttl } => {
                self.start_timers(time, TimedLease::granted(id, time, ttl));
            }
            LeaseChange::Revoked { id, .. } => {
                self.leases.remove(id);
                self.respond_to_waiting_renewals(id, Ok(None));
            }
            // A migration began or ended, so any lease may have changed. Drop all timers: `promote`
            // rebuilds them.
            LeaseChange::Replaced => self.demote(now),
            // A migrated lease has expired at etcd, so it may expire here too.
            LeaseChange::Released { id } => {
                let interval = self.checkpoint_interval_min();
                self.leases.update(id, |lease| {
                    if lease.state == LeaseState::Held {
                        lease.state = LeaseState::Running;
                        lease.schedule_checkpoint(time, interval);
                    }
                });
            }
            LeaseChange::HoldEnded => self.end_hold(time),
        }
    }

    pub(crate) fn obey_alarms(&mut self, view: &View) {
        self.is_revoking_paused = view.has_alarm(AlarmType::Corrupt);
    }

    /// Lets all migrated leases expire. Their TTLs start over, since etcd may have just renewed them.
    fn end_hold(&mut self, time: LeaseTime) {
        self.loading = self.loading.map(|loading| Loading { restarts_ttls: true, ..loading });
        let interval = self.checkpoint_interval_min();
        let mut next_id = Some(LeaseId(i64::MIN));
        while let Some(first) = next_id {
            next_id = self.leases.update_chunk(first, |lease| {
                if lease.state == LeaseState::Held {
                    lease.state = LeaseState::Running;
                    lease.restart_ttl(time);
                    lease.schedule_checkpoint(time, interval);
                }
            });
        }
    }

    /// Renews a lease or reads its remaining TTL; `take_responses` returns the result. A quorum
    /// must have confirmed this member's leadership since `request` arrived.
    pub(crate) fn handle_request(&mut self, now: Instant, sender: A, request: LeaseRequest) {
        if self.is_loading() && self.leases.get(request.id()).is_none() {
            self.awaiting_load.push((sender, request));
        } else {
            self.serve(now, sender, request);
        }
    }

    fn serve(&mut self, now: Instant, sender: A, request: LeaseRequest) {
        let time = self.clock.at(now);
        let response = match request {
            _ if !self.leads() => Err(Unavailable::NoLeader),
            LeaseRequest::Remaining(id) => Ok(self.leases.get(id).map(|lease| {
                if self.is_revoking_paused && lease.has_expired(time) {
                    -whole_seconds(time.since(lease.expires_at))
                } else {
                    whole_seconds(lease.expires_at.since(time))
                }
            })),
            LeaseRequest::Renew(id) => return self.renew(now, sender, id),
        };
        self.responses.push((sender, response));
    }

    /// Gives a lease its whole TTL again. If it has a checkpoint, the response waits briefly for
    /// that to be cleared.
    fn renew(&mut self, now: Instant, sender: A, id: LeaseId) {
        let (time, expiry_time) = (self.clock.at(now), self.expiry_time(now));
        let interval = self.checkpoint_interval_min();
        let lease = self.leases.update(id, |lease| {
            if !lease.has_expired(expiry_time) {
                lease.restart_ttl(time);
                lease.was_renewed = true;
                lease.schedule_checkpoint(time, interval);
            }
            *lease
        });
        // A renewal cannot wait for a revocation that may never come.
        let is_lost = |lease: &TimedLease| self.is_revoking_paused && lease.has_expired(time);
        let Some(lease) = lease.filter(|lease| !is_lost(lease)) else {
            self.responses.push((sender, Ok(None)));
            return;
        };
        if lease.has_expired(time) {
            // Respond to the renewal only after the lease's keys are deleted.
            self.waiting_renewals.entry(id).or_default().push(sender);
            return;
        }
        self.renewal_count += 1;
        let TimedLease { stored_ttl, is_clearing_late, .. } = lease;
        if stored_ttl == StoredTtl::Full || is_clearing_late {
            self.responses.push((sender, Ok(Some(lease.assured_ttl()))));
            return;
        }
        let waiting = self.waiting_renewals.entry(id).or_default();
        // Queue the lease only once. In the state `Clearing`, the entry is already in flight.
        if waiting.is_empty() && stored_ttl == StoredTtl::Partial {
            self.checkpoints_to_clear.push_back(id);
        }
        if waiting.is_empty() {
            self.renewal_deadlines.push_back((now + CLEARING_WAIT, id));
        }
        waiting.push(sender);
    }

    /// When [`Self::respond_to_late_renewals`] is due next.
    pub(crate) fn next_renewal_deadline(&self) -> Option<Instant> {
        self.renewal_deadlines.front().map(|(deadline, _)| *deadline)
    }

    /// Confirms the renewals that have waited too long for the disks, with the TTL that a new
    /// leader would give them.
    pub(crate) fn respond_to_late_renewals(&mut self, now: Instant) {
        while let Some(&(deadline, id)) = self.renewal_deadlines.front() {
            if self.waiting_renewals.contains_key(&id) {
                if now < deadline {
                    return;
                }
                self.confirm_renewals(self.clock.at(now), id);
            }
            self.renewal_deadlines.pop_front();
        }
    }

    /// Responds to the waiting renewals of a lease with the TTL that is assured now.
    fn confirm_renewals(&mut self, time: LeaseTime, id: LeaseId) {
        // If the lease has expired meanwhile, a TTL would be a false promise. The renewals then
        // wait for the revocation.
        let confirm = |lease: &mut TimedLease| {
            (!lease.has_expired(time)).then(|| {
                lease.is_clearing_late = lease.stored_ttl != StoredTtl::Full;
                lease.assured_ttl()
            })
        };
        if let Some(ttl) = self.leases.update(id, confirm).flatten() {
            self.respond_to_waiting_renewals(id, Ok(Some(ttl)));
        }
    }

    pub(crate) fn take_responses(&mut self) -> Vec<(A, LeaseResponse)> {
        std::mem::take(&mut self.responses)
    }

    pub(crate) fn take_renewal_count(&mut self) -> u64 {
        std::mem::take(&mut self.renewal_count)
    }

    fn respond_to_waiting_renewals(&mut self, id: LeaseId, response: LeaseResponse) {
        let waiting = self.waiting_renewals.remove(&id).into_iter().flatten();
        self.responses.extend(waiting.map(|sender| (sender, response)));
    }

    fn is_due(&self, timer: Timer, now: Instant) -> bool {
        let queue = match timer {
            Timer::Expiry => &self.to_revoke,
            Timer::Checkpoint => &self.to_checkpoint,
        };
        queue.len() < LEASES_PER_PASS && self.leases.may_fire(timer, self.last_tick(now))
    }

    fn last_tick(&self, now: Instant) -> LeaseTime {
        self.expiry_time(now).rounded_down(TIMER_RESOLUTION)
    }

    /// Whether [`Self::fire_due_timers`] has anything to do.
    pub(crate) fn has_due_timers(&self, now: Instant) -> bool {
        Timer::ALL.into_iter().any(|timer| self.is_due(timer, now))
            || self.next_to_checkpoint.is_some() && self.to_checkpoint.len() < LEASES_PER_PASS
    }

    /// Queues a bounded number of leases for their revocation or a checkpoint.
    pub(crate) fn fire_due_timers(&mut self, now: Instant) {
        let (time, last_tick) = (self.clock.at(now), self.last_tick(now));
        let interval = self.checkpoint_interval_min();
        for _ in 0..LEASES_PER_PASS / CHUNK_LEASES_MAX {
            if !self.has_due_timers(now) {
                return;
            }
            if self.is_due(Timer::Expiry, now) {
                self.leases.fire_chunk(Timer::Expiry, last_tick, |lease| {
                    lease.state = LeaseState::Revoking;
                    self.to_revoke.push_back(lease.id);
                });
            }
            if self.is_due(Timer::Checkpoint, now) {
                self.leases.fire_chunk(Timer::Checkpoint, last_tick, |lease| {
                    lease.schedule_checkpoint(time, interval);
                    self.to_checkpoint.push_back(lease.id);
                });
            }
            if let Some(first) = self.next_to_checkpoint
                && self.to_checkpoint.len() < LEASES_PER_PASS
            {
                self.next_to_checkpoint =
                    self.leases.update_chunk(first, |lease| self.to_checkpoint.push_back(lease.id));
            }
        }
    }

    /// Has the next passes write checkpoints of all leases, for a shutdown.
    pub(crate) fn checkpoint_all(&mut self) {
        self.next_to_checkpoint = self.writes_checkpoints.then_some(LeaseId(i64::MIN));
    }

    pub(crate) fn has_written_checkpoints(&self) -> bool {
        self.in_flight.is_none()
            && self.to_checkpoint.is_empty()
            && self.next_to_checkpoint.is_none()
    }

    /// The expired leases that the next proposal may revoke.
    pub(crate) fn leases_to_revoke_next(&self) -> Vec<LeaseId> {
        self.to_revoke.iter().copied().take(limits::LEASES_PER_EXPIRY).collect()
    }

    pub(crate) fn wants_to_propose(&self, now: Instant) -> bool {
        let waits_for_retry = self.retry_at.is_some_and(|retry_at| now < retry_at);
        let has_work = (!self.to_revoke.is_empty() && !self.is_revoking_paused)
            || !self.checkpoints_to_clear.is_empty()
            || !self.to_checkpoint.is_empty();
        has_work && !waits_for_retry && self.in_flight.is_none()
    }

    /// The next batch of lease checkpoints and expiries, if any. `view` must be the newest. Call
    /// `proposal_applied` or `proposal_failed` later.
    pub(crate) fn take_next_batch(
        &mut self,
        now: Instant,
        view: &View,
    ) -> Checked<Option<BatchBuilder>> {
        if !self.wants_to_propose(now) {
            return Ok(None);
        }
        // The commands carry this index, so that they do not affect a lease that is revoked and
        // granted again after it.
        let applied_index = view.applied().0;
        let mut batch = BatchBuilder::default();
        let (cleared, checkpoints) = self.take_checkpoints(self.clock.at(now));
        if !checkpoints.is_empty() {
            let command = LeaseCheckpoints { as_of: applied_index, checkpoints };
            batch.append_command(&Command::LeaseCheckpoints(command));
        }
        let expired = if self.is_revoking_paused {
            Vec::new()
        } else {
            self.take_expired(self.clock.at(now), view)?
        };
        if !expired.is_empty() {
            let leases = expired.iter().map(|id| id.0).collect();
            batch.append_command(&Command::LeaseExpiry(LeaseExpiry {
                as_of: applied_index,
                leases,
            }));
        }
        if batch.is_empty() {
            return Ok(None);
        }
        self.in_flight = Some(ProposalInFlight { cleared, expired });
        Ok(Some(batch))
    }

    /// Selects the TTL checkpoints for the next entry. Those that clear a stored TTL come first,
    /// because renewals wait for them. Returns the ids of the cleared leases, and all selected
    /// checkpoints.
    fn take_checkpoints(&mut self, time: LeaseTime) -> (Vec<LeaseId>, Vec<LeaseCheckpoint>) {
        let mut cleared = Vec::new();
        let mut checkpoints = Vec::new();
        while checkpoints.len() < limits::LEASE_CHECKPOINTS_PER_ENTRY {
            if let Some(id) = self.checkpoints_to_clear.pop_front() {
                if self.leases.get(id).is_some_and(|it| it.stored_ttl == StoredTtl::Partial) {
                    self.leases.update(id, |lease| lease.stored_ttl = StoredTtl::Clearing);
                    cleared.push(id);
                    // 0 clears the checkpoint.
                    checkpoints.push(LeaseCheckpoint { id: id.0, remaining_ttl: 0 });
                }
                continue;
            }
            let Some(id) = self.to_checkpoint.pop_front() else { break };
            let Some(lease) = self.leases.get(id) else { continue };
            let time_left = lease.expires_at.since(time);
            // Round up: under a new leader, the lease must not end earlier than here.
            let remaining_ttl = whole_seconds(time_left + Duration::from_nanos(999_999_999));
            let is_worth_storing = time_left > Duration::ZERO && remaining_ttl < lease.ttl;
            // The remaining TTL of a held lease is unknown.
            if is_worth_storing
                && lease.stored_ttl != StoredTtl::Clearing
                && lease.state != LeaseState::Held
            {
                self.leases.update(id, |lease| lease.record_checkpoint(remaining_ttl));
                checkpoints.push(LeaseCheckpoint { id: id.0, remaining_ttl });
            }
        }
        (cleared, checkpoints)
    }

    /// Takes the expired leases that the next entry revokes. Their number and keys are limited,
    /// since puts wait for that entry.
    fn take_expired(&mut self, time: LeaseTime, view: &View) -> Checked<Vec<LeaseId>> {
        let mut expired = Vec::new();
        let mut key_count = 0;
        while expired.len() < limits::LEASES_PER_EXPIRY && key_count < limits::LEASE_KEYS_PER_EXPIRY
        {
            let Some(id) = self.to_revoke.pop_front() else { break };
            // Check the expiry again: the lease may have been revoked, and even granted anew, since
            // its timer fired.
            if self.leases.get(id).is_some_and(|lease| lease.expires_at <= time) {
                key_count += view.count_attached(id, limits::LEASE_KEYS_PER_EXPIRY)?;
                expired.push(id);
            }
        }
        Ok(expired)
    }

    /// The batch in flight was applied.
    pub(crate) fn proposal_applied(&mut self, now: Instant) {
        let Some(ProposalInFlight { cleared, .. }) = self.in_flight.take() else { return };
        self.end_clearing(self.clock.at(now), cleared, Ok(()));
    }

    /// The batch in flight was refused or lost. Its expiries and clearings are retried.
    pub(crate) fn proposal_failed(&mut self, now: Instant, unavailable: Unavailable) {
        let Some(ProposalInFlight { cleared, expired }) = self.in_flight.take() else { return };
        self.retry_at = Some(now + RETRY_DELAY);
        self.to_revoke.extend(expired);
        // Each lease is queued again when its timer next fires.
        self.to_checkpoint.clear();
        self.next_to_checkpoint = None;
        self.end_clearing(self.clock.at(now), cleared, Err(unavailable));
    }

    /// Records the `outcome` of clearing checkpoints, and responds to the renewals that waited for
    /// it.
    fn end_clearing(
        &mut self,
        time: LeaseTime,
        cleared: Vec<LeaseId>,
        outcome: Result<(), Unavailable>,
    ) {
        for id in cleared {
            let clearing = self.leases.get(id).filter(|it| it.stored_ttl == StoredTtl::Clearing);
            let Some(has_expired) = clearing.map(|lease| lease.has_expired(time)) else { continue };
            let stored_ttl = if outcome.is_ok() { StoredTtl::Full } else { StoredTtl::Partial };
            self.leases.update(id, |lease| lease.stored_ttl = stored_ttl);
            match outcome {
                Ok(()) => {}
                Err(error) if has_expired => self.respond_to_waiting_renewals(id, Err(error)),
                Err(_) => self.checkpoints_to_clear.push_back(id),
            }
            self.confirm_renewals(time, id);
        }
    }
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}
