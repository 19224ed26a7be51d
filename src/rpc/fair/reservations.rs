//! Decides which large requests may arrive now.
//!
//! A request reserves its whole size before its client may send it, and keeps the reservation until
//! it is answered. An admitted request therefore never waits for memory again, so that any number
//! of interleaved requests complete.
//!
//! Small and large requests have separate lanes, because a small one must not wait behind
//! megabytes. A lane admits its oldest and its newest request in turn. The oldest cannot starve,
//! and a new client need not wait until a crowd of stalled ones has been admitted and given up.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;
use std::time::{Duration, Instant};

use urd_base::waker::WakerSlot;

/// The largest request in the lane for small ones.
pub const SMALL_UPLOAD_BYTES_MAX: usize = 64 * 1024;
/// A request has stalled after this many checks without progress, if others wait for its lane.
const STALL_CHECKS: u8 = 3;
/// After this many further checks, a stalled request loses its reservation even if its owner has not
/// reacted, as when the service does not read the stream.
const REVOKE_CHECKS: u8 = 2;

pub(super) type Ticket = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Waiting,
    /// The request is admitted, and must make progress.
    Arriving,
    /// The request waits for the server rather than for its client.
    Complete,
    Stalled,
    Revoked,
}

#[derive(Debug)]
struct Request {
    bytes: usize,
    stage: Stage,
    idle_checks: u8,
    /// Other requests of its connection wait for it, even if the lane has room.
    is_awaited: bool,
    waker: WakerSlot,
}

#[derive(Debug, Default)]
struct ByteLane {
    reserved_bytes: usize,
    waiting: BTreeSet<Ticket>,
    admits_newest: bool,
}

/// The methods take the memory `budget` as an argument, because it is set after startup.
#[derive(Debug, Default)]
pub(super) struct Admission {
    requests: BTreeMap<Ticket, Request>,
    /// The lane for small requests, and that for large ones.
    lanes: [ByteLane; 2],
    last_ticket: Ticket,
    checked_at: Option<Instant>,
}

fn lane_of(bytes: usize) -> usize {
    usize::from(bytes > SMALL_UPLOAD_BYTES_MAX)
}

/// The size of the lane for small requests, and of that for large ones. A request in service takes
/// twice its size, so the large ones use up to half of the budget.
pub(super) fn lane_bytes(budget: usize) -> [usize; 2] {
    [budget / 16, budget / 4]
}

impl Admission {
    pub(super) fn enter(&mut self, bytes: usize, budget: usize) -> Ticket {
        self.last_ticket += 1;
        let waker = WakerSlot::default();
        let request =
            Request { bytes, stage: Stage::Waiting, idle_checks: 0, is_awaited: false, waker };
        self.requests.insert(self.last_ticket, request);
        self.lanes[lane_of(bytes)].waiting.insert(self.last_ticket);
        self.admit(budget);
        self.last_ticket
    }

    pub(super) fn leave(&mut self, ticket: Ticket, budget: usize) {
        let Some(request) = self.requests.remove(&ticket) else { return };
        let lane = &mut self.lanes[lane_of(request.bytes)];
        if !lane.waiting.remove(&ticket) && request.stage != Stage::Revoked {
            lane.reserved_bytes -= request.bytes;
        }
        self.admit(budget);
    }

    /// Returns the stage of a request. `waker` is woken when the request is admitted or stalls.
    pub(super) fn stage(&mut self, ticket: Ticket, waker: Option<&Waker>) -> Stage {
        let Some(request) = self.requests.get_mut(&ticket) else { return Stage::Revoked };
        if let Some(waker) = waker {
            request.waker.register(waker);
        }
        request.stage
    }

    /// Records the progress of an admitted request, which is `Arriving` or `Complete` afterwards.
    pub(super) fn advance(&mut self, ticket: Ticket, stage: Stage) {
        if let Some(request) = self.requests.get_mut(&ticket)
            && !matches!(request.stage, Stage::Waiting | Stage::Revoked)
        {
            request.stage = stage;
            request.idle_checks = 0;
        }
    }

