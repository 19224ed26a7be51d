//! Decides when each request is due. Points in time are nanoseconds since the start of the run.
//!
//! All threads share one counter. In a closed loop, a client takes the next request as soon as it
//! has its response. In an open loop (`--rate`), request *n* is due *n* / rate seconds after the
//! start, whether or not the server keeps up, and its latency is measured from that time.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::stages::Stages;

const SECOND_NS: u128 = 1_000_000_000;

/// How fast and for how long a run sends requests. It ends at the first of its limits.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pace {
    /// Requests per second, on average if there are stages. 0 for a closed loop.
    pub(crate) rate: u64,
    pub(crate) stages: Option<Stages>,
    pub(crate) total: Option<u64>,
    /// Zero for no limit.
    pub(crate) duration: Duration,
    /// Whether the run ends after twice its duration, even if the server has not caught up.
    pub(crate) gives_up_backlog: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScheduledRequest {
    /// Decides the request's operation and key. Each run on a cluster has new numbers.
    pub(crate) number: u64,
    pub(crate) due_ns: u64,
}

#[derive(Debug)]
pub(crate) struct Schedule {
    start: OnceLock<Instant>,
    /// The earliest moment of the preparation.
    pub(crate) created_at: Instant,
    pub(crate) first_number: u64,
    /// Counts the run's requests from 0.
    next_index: AtomicU64,
    total_requests: u64,
    stages: Option<Stages>,
    /// 0 for a closed loop.
    requests_per_second: u64,
    duration_ns: u64,
    /// When an open loop gives up the requests that are overdue.
    backlog_end_ns: u64,
    /// A request has timed out or had a wrong result, which ends the run on all threads.
    pub(crate) is_aborted: AtomicBool,
    /// The workload has done its job, and needs no further requests.
    pub(crate) is_fulfilled: AtomicBool,
}

impl Schedule {
    pub(crate) fn new(pace: &Pace, first_number: u64) -> Schedule {
        let duration_ns =
            if pace.duration.is_zero() { u64::MAX } else { nanoseconds(pace.duration) };
        Schedule {
            start: OnceLock::new(),
            created_at: Instant::now(),
            first_number,
            next_index: AtomicU64::new(0),
            total_requests: pace
                .stages
                .as_ref()
                .map(Stages::requests)
                .or(pace.total)
                .unwrap_or(u64::MAX),
            stages: pace.stages.clone(),
            requests_per_second: pace.rate,
            duration_ns,
            backlog_end_ns: if pace.gives_up_backlog {
                duration_ns.saturating_mul(2)
            } else {
                u64::MAX
            },
            is_aborted: AtomicBool::new(false),
            is_fulfilled: AtomicBool::new(false),
        }
    }

    /// Returns the start time of the run. The first call, on any thread, starts the clock.
    pub(crate) fn start_time(&self) -> Instant {
        *self.start.get_or_init(Instant::now)
    }

    pub(crate) fn due_at(&self, request: &ScheduledRequest) -> Instant {
        self.start_time() + Duration::from_nanos(request.due_ns)
    }

    pub(crate) fn ns_since_start(&self, at: Instant) -> u64 {
        nanoseconds(at.saturating_duration_since(self.start_time()))
    }

    pub(crate) fn now_ns(&self) -> u64 {
        nanoseconds(self.start_time().elapsed())
    }

    /// `None` before the run begins. Unlike [`now_ns`](Self::now_ns), this does not start the
    /// clock.
    pub(crate) fn elapsed_ns(&self) -> Option<u64> {
        self.start.get().map(|start| nanoseconds(start.elapsed()))
    }

    fn is_open_loop(&self) -> bool {
        self.requests_per_second > 0
    }

    pub(crate) fn is_duration_over(&self, now_ns: u64) -> bool {
        now_ns >= self.duration_ns
    }

    /// The number of requests that clients have claimed, and that are due.
    pub(crate) fn started_requests(&self) -> u64 {
        let claimed = self.next_index.load(Ordering::Relaxed).min(self.total_requests);
        if !self.is_open_loop() || self.stages.is_some() {
            return claimed;
        }
        let seconds = Duration::from_nanos(self.elapsed_ns().unwrap_or(0)).as_secs_f64();
        claimed.min((seconds * self.requests_per_second as f64).ceil() as u64)
    }

    /// The finished fraction of the run, from 0 to 1. Does not start the clock.
    pub(crate) fn progress(&self) -> f64 {
        let elapsed_ns = self.elapsed_ns().unwrap_or(0);
        let request_fraction = self.started_requests() as f64 / self.total_requests as f64;
        let time_fraction = elapsed_ns as f64 / self.duration_ns as f64;
        // The run ends at the limit that it reaches first. A missing limit is `u64::MAX`, so its
        // fraction is about 0.
        request_fraction.max(time_fraction).min(1.0)
    }

