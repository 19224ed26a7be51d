//! `--survive-failover`: which member replaces a failed one, and the longest time without
//! responses.
//!
//! A request with a transient error is sent again on a new connection: with `--target-leader` to
//! the new leader, otherwise to the next endpoint. Its latency begins when it was first due, so it
//! includes the outage. A put may be applied twice, as with every client that repeats requests.
//!
//! Connections do not return to an endpoint that works again. They stay where they are until they
//! are lost there.

use crate::record::LoadMeasurements;
use crate::schedule::Schedule;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use urd_tools::grpc::channel::Channel;
use urd_tools::grpc::dial::Dial;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::failover::{Failover, NextServer, RETRY_PAUSE, dial_after};
use urd_tools::members;
use urd_tools::runtime::Timer;

const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// A connection with open calls counts as failed after receiving nothing for this long. It exceeds
/// etcd's request timeout of 7 s, so that etcd's more precise error arrives first.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(8);

/// Tracks the last successful response of any thread, and the longest gap between two responses.
#[derive(Debug, Default)]
pub(crate) struct ResponseGaps {
    last_ns: AtomicU64,
    longest_gap_ns: AtomicU64,
}

impl ResponseGaps {
    pub(crate) fn record_response(&self, now_ns: u64) {
        let last_ns = self.last_ns.fetch_max(now_ns, Ordering::Relaxed);
        self.longest_gap_ns.fetch_max(now_ns.saturating_sub(last_ns), Ordering::Relaxed);
    }

    /// The longest time without a successful response in a run that ended at `end_ns`.
    pub(crate) fn longest_gap_ns(&self, end_ns: u64) -> u64 {
        self.longest_gap_ns.load(Ordering::Relaxed).max(self.since_last_ns(end_ns))
    }

    fn since_last_ns(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.last_ns.load(Ordering::Relaxed))
    }
}

/// The endpoints and settings with which `--survive-failover` reconnects after a member has failed.
#[derive(Clone, Debug)]
pub(crate) struct FailoverPlan {
    /// All endpoints to which a connection may fail over, including those that have no connection
    /// at the start.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) dials: Vec<Dial>,
    pub(crate) target_leader: bool,
    /// Whether `--duration` ends the attempts to reconnect. False for a workload that checks the
    /// store after its load.
    pub(crate) ends_with_duration: bool,
    pub(crate) response_gaps: Arc<ResponseGaps>,
    /// Reconnecting stops after this time without a successful response on any connection.
    pub(crate) outage_max: Duration,
}

impl FailoverPlan {
    pub(crate) fn is_outage_too_long(&self, now_ns: u64) -> bool {
        Duration::from_nanos(self.response_gaps.since_last_ns(now_ns)) >= self.outage_max
    }
}

/// Chooses the member to which a thread's lost connections reconnect.
pub(crate) struct MemberChooser {
    pub(crate) plan: FailoverPlan,
    schedule: Arc<Schedule>,
    /// The thread's measurements, which count the failed attempts to connect.
    measurements: Rc<RefCell<LoadMeasurements>>,
    /// When the last search for the leader began, and its result: the leader's index in the list of
    /// endpoints.
    last_search: RefCell<Option<(Instant, Result<usize, String>)>>,
    is_searching: Cell<bool>,
}

impl Failover for MemberChooser {
    /// The leader with `--target-leader`, and else the endpoint after `failed`.
    fn next_server<'a>(&'a self, failed: &'a Dial) -> NextServer<'a> {
        Box::pin(async {
            Ok(if self.plan.target_leader {
                self.plan.dials[self.leader_index().await?].clone()
            } else {
                dial_after(&self.plan.dials, failed)
            })
        })
    }

    /// Tolerates errors until the outage is too long. Counts those that occur during the measured
    /// load.
    fn tolerate(&self, error: &str, tried_for: Duration) -> bool {
        let Some(now_ns) = self.schedule.elapsed_ns() else {
            return tried_for < self.plan.outage_max;
        };
        if self.plan.is_outage_too_long(now_ns) {
            return false;
        }
        self.measurements.borrow_mut().record_tolerated_error(now_ns, error.to_owned());
        true
    }

    fn has_ended(&self) -> bool {
        let now_ns = self.schedule.elapsed_ns().unwrap_or(0);
        self.plan.ends_with_duration && self.schedule.is_duration_over(now_ns)
    }
}

impl MemberChooser {
    pub(crate) fn new(
        plan: FailoverPlan,
        schedule: Arc<Schedule>,
        measurements: Rc<RefCell<LoadMeasurements>>,
    ) -> MemberChooser {
        MemberChooser {
            plan,
            schedule,
            measurements,
            last_search: RefCell::default(),
            is_searching: Cell::new(false),
        }
    }

    /// Finds the leader's index in the list of endpoints. One task queries the members for all
    /// connections of the thread.
    async fn leader_index(&self) -> Result<usize, String> {
        let called_at = Instant::now();
        loop {
            // Use only a search that began after this call: an earlier one may have found the
            // leader that has just failed.
            if let Some((searched_at, search_result)) = &*self.last_search.borrow()
                && *searched_at >= called_at
            {
                return search_result.clone();
            }
            // Wait while another task searches.
            if self.is_searching.replace(true) {
                Timer::new(RETRY_PAUSE / 4).await;
                continue;
            }
            let searched_at = Instant::now();
            let responses = members::statuses(&self.plan.endpoints, STATUS_TIMEOUT).await;
            let leader = members::leader(responses.iter().map(|response| response.as_ref().ok()));
            let search_result = leader.ok_or_else(|| "none of the endpoints is the leader".into());
            self.last_search.replace(Some((searched_at, search_result)));
            self.is_searching.set(false);
        }
    }
}

/// Moves `channel` to another member whenever it has awaited a response and received nothing for
/// [`SILENCE_MAX`]. Returns after the channel is dropped.
pub(crate) async fn leave_silent_members(channel: Weak<Channel>) {
    let mut received_bytes_before = 0;
    let mut silent_since = None;
    loop {
        Timer::new(SILENCE_MAX / 8).await;
        let Some(channel) = channel.upgrade() else { return };
        let received_bytes = channel.bytes_received();
        if received_bytes != received_bytes_before || !channel.awaits_response() {
            silent_since = None;
        }
        received_bytes_before = received_bytes;
        if channel.awaits_response()
            && silent_since.get_or_insert_with(Instant::now).elapsed() >= SILENCE_MAX
        {
            channel.leave(format!("connection lost: silent for {SILENCE_MAX:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_time_without_answers_may_be_at_either_end() {
        let response_gaps = ResponseGaps::default();
        response_gaps.record_response(500);
        assert_eq!(response_gaps.longest_gap_ns(600), 500, "nobody was served at first");
        response_gaps.record_response(700);
        response_gaps.record_response(650);
        assert_eq!(response_gaps.longest_gap_ns(700), 500, "threads may note in any order");
        response_gaps.record_response(1300);
        assert_eq!(response_gaps.longest_gap_ns(1400), 600);
        assert_eq!(response_gaps.longest_gap_ns(5000), 3700, "or to the very end");
    }
}
