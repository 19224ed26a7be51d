//! Decides when a carrier switches between etcd and Urd, without I/O.
//!
//! A member is *ready* when its checks have passed, and *prepared* when it also has an order and is
//! only waiting for the others. A ready member switches for one of three reasons:
//!
//! 1. It has an order, and a majority of the voters is prepared or has switched. The order is a
//!    [`SwitchOrder`] with its ticket, or its own `--takeover-after`.
//! 2. A majority runs the other program, and has switched with all of this member's writes, so
//!    this member is late.
//! 3. Neither program has a majority, so the members that run etcd join those that run Urd. If the
//!    last order was for etcd, they repeat it once the cluster works again.
//!
//! Reports are keys, which applications may delete or restore. So they only time a switch, and never
//! are its reason.

use std::time::Duration;

use urd_base::random::SplitMix64;
use urd_documents::takeover::MemberProgram::{self, Etcd, Urd};
use urd_documents::takeover::{SwitchOrder, TakeoverReport};

/// A prepared member waits this long for the others. A member that has just died keeps its report
/// for about as long.
const PREPARATION_WAIT_MAX: Duration = Duration::from_secs(10);
/// An order lapses after this time, so that it cannot switch the cluster much later.
const ORDER_LIFETIME: Duration = Duration::from_secs(60);
/// The time within which running members replace a deleted report, or carry out a switch that they
/// have decided.
const SETTLING_TIME: Duration = Duration::from_secs(4);

/// What a member knows in one round.
pub(super) struct Observation<'a> {
    pub(super) own: &'a TakeoverReport,
    /// The orders in the member's own copy of the data.
    pub(super) orders: &'a [SwitchOrder],
    /// All members, including this one.
    pub(super) members: &'a [ObservedMember],
    /// Whether the cluster has served a read. Otherwise there are no reports.
    pub(super) is_cluster_up: bool,
    /// Whether the member's data were restored, and have had no quorum since. Its peers may still run
    /// the former cluster.
    pub(super) is_unused_restore: bool,
    /// The term of the member's last applied entry, or a lower bound of it.
    pub(super) applied_term: u64,
    /// Whether the cluster's keys show an order for the other program from after this member's last
    /// switch.
    pub(super) has_later_order: bool,
}

pub(super) struct ObservedMember {
    pub(super) is_voter: bool,
    pub(super) report: Option<TakeoverReport>,
    /// The program at its peer URL. `None` if it is silent, or if no survey was needed.
    pub(super) responds_as: Option<MemberProgram>,
}

impl ObservedMember {
    fn reports(&self, condition: impl FnOnce(&TakeoverReport) -> bool) -> bool {
        self.report.as_ref().is_some_and(condition)
    }
}

/// Whether the caller must ask at the peer URLs, because a member that runs `own` may be late.
pub(super) fn needs_survey(own: MemberProgram, members: &[ObservedMember]) -> bool {
    !is_majority(members, |member| member.reports(|it| it.runs == own))
}

fn is_majority(members: &[ObservedMember], counts: impl Fn(&ObservedMember) -> bool) -> bool {
    let voters = || members.iter().filter(|member| member.is_voter);
    2 * voters().filter(|member| counts(member)).count() > voters().count()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    Stay,
    /// The majority runs the other program, perhaps with another history.
    StayApart,
    /// Its reports show that it has another history.
    Stop,
    /// Do all that shortens the switch, and then set [`TakeoverReport::is_prepared`].
    Prepare,
    Switch(Reason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Ordered,
    Late,
    NoMajority,
}

/// Why a member may order a switch by itself.
#[derive(Clone, Copy, Debug)]
pub(super) enum Initiative {
    /// `--takeover-after`, on a member that has never run Urd.
    TakeOverAfter(Duration),
    /// The member has left etcd for [`Reason::NoMajority`].
    ResumeRevert,
}

/// Measures how long a condition has held.
#[derive(Default)]
struct Since(Option<Duration>);

impl Since {
    fn has_held(&mut self, holds: bool, now: Duration, time: Duration) -> bool {
        self.0 = holds.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now >= since + time)
    }
}

/// The decisions of one process, until it switches.
pub(super) struct Decider {
    random: SplitMix64,
    ticket: u32,
    initiative: Option<Initiative>,
    has_own_order: bool,
    order_to_give: Option<SwitchOrder>,
    ordered: Since,
    confirmed: Since,
    outnumbered: Since,
    forked: Since,
    all_ready: Since,
    some_unready: Since,
}

impl Decider {
    /// `seed` must differ between processes.
    pub(super) fn new(seed: u64, initiative: Option<Initiative>) -> Self {
        let mut random = SplitMix64::new(seed);
        Self {
            ticket: random.draw() as u32,
            random,
            initiative,
            has_own_order: false,
            order_to_give: None,
            ordered: Since::default(),
            confirmed: Since::default(),
            outnumbered: Since::default(),
            forked: Since::default(),
            all_ready: Since::default(),
            some_unready: Since::default(),
        }
    }

    pub(super) fn ticket(&self) -> u32 {
        self.ticket
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.confirmed.0.is_some()
    }

    /// An order that the caller should try to store for the other members.
    pub(super) fn take_order_to_give(&mut self) -> Option<SwitchOrder> {
        self.order_to_give.take()
    }

