//! `--survive-failover`: which errors lead to another member, which member that is, and the longest time without
//! responses.
//!
//! A request with such an error is sent again on a new connection: with `--target-leader` to the new leader, otherwise
//! to the next endpoint. Its latency begins when it was first due, so it includes the outage. A put may be applied
//! twice, as with every client that repeats requests.
//!
//! Connections do not return to an endpoint that works again. They stay where they are until they are lost there.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use urd_tools::grpc::connection::ConnectionError;
use urd_tools::grpc::dial::{Connected, Dial};
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::grpc::status::{CallError, Code};
use urd_tools::grpc::transport::TransportError;
use urd_tools::grpc::unary::UnaryError;
use urd_tools::members;
use urd_tools::runtime::Timer;

/// Pause before a failed request or connection is tried at another member. Short compared with an election.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// A connection with open calls counts as failed after receiving nothing for this long. It exceeds etcd's request timeout of 7 s,
/// so that etcd's more precise error arrives first.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(8);
/// Timeout of a request on a connection that still receives data. Kubernetes' API servers have the same timeout.
pub(crate) const REQUEST_MAX: Duration = Duration::from_secs(60);
/// Reconnecting stops after this time without a successful response on any connection.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Tells whether an error is transient, so that the request may succeed at another member or later.
pub(crate) trait MaybeTransient {
    fn is_transient(&self) -> bool;
}

impl MaybeTransient for CallError {
    /// Whether the member was unavailable, did not process the call, or was disconnected, so that another one may succeed.
    fn is_transient(&self) -> bool {
        const UNAVAILABLE: Code = Code(14);
        match self {
            CallError::Status { code, .. } => *code == UNAVAILABLE,
            CallError::Unprocessed | CallError::Lost(_) => true,
            _ => false,
        }
    }
}

impl MaybeTransient for TransportError {
    /// Whether the connection failed, was lost, or was ended by the server (GOAWAY). A violation of HTTP/2 is not transient.
    fn is_transient(&self) -> bool {
        match self {
            TransportError::Connect { .. } | TransportError::Io(_) | TransportError::Closed => true,
            TransportError::Connection(error) => matches!(error, ConnectionError::Goaway { .. }),
        }
    }
}

impl MaybeTransient for UnaryError {
    /// Whether the call may succeed at another member or later.
    fn is_transient(&self) -> bool {
        match self {
            UnaryError::Transport(error) => error.is_transient(),
            UnaryError::Call(error) => error.is_transient(),
            UnaryError::TimedOut(..) => true,
            _ => false,
        }
    }
}

/// Tracks the last successful response of any thread, and the longest gap between two responses.
#[derive(Debug, Default)]
pub(crate) struct ResponseGaps {
    last_ns: AtomicU64,
    longest_gap_ns: AtomicU64,
}

impl ResponseGaps {
    /// Records a successful response that arrived `now_ns` nanoseconds after the start of the benchmark run.
    pub(crate) fn record_response(&self, now_ns: u64) {
        let last_ns = self.last_ns.fetch_max(now_ns, Ordering::Relaxed);
        self.longest_gap_ns.fetch_max(now_ns.saturating_sub(last_ns), Ordering::Relaxed);
    }

    /// The longest time without a successful response in a run that ended at `end_ns`.
    pub(crate) fn longest_gap_ns(&self, end_ns: u64) -> u64 {
        self.longest_gap_ns.load(Ordering::Relaxed).max(self.since_last_ns(end_ns))
    }

    /// Whether there was no successful response for [`OUTAGE_MAX`].
    pub(crate) fn is_outage_too_long(&self, now_ns: u64) -> bool {
        Duration::from_nanos(self.since_last_ns(now_ns)) >= OUTAGE_MAX
    }

    fn since_last_ns(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.last_ns.load(Ordering::Relaxed))
    }
}

/// The endpoints and settings with which `--survive-failover` reconnects after a member has failed.
#[derive(Clone, Debug)]
pub(crate) struct FailoverPlan {
    /// All endpoints to which a connection may fail over, including those that have no connection at the start.
    pub(crate) endpoints: Vec<(Endpoint, Dial)>,
    pub(crate) target_leader: bool,
    pub(crate) response_gaps: Arc<ResponseGaps>,
}

/// Chooses the member to which a thread's lost connections reconnect.
pub(crate) struct MemberChooser {
    pub(crate) plan: FailoverPlan,
    /// When the last search for the leader began, and its result: the leader's index in the list of endpoints.
    last_search: RefCell<Option<(Instant, Result<usize, String>)>>,
    /// Whether a task is querying the members for the leader. Other tasks wait meanwhile.
    is_searching: Cell<bool>,
}

impl MemberChooser {
    pub(crate) fn new(plan: FailoverPlan) -> MemberChooser {
        MemberChooser { plan, last_search: RefCell::default(), is_searching: Cell::new(false) }
    }

    /// Tries once to connect: to the leader with `--target-leader`, else to the endpoint after the one of `dial`. Sets `dial`
    /// (the address and connection settings) to the endpoint that was tried.
    pub(crate) async fn connect<T>(&self, dial: &mut Dial) -> Result<Connected<T>, String> {
        let index = match self.plan.target_leader {
            true => self.leader_index().await?,
            false => self.endpoint_index_after(dial),
        };
        // The list has pairs of an endpoint and its dial.
        *dial = self.plan.endpoints[index].1.clone();
        dial.connect_briefly().await.map_err(|error| error.to_string())
    }

    /// The index of the failover endpoint after the one of `dial`, round-robin. 0 if `dial` is not in the list.
    fn endpoint_index_after(&self, dial: &Dial) -> usize {
        let endpoints = &self.plan.endpoints;
        let index = endpoints.iter().position(|(_, other)| other.address == dial.address);
        index.map_or(0, |index| (index + 1) % endpoints.len())
    }

    /// Finds the leader's index in the list of endpoints. One task queries the members for all connections of the thread.
    async fn leader_index(&self) -> Result<usize, String> {
        let called_at = Instant::now();
        loop {
            // Use only a search that began after this call: an earlier one may have found the leader that has just failed.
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
            let endpoints: Vec<Endpoint> =
                self.plan.endpoints.iter().map(|(endpoint, _)| endpoint.clone()).collect();
            let responses = members::statuses(&endpoints, STATUS_TIMEOUT).await;
            let leader = members::leader(responses.iter().map(|response| response.as_ref().ok()));
            let search_result = leader.ok_or_else(|| "none of the endpoints is the leader".into());
            self.last_search.replace(Some((searched_at, search_result)));
            self.is_searching.set(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_one_member_lead_to_another() {
        let status =
            |code, message: &str| CallError::Status { code: Code(code), message: message.into() };
        for survived in [
            status(14, "etcdserver: request timed out, possibly due to previous leader failure"),
            status(14, "etcdserver: request timed out"),
            CallError::Lost("connection lost: closed by the server".into()),
            CallError::Unprocessed,
        ] {
            assert!(survived.is_transient(), "{survived}");
        }
        for failure in [
            status(8, "etcdserver: mvcc: database space exceeded"),
            status(15, "etcdserver: corrupt cluster"),
            CallError::Malformed("its content type is not gRPC's"),
        ] {
            assert!(!failure.is_transient(), "{failure}");
        }
        assert!(TransportError::Closed.is_transient());
        let broken = ConnectionError::Protocol("a frame longer than allowed");
        assert!(!TransportError::Connection(broken).is_transient());
    }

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
