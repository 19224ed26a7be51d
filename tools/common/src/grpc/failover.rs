//! Which errors lead to another server, and connecting to that server.

use std::pin::Pin;
use std::time::{Duration, Instant};

use urd_runtime::Timer;

use super::connection::ConnectionError;
use super::dial::{Connected, Dial};
use super::status::{CallError, Code};
use super::transport::TransportError;
use super::unary::UnaryError;

/// Pause before another server is tried. Short compared with an election.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A search for the server to try next.
pub type NextServer<'a> = Pin<Box<dyn Future<Output = Result<Dial, String>> + 'a>>;

/// Decides where a channel connects after its server has failed, and for how long it tries.
pub trait Failover {
    /// Chooses the server to try after `failed`. An error counts as a failed attempt to connect.
    fn next_server<'a>(&'a self, failed: &'a Dial) -> NextServer<'a>;

    /// Receives the error of an attempt to connect, `tried_for` after the first one began. Returns
    /// whether to make another.
    fn tolerate(&self, error: &str, tried_for: Duration) -> bool;

    /// Whether the channel's owner needs no further connection.
    fn has_ended(&self) -> bool {
        false
    }
}

/// Tries `dials` in turn, for `timeout` after each loss.
pub(super) struct RoundRobin {
    pub(super) dials: Vec<Dial>,
    pub(super) timeout: Duration,
}

impl Failover for RoundRobin {
    fn next_server<'a>(&'a self, failed: &'a Dial) -> NextServer<'a> {
        Box::pin(async { Ok(dial_after(&self.dials, failed)) })
    }

    fn tolerate(&self, _: &str, tried_for: Duration) -> bool {
        tried_for < self.timeout
    }
}

/// The server after `dial` in `dials`, round-robin, without repeated addresses. The first one if
/// `dial` is not in the list.
pub fn dial_after(dials: &[Dial], dial: &Dial) -> Dial {
    let first_index = |dial: &Dial| dials.iter().position(|other| other.address == dial.address);
    let next = dials.iter().find(|other| first_index(other) > first_index(dial));
    next.unwrap_or(&dials[0]).clone()
}

/// Tries the servers that `failover` chooses until one accepts a connection. Sets `dial`, the
/// failed server, to that one.
pub(super) async fn connect_elsewhere<T>(
    failover: &dyn Failover,
    dial: &mut Dial,
) -> Result<Connected<T>, CallError> {
    let begin = Instant::now();
    while !failover.has_ended() {
        let attempt = async {
            *dial = failover.next_server(dial).await?;
            dial.connect_briefly().await.map_err(|error| error.to_string())
        };
        match attempt.await {
            Err(error) if failover.tolerate(&error, begin.elapsed()) => {}
            connected => return connected.map_err(CallError::Lost),
        }
        Timer::new(RETRY_PAUSE).await;
    }
    Err(CallError::FailoverEnded)
}

/// Tells whether an error is transient, so that the request may succeed at another member or later.
pub trait MaybeTransient {
    fn is_transient(&self) -> bool;
}

impl MaybeTransient for CallError {
    fn is_transient(&self) -> bool {
        const UNAVAILABLE: Code = Code(14);
        match self {
            // etcd drops proposals during a transfer of leadership, with the code `Unknown`.
            CallError::Status { code, message } => {
                *code == UNAVAILABLE || message == "raft proposal dropped"
            }
            CallError::Unprocessed | CallError::Lost(_) | CallError::FailoverEnded => true,
            _ => false,
        }
    }
}

impl MaybeTransient for TransportError {
    fn is_transient(&self) -> bool {
        match self {
            TransportError::Connect { .. } | TransportError::Io(_) | TransportError::Closed => true,
            TransportError::Connection(error) => matches!(error, ConnectionError::Goaway { .. }),
        }
    }
}

impl MaybeTransient for UnaryError {
    fn is_transient(&self) -> bool {
        match self {
            UnaryError::Transport(error) => error.is_transient(),
            UnaryError::Call(error) => error.is_transient(),
            UnaryError::TimedOut(..) => true,
            _ => false,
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
            status(2, "raft proposal dropped"),
            CallError::Lost("connection lost: closed by the server".into()),
            CallError::Unprocessed,
        ] {
            assert!(survived.is_transient(), "{survived}");
        }
        for failure in [
            status(8, "etcdserver: mvcc: database space exceeded"),
            status(15, "etcdserver: corrupt cluster"),
            CallError::Protocol("protocol error by the server: GOAWAY too short".into()),
            CallError::Malformed("its content type is not gRPC's"),
        ] {
            assert!(!failure.is_transient(), "{failure}");
        }
        assert!(TransportError::Closed.is_transient());
        let broken = ConnectionError::Protocol("a frame longer than allowed");
        assert!(!TransportError::Connection(broken).is_transient());
    }
}