    pub(super) fn set_awaited(&mut self, ticket: Ticket) {
        if let Some(request) = self.requests.get_mut(&ticket) {
            request.is_awaited = true;
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.lanes.iter().map(|lane| lane.waiting.len()).sum()
    }

    /// Looks for stalled requests, at most once in an `interval`, and returns whether there are any.
    /// Counting checks instead of time keeps a pause of the server from being blamed on clients.
    pub(super) fn check(&mut self, now: Instant, interval: Duration, budget: usize) -> bool {
        if self.checked_at.is_none_or(|at| now.saturating_duration_since(at) >= interval) {
            self.checked_at = Some(now);
            for request in self.requests.values_mut() {
                request.check(&mut self.lanes[lane_of(request.bytes)]);
            }
            self.admit(budget);
        }
        self.requests.values().any(|it| matches!(it.stage, Stage::Stalled | Stage::Revoked))
    }

    /// A request that exceeds its lane is admitted alone.
    fn admit(&mut self, budget: usize) {
        for (lane, bytes_max) in self.lanes.iter_mut().zip(lane_bytes(budget)) {
            while let Some(&ticket) =
                if lane.admits_newest { lane.waiting.last() } else { lane.waiting.first() }
                && let Some(request) = self.requests.get_mut(&ticket)
                && (lane.reserved_bytes == 0 || lane.reserved_bytes + request.bytes <= bytes_max)
            {
                lane.waiting.remove(&ticket);
                lane.admits_newest = !lane.admits_newest;
                lane.reserved_bytes += request.bytes;
                request.stage = Stage::Arriving;
                request.waker.wake();
            }
        }
    }
}

impl Request {
    fn check(&mut self, lane: &mut ByteLane) {
        if !matches!(self.stage, Stage::Arriving | Stage::Stalled) {
            return;
        }
        self.idle_checks = self.idle_checks.saturating_add(1);
        if self.stage == Stage::Stalled && self.idle_checks >= REVOKE_CHECKS {
            self.stage = Stage::Revoked;
            lane.reserved_bytes -= self.bytes;
        } else if self.idle_checks >= STALL_CHECKS && (self.is_awaited || !lane.waiting.is_empty())
        {
            self.stage = Stage::Stalled;
            self.idle_checks = 0;
            self.waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    /// The lane for large requests has 2 MiB of it.
    const BUDGET: usize = 8 * MIB;

    fn stages<const N: usize>(admission: &mut Admission, tickets: [Ticket; N]) -> [Stage; N] {
        tickets.map(|ticket| admission.stage(ticket, None))
    }

    fn check(admission: &mut Admission, times: u8) -> bool {
        (0..times).fold(false, |_, _| admission.check(Instant::now(), Duration::ZERO, BUDGET))
    }

    #[test]
    fn the_oldest_and_the_newest_request_take_turns() {
        let mut admission = Admission::default();
        let mut tickets: Vec<_> = (0..6).map(|_| admission.enter(3 * MIB, BUDGET)).collect();
        let mut order = Vec::new();
        while !tickets.is_empty() {
            let admitted: Vec<_> =
                tickets.extract_if(.., |it| admission.stage(*it, None) != Stage::Waiting).collect();
            assert_eq!(admitted.len(), 1, "a request that exceeds its lane is admitted alone");
            order.push(admitted[0]);
            admission.leave(admitted[0], BUDGET);
        }
        assert_eq!(order, [1, 6, 2, 5, 3, 4]);
        assert_eq!(admission.lanes[1].reserved_bytes, 0);
    }

    #[test]
    fn a_small_request_does_not_wait_for_large_ones() {
        let mut admission = Admission::default();
        let tickets = [2 * MIB, MIB, 1000].map(|bytes| admission.enter(bytes, BUDGET));
        let expected = [Stage::Arriving, Stage::Waiting, Stage::Arriving];
        assert_eq!(stages(&mut admission, tickets), expected);
    }

    #[test]
    fn a_request_stalls_only_without_progress_and_while_others_wait() {
        let mut admission = Admission::default();
        let [silent, busy, complete] =
            [MIB, MIB / 2, MIB / 2].map(|it| admission.enter(it, BUDGET));
        admission.advance(complete, Stage::Complete);
        assert!(!check(&mut admission, 100));

        let waiting = admission.enter(MIB, BUDGET);
        let all = [silent, busy, complete, waiting];
        admission.advance(busy, Stage::Arriving);
        assert!(check(&mut admission, 1));
        let expected = [Stage::Stalled, Stage::Arriving, Stage::Complete, Stage::Waiting];
        assert_eq!(stages(&mut admission, all), expected);

        admission.advance(busy, Stage::Arriving);
        check(&mut admission, REVOKE_CHECKS);
        let expected = [Stage::Revoked, Stage::Arriving, Stage::Complete, Stage::Arriving];
        assert_eq!(stages(&mut admission, all), expected);
        all.into_iter().for_each(|ticket| admission.leave(ticket, BUDGET));
        assert_eq!((admission.lanes[1].reserved_bytes, admission.waiting()), (0, 0));
    }
}