    /// Assigns the next request to an idle client. In an open loop it may be due in the future.
    /// `None` once the run has reached its total or its duration.
    pub(crate) fn claim(&self, idle_since_ns: u64) -> Option<ScheduledRequest> {
        let index = self.next_index.fetch_add(1, Ordering::Relaxed);
        let due_ns = if self.is_open_loop() { self.due_ns(index) } else { idle_since_ns };
        if index >= self.total_requests
            || self.is_duration_over(due_ns)
            || idle_since_ns > self.backlog_end_ns
        {
            return None;
        }
        Some(ScheduledRequest { number: self.first_number + index, due_ns })
    }

    /// How many requests the run should send. `None` if that depends on the server's speed.
    pub(crate) fn planned_requests(&self) -> Option<u64> {
        let planned = if self.duration_ns == u64::MAX || self.stages.is_some() {
            self.total_requests
        } else if self.is_open_loop() {
            let due = u128::from(self.duration_ns) * u128::from(self.requests_per_second);
            self.total_requests.min(u64::try_from(due.div_ceil(SECOND_NS)).unwrap_or(u64::MAX))
        } else {
            return None;
        };
        (planned < u64::MAX).then_some(planned)
    }

    /// `None` in a closed loop.
    pub(crate) fn planned_due_ns(&self, index: u64) -> Option<u64> {
        self.is_open_loop().then(|| self.due_ns(index))
    }

    pub(crate) fn gives_up_backlog(&self) -> bool {
        self.backlog_end_ns < u64::MAX
    }

    /// Only for an open loop.
    fn due_ns(&self, index: u64) -> u64 {
        if let Some(stages) = &self.stages {
            return stages.due_ns(index);
        }
        let due_ns = u128::from(index) * SECOND_NS / u128::from(self.requests_per_second);
        u64::try_from(due_ns).unwrap_or(u64::MAX)
    }
}

pub(crate) fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_backlog_ends_after_twice_the_duration() {
        assert!(schedule(None, 1000, Duration::from_secs(1)).claim(3_000_000_000).is_some());
        let duration = Duration::from_secs(1);
        let pace = Pace { rate: 1000, duration, gives_up_backlog: true, ..Pace::default() };
        let schedule = Schedule::new(&pace, 0);
        assert!(schedule.claim(1_900_000_000).is_some() && schedule.claim(2_100_000_000).is_none());
    }

    fn schedule(total: Option<u64>, rate: u64, duration: Duration) -> Schedule {
        Schedule::new(&Pace { total, rate, duration, ..Pace::default() }, 0)
    }

    fn taken(number: u64, due_ns: u64) -> Option<ScheduledRequest> {
        Some(ScheduledRequest { number, due_ns })
    }

    #[test]
    fn closed_loop_requests_are_due_when_claimed() {
        let schedule = schedule(Some(2), 0, Duration::ZERO);
        assert_eq!(schedule.claim(10), taken(0, 10));
        assert_eq!(schedule.claim(17), taken(1, 17));
        assert_eq!(schedule.claim(18), None);
        assert_eq!(schedule.started_requests(), 2);
    }

    #[test]
    fn open_loop_requests_are_due_on_schedule() {
        let schedule = schedule(Some(4), 1000, Duration::ZERO);
        assert_eq!(schedule.claim(0), taken(0, 0));
        assert_eq!(schedule.claim(999_999), taken(1, 1_000_000));
        assert_eq!(schedule.started_requests(), 0, "none is due before the start");
        // The server stalled for five milliseconds, which count.
        assert_eq!(schedule.claim(5_000_000), taken(2, 2_000_000));
        assert_eq!(schedule.claim(5_000_000), taken(3, 3_000_000));
        assert_eq!(schedule.claim(5_000_000), None);
    }

    #[test]
    fn progress_does_not_start_the_clock() {
        let schedule = schedule(None, 0, Duration::from_secs(1));
        assert!(schedule.progress() == 0.0 && schedule.start.get().is_none());
    }

    #[test]
    fn duration_ends_both_loops() {
        let second = Duration::from_secs(1);
        let closed = schedule(None, 0, second);
        assert_eq!(closed.claim(999_999_999), taken(0, 999_999_999));
        assert_eq!(closed.claim(1_000_000_000), None);

        let open = schedule(None, 2, second);
        assert_eq!(open.claim(u64::MAX), taken(0, 0));
        assert_eq!(open.claim(u64::MAX), taken(1, 500_000_000));
        assert_eq!(open.claim(u64::MAX), None, "due at the end is after it");
    }
}
