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
pub(crate) const PAUSE: Duration = Duration::from_millis(20);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// A connection with open calls counts as failed after receiving nothing for this long. It exceeds etcd's request timeout of 7 s,
/// so that etcd's more precise error arrives first.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(8);
/// Timeout of a request on a connection that still receives data. Kubernetes' API servers have the same timeout.
pub(crate) const REQUEST_MAX: Duration = Duration::from_secs(60);
/// Reconnecting stops after this time without a successful response on any connection.
pub(crate) const HOPELESS_AFTER: Duration = Duration::from_secs(60);

/// Tells whether an error is transient, so that the request may succeed at another member or later.
pub(crate) trait TryElsewhere {
    fn means_try_elsewhere(&self) -> bool;
}

impl TryElsewhere for CallError {
    fn means_try_elsewhere(&self) -> bool {
        const UNAVAILABLE: Code = Code(14);
        match self {
            CallError::Status { code, .. } => *code == UNAVAILABLE,
            CallError::Unprocessed | CallError::Lost(_) => true,
            _ => false,
        }
    }
}

impl TryElsewhere for TransportError {
    fn means_try_elsewhere(&self) -> bool {
        match self {
            TransportError::Connect { .. } | TransportError::Io(_) | TransportError::Closed => true,
            TransportError::Connection(error) => matches!(error, ConnectionError::Goaway { .. }),
        }
    }
}

impl TryElsewhere for UnaryError {
    fn means_try_elsewhere(&self) -> bool {
        match self {
            UnaryError::Transport(error) => error.means_try_elsewhere(),
            UnaryError::Call(error) => error.means_try_elsewhere(),
            UnaryError::TimedOut(..) => true,
            _ => false,
        }
    }
}

/// Tracks the last successful response of any thread, and the longest gap between two responses.
#[derive(Debug, Default)]
pub(crate) struct Served {
    last_ns: AtomicU64,
    longest_without_ns: AtomicU64,
}

impl Served {
    /// Records a successful response that arrived `now_ns` nanoseconds after the start of the benchmark run.
    pub(crate) fn record(&self, now_ns: u64) {
        let last_ns = self.last_ns.fetch_max(now_ns, Ordering::Relaxed);
        self.longest_without_ns.fetch_max(now_ns.saturating_sub(last_ns), Ordering::Relaxed);
    }

    /// The longest time without a successful response in a run that ended at `end_ns`.
    pub(crate) fn longest_without_ns(&self, end_ns: u64) -> u64 {
        self.longest_without_ns.load(Ordering::Relaxed).max(self.since_last_ns(end_ns))
    }

    /// Whether there was no successful response for [`HOPELESS_AFTER`].
    pub(crate) fn is_hopeless(&self, now_ns: u64) -> bool {
        Duration::from_nanos(self.since_last_ns(now_ns)) >= HOPELESS_AFTER
    }

    fn since_last_ns(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.last_ns.load(Ordering::Relaxed))
    }
}

/// The endpoints and settings with which `--survive-failover` reconnects after a member has failed.
#[derive(Clone, Debug)]
pub(crate) struct FailoverPlan {
    /// All endpoints to which a connection may fail over, including those that have no connection at the start.
    pub(crate) places: Vec<(Endpoint, Dial)>,
    pub(crate) target_leader: bool,
    pub(crate) served: Arc<Served>,
}

/// Chooses the member to which a thread's lost connections reconnect.
pub(crate) struct MemberChooser {
    pub(crate) plan: FailoverPlan,
    /// When the last search for the leader began, and its result: the leader's index in the list of endpoints.
    leader: RefCell<Option<(Instant, Result<usize, String>)>>,
    /// Whether a task is querying the members for the leader. Other tasks wait meanwhile.
    asking: Cell<bool>,
}

impl MemberChooser {
    pub(crate) fn new(plan: FailoverPlan) -> MemberChooser {
        MemberChooser { plan, leader: RefCell::default(), asking: Cell::new(false) }
    }

    /// Tries once to connect: to the leader with `--target-leader`, else to the endpoint after `dial`'s in `plan.places`.
    /// Sets `dial` to the endpoint that was tried.
    pub(crate) async fn connect<T>(&self, dial: &mut Dial) -> Result<Connected<T>, String> {
        let place = match self.plan.target_leader {
            true => self.leader().await?,
            false => self.place_after(dial),
        };
        *dial = self.plan.places[place].1.clone();
        dial.connect_briefly().await.map_err(|error| error.to_string())
    }

    fn place_after(&self, dial: &Dial) -> usize {
        let places = &self.plan.places;
        let place = places.iter().position(|(_, other)| other.address == dial.address);
        place.map_or(0, |place| (place + 1) % places.len())
    }

    /// Finds the leader's index in the list of endpoints. One task queries the members for all connections of the thread.
    async fn leader(&self) -> Result<usize, String> {
        let wanted = Instant::now();
        loop {
            if let Some((asked, found)) = &*self.leader.borrow()
                && *asked >= wanted
            {
                return found.clone();
            }
            if self.asking.replace(true) {
                Timer::new(PAUSE / 4).await;
                continue;
            }
            let asked = Instant::now();
            let endpoints: Vec<Endpoint> =
                self.plan.places.iter().map(|(endpoint, _)| endpoint.clone()).collect();
            let responses = members::statuses(&endpoints, STATUS_TIMEOUT).await;
            let leader = members::leader(responses.iter().map(|response| response.as_ref().ok()));
            let found = leader.ok_or_else(|| "none of the endpoints is the leader".into());
            self.leader.replace(Some((asked, found)));
            self.asking.set(false);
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
            assert!(survived.means_try_elsewhere(), "{survived}");
        }
        for failure in [
            status(8, "etcdserver: mvcc: database space exceeded"),
            status(15, "etcdserver: corrupt cluster"),
            CallError::Malformed("its content type is not gRPC's"),
        ] {
            assert!(!failure.means_try_elsewhere(), "{failure}");
        }
        assert!(TransportError::Closed.means_try_elsewhere());
        let broken = ConnectionError::Protocol("a frame longer than allowed");
        assert!(!TransportError::Connection(broken).means_try_elsewhere());
    }

    #[test]
    fn longest_time_without_answers_may_be_at_either_end() {
        let served = Served::default();
        served.record(500);
        assert_eq!(served.longest_without_ns(600), 500, "nobody was served at first");
        served.record(700);
        served.record(650);
        assert_eq!(served.longest_without_ns(700), 500, "threads may note in any order");
        served.record(1300);
        assert_eq!(served.longest_without_ns(1400), 600);
        assert_eq!(served.longest_without_ns(5000), 3700, "or to the very end");
    }
}