    /// `now` is the time since any fixed moment.
    pub(super) fn decide(&mut self, seen: &Observation<'_>, now: Duration) -> Advice {
        // The cluster has probably stopped responding because the others have switched.
        if !seen.is_cluster_up && self.is_confirmed() {
            return Advice::Switch(Reason::Ordered);
        }
        let own = seen.own;
        let obeys = self.has_order(seen, now) && own.is_ready();
        // This member has missed the confirmation, and those that have switched may need its vote.
        let has_begun = seen.members.iter().any(|it| it.responds_as == Some(own.runs.other()));
        if obeys && own.is_prepared && has_begun && !seen.is_cluster_up {
            return Advice::Switch(Reason::Ordered);
        }
        let confirms = |it: &TakeoverReport| it.runs != own.runs || it.is_prepared && it.is_ready();
        let is_confirmed =
            obeys && own.is_prepared && is_majority(seen.members, |it| it.reports(confirms));
        let is_preparing = |it: &TakeoverReport| it.is_ready() && !confirms(it);
        let is_wait_over = self.confirmed.has_held(is_confirmed, now, PREPARATION_WAIT_MAX);
        if is_wait_over || is_confirmed && !seen.members.iter().any(|it| it.reports(is_preparing)) {
            return Advice::Switch(Reason::Ordered);
        }
        let reason = reason_to_follow(seen).filter(|_| !seen.is_unused_restore);
        let is_apart = reason == Some(Reason::Late) && !is_continued_by_others(seen);
        // After a later order, a few reports may be from members that were late themselves.
        let is_proven = if seen.has_later_order {
            is_majority(seen.members, |it| it.reports(|it| it.runs != own.runs))
        } else {
            has_report_of_other_program(seen)
        };
        if self.forked.has_held(is_apart && is_proven, now, SETTLING_TIME) {
            return Advice::Stop;
        }
        match (self.outnumbered.has_held(reason.is_some(), now, SETTLING_TIME), reason) {
            (true, _) if is_apart => Advice::StayApart,
            (true, Some(reason)) if own.is_ready() => Advice::Switch(reason),
            _ if obeys => Advice::Prepare,
            _ => Advice::Stay,
        }
    }

    fn has_order(&mut self, seen: &Observation<'_>, now: Duration) -> bool {
        let wanted = seen.own.runs.other();
        if self.is_initiative_due(seen, now) && !self.has_own_order {
            self.has_own_order = true;
            let reports = seen.members.iter().filter_map(|it| it.report.as_ref());
            self.order_to_give = Some(SwitchOrder::to(wanted, reports));
        }
        let names_us = |it: &SwitchOrder| it.program == wanted && it.tickets.contains(&self.ticket);
        let has_order = self.has_own_order || seen.orders.iter().any(names_us);
        if self.ordered.has_held(has_order, now, ORDER_LIFETIME) {
            let initiative =
                self.initiative.filter(|it| matches!(it, Initiative::TakeOverAfter(_)));
            *self = Self::new(self.random.draw(), initiative);
            return false;
        }
        has_order
    }

    fn is_initiative_due(&mut self, seen: &Observation<'_>, now: Duration) -> bool {
        let was_ordered = |program| seen.orders.iter().any(|it| it.program == program);
        let is_ready = |member: &ObservedMember| member.reports(TakeoverReport::is_ready);
        match self.initiative {
            Some(Initiative::TakeOverAfter(delay)) if !was_ordered(Etcd) => {
                let are_ready = seen.members.iter().all(is_ready);
                let has_lapsed = self.some_unready.has_held(!are_ready, now, SETTLING_TIME);
                let counts = are_ready || self.all_ready.0.is_some() && !has_lapsed;
                self.all_ready.has_held(counts, now, delay) && are_ready
            }
            Some(Initiative::ResumeRevert) => {
                let can_revert = |it: &TakeoverReport| it.runs == Urd && it.is_ready();
                let is_due = was_ordered(Etcd)
                    && !was_ordered(Urd)
                    && is_majority(seen.members, |it| it.reports(can_revert));
                // Meanwhile this member catches up on any later order.
                self.all_ready.has_held(is_due, now, SETTLING_TIME)
            }
            _ => false,
        }
    }
}

/// Whether this member has applied nothing since its own switch, or another one has switched after
/// its last entry.
fn is_continued_by_others(seen: &Observation<'_>) -> bool {
    let is_after = |it: &TakeoverReport| it.switch_term >= seen.applied_term;
    let has_left_after = |it: &TakeoverReport| it.runs != seen.own.runs && is_after(it);
    // The former etcd does not report, so its data are the only evidence. An order for Urd is none,
    // because members on older copies are likely to get one.
    is_after(seen.own)
        || seen.members.iter().any(|it| it.reports(has_left_after))
        || seen.own.runs == Urd && !has_report_of_other_program(seen) && seen.has_later_order
}

fn has_report_of_other_program(seen: &Observation<'_>) -> bool {
    seen.members.iter().any(|it| it.reports(|it| it.runs != seen.own.runs))
}

fn reason_to_follow(seen: &Observation<'_>) -> Option<Reason> {
    let own = seen.own.runs;
    let runs = |program| move |member: &ObservedMember| member.responds_as == Some(program);
    if is_majority(seen.members, runs(own.other())) {
        // Prepared members are about to come over. Only a read shows that they are of this cluster.
        let is_leaving = |it: &TakeoverReport| it.runs != own && it.is_prepared;
        let may_follow =
            seen.is_cluster_up && !seen.members.iter().any(|it| it.reports(is_leaving));
        return may_follow.then_some(Reason::Late);
    }
    let is_urd_needed = own == Etcd
        && !seen.is_cluster_up
        && !is_majority(seen.members, runs(Etcd))
        && seen.members.iter().filter(|it| it.is_voter).any(runs(Urd));
    is_urd_needed.then_some(Reason::NoMajority)
}

#[cfg(test)]
mod simulation;
