//! The connection to one of a cluster's endpoints: selection, new logins, and failover.
//!
//! All calls use the current connection. If there is none, the endpoints are tried in turn. A
//! request whose token is refused is sent again with a new token. If the connection breaks during a
//! read, the next endpoint gets the read. A write is not sent again, because it may have been
//! carried out.
//!
//! [`Client`](crate::Client) and `urdctl` differ in a [`Policy`] and in their [`Timeout`]:
//!
//! | | `Client` | `urdctl` |
//! |---|---|---|
//! | learners, and members without a leader | skipped | used: an operator must reach them |
//! | the timeout limits | the whole call | each attempt |
//! | a read is repeated | until the deadline, also after a temporary error | once for each endpoint |

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use tokio::sync::Mutex;
use tonic::{Code, Status};

use crate::call::{EndpointConnection, is_broken, needs_login};
use crate::gate::ResponseGate;
use crate::raw::Raw;

/// Maximum number of logins for one request. Every change to users or roles requires a new login.
const LOGINS_MAX: usize = 10;
/// An auth token older than this is renewed before a stream opens. etcd would open the stream with
/// an expired token, and then reject the requests on it.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(5);
/// As in etcdctl, a call with a timeout below this fails before its request is sent. It is the
/// resolution of tokio's timers.
const TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// Which endpoints a client accepts, how it logs in, and how it reports failures.
// The futures stay on one thread, so they need not be `Send`.
#[allow(async_fn_in_trait)]
pub trait Policy {
    type Target: Clone;
    type Error;
    /// Pause after all endpoints have failed, and before a refused read is repeated.
    const PAUSE: Duration;

    /// The endpoints in the order in which to try them. Not empty.
    fn targets(&self) -> Vec<Self::Target>;

    /// Opens a usable connection to the endpoint `target`, within the dial timeout.
    async fn dial(
        &self,
        target: &Self::Target,
    ) -> Result<EndpointConnection<Self::Target>, Unusable<Self::Error>>;

    /// Runs before `link` becomes the current connection, and may log in on it or refuse it.
    /// `skipped` lists the endpoints that were tried first, with their errors; it is empty after
    /// the first round of attempts.
    async fn accept(
        &self,
        link: &mut EndpointConnection<Self::Target>,
        skipped: &[(Self::Target, String)],
    ) -> Result<(), Self::Error>;

    /// The error if no endpoint can be used in time. `reasons` has each endpoint's failure, or is
    /// empty until all were tried.
    fn unreachable(&self, reasons: &[(Self::Target, String)]) -> Self::Error;

    fn has_password(&self) -> bool;

    /// Requests a token, within a timeout. `None` without a user, or if authentication is not
    /// enabled.
    async fn log_in(
        &self,
        link: &EndpointConnection<Self::Target>,
    ) -> Result<Option<Bytes>, Unusable<Self::Error>>;

    /// The cause of a failed call, for messages.
    fn reason(&self, link: &EndpointConnection<Self::Target>, status: &Status) -> String;

    /// Whether the member has refused the request and changed nothing, so that the next endpoint
    /// should get it.
    fn needs_other_endpoint(&self, _status: &Status) -> bool {
        false
    }

    /// Runs when the client gives up its current connection.
    fn report_leaving(&self, _link: &EndpointConnection<Self::Target>, _reason: &str) {}

    /// Decides whether to repeat a read whose connection has broken `breaks` times so far. An error
    /// ends the call instead.
    fn check_repeat(
        &self,
        _link: &EndpointConnection<Self::Target>,
        _reason: &str,
        _breaks: usize,
    ) -> Result<(), Self::Error> {
        Ok(())
    }
}

/// Why there is no connection to an endpoint.
pub enum Unusable<E> {
    /// This endpoint has failed for the given reason. Another endpoint may work.
    Endpoint(String),
    /// An error that ends the call without trying other endpoints, for example a wrong password.
    Refused(E),
}

/// Why a call has no response.
pub enum CallFailure<P: Policy> {
    /// The policy gave up, for example because no endpoint is reachable.
    Ended(P::Error),
    /// The server has responded with this error.
    Refused(Status),
    /// No response arrived in time on this link. The request may have been carried out.
    TimedOut(Box<EndpointConnection<P::Target>>),
    /// The connection broke for this reason during a write, which may have been carried out.
    Broken(P::Target, String),
}

/// How long a call may take.
#[derive(Clone, Copy)]
pub enum Timeout {
    /// One deadline for all attempts, including connecting. Until then, a read is also repeated
    /// after a temporary error.
    Deadline(Instant),
    /// Connecting ends once all endpoints have failed and `connect` has passed. `response` limits
    /// each attempt of a call.
    Each { connect: Duration, response: Option<Duration> },
}

impl Timeout {
    /// Runs one attempt of a call. `None` if it times out.
    pub async fn limit<T>(self, attempt: impl Future<Output = T>) -> Option<T> {
        match self {
            Timeout::Deadline(deadline) => run_until(deadline, attempt).await,
            Timeout::Each { response: None, .. } => Some(attempt.await),
            Timeout::Each { response: Some(limit), .. } if limit < TIMEOUT_MIN => None,
            Timeout::Each { response: Some(limit), .. } => {
                tokio::time::timeout(limit, attempt).await.ok()
            }
        }
    }
}

pub(crate) async fn run_until<T>(deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout_at(deadline.into(), work).await.ok()
}

/// A connection to one of a cluster's endpoints, which moves to the next one on failure. The tasks
/// of one thread share it.
pub struct Failover<P: Policy> {
    pub policy: P,
    /// Index of the connected endpoint, or of the one to try first, modulo the number of endpoints.
    endpoint_index: Cell<usize>,
    current: RefCell<Option<EndpointConnection<P::Target>>>,
    /// Number of connections so far, which is also the serial number of the newest one.
    connection_count: Cell<u64>,
    /// Held during a connection attempt or a login, so that waiting calls share its result.
    connect_lock: Mutex<()>,
    /// Each endpoint's connection error, from the last time that all endpoints failed. Cleared once
    /// one is connected.
    connect_errors: RefCell<Vec<(P::Target, String)>>,
}

impl<P: Policy> Failover<P> {
    pub fn new(policy: P) -> Self {
        Failover {
            policy,
            endpoint_index: Cell::new(0),
            current: RefCell::default(),
            connection_count: Cell::new(0),
            connect_lock: Mutex::default(),
            connect_errors: RefCell::default(),
        }
    }

    /// Makes a unary call. Set `is_read` if the request changes nothing, so that it is safe to
    /// retry.
    pub async fn call<A: Message + Default>(
        &self,
        timeout: Timeout,
        path: &'static str,
        is_read: bool,
        request: &impl Message,
    ) -> Result<A, CallFailure<P>> {
        // Box the retry loop, so that it is not inlined into the future of each gRPC method.
        let called: Pin<Box<dyn Future<Output = _>>> =
            Box::pin(self.call_raw(timeout, path, is_read, Raw::from_message(request), None));
        called.await?.decode_response().map_err(CallFailure::Refused)
    }

    pub(crate) async fn call_raw(
        &self,
        timeout: Timeout,
        path: &'static str,
        is_read: bool,
        request: Raw,
        gate: Option<&ResponseGate>,
    ) -> Result<Raw, CallFailure<P>> {
        let mut login_count = 0;
        let mut broken_connections = 0;
        loop {
            let link = self.connection(timeout).await.map_err(CallFailure::Ended)?;
            let outcome =
                timeout.limit(link.unary_raw(path, &link.metadata, request.clone(), gate)).await;
            let status = match outcome {
                Some(Ok(response)) => return Ok(response),
                Some(Err(status)) => status,
                None => return Err(CallFailure::TimedOut(Box::new(link))),
            };
            if needs_login(status.message(), self.policy.has_password()) && login_count < LOGINS_MAX
            {
                login_count += 1;
                self.renew_token(&link).await.map_err(CallFailure::Ended)?;
            } else if self.policy.needs_other_endpoint(&status) {
                self.leave(&link, status.message());
            } else if is_broken(&status) {
                let reason = self.policy.reason(&link, &status);
                self.leave(&link, &reason);
                if !is_read {
                    return Err(CallFailure::Broken(link.target, reason));
                }
                broken_connections += 1;
                self.policy
                    .check_repeat(&link, &reason, broken_connections)
                    .map_err(CallFailure::Ended)?;
            } else {
                // A read may be repeated after a temporary error, such as "leader changed".
                let is_temporary = is_read && status.code() == Code::Unavailable;
                if is_temporary && let Timeout::Deadline(deadline) = timeout {
                    tokio::time::sleep(P::PAUSE).await;
                    if Instant::now() < deadline {
                        continue;
                    }
                }
                return Err(CallFailure::Refused(status));
            }
        }
    }

    /// The current connection, or a new one to the first endpoint that works.
    pub async fn connection(
        &self,
        timeout: Timeout,
    ) -> Result<EndpointConnection<P::Target>, P::Error> {
        if let Some(link) = &*self.current.borrow() {
            return Ok(link.clone());
        }
        match timeout {
            Timeout::Deadline(deadline) => run_until(deadline, self.connect(Duration::MAX))
                .await
                .unwrap_or_else(|| Err(self.unreachable_error())),
            Timeout::Each { connect, .. } => self.connect(connect).await,
        }
    }

    fn unreachable_error(&self) -> P::Error {
        self.policy.unreachable(&self.connect_errors.borrow())
    }

    /// Like [`Self::connection`], but renews a token that is older than `TOKEN_AGE_MAX`.
    pub async fn connection_for_stream(
        &self,
        timeout: Timeout,
    ) -> Result<EndpointConnection<P::Target>, P::Error> {
        let link = self.connection(timeout).await?;
        if link.metadata.token.is_none() || link.token_set_at.elapsed() <= TOKEN_AGE_MAX {
            return Ok(link);
        }
        self.renew_token(&link).await?;
        self.connection(timeout).await
    }

    /// Tries the endpoints in turn until one connects. Fails if a login is refused, or once all
    /// endpoints have failed and `timeout` has passed.
    async fn connect(&self, timeout: Duration) -> Result<EndpointConnection<P::Target>, P::Error> {
        let started_at = Instant::now();
        let _connecting = self.connect_lock.lock().await;
        if let Some(link) = &*self.current.borrow() {
            return Ok(link.clone());
        }
        let mut is_first_round = true;
        loop {
            let targets = self.policy.targets();
            let first_index = self.endpoint_index.get();
            let mut errors = Vec::new();
            for index in (first_index..first_index + targets.len()).map(|nth| nth % targets.len()) {
                // Advance before dialing: if the call ends during this attempt, the next call
                // begins with the next endpoint.
                self.endpoint_index.set(index + 1);
                match self.policy.dial(&targets[index]).await {
                    Ok(link) => {
                        let skipped = if is_first_round { &errors[..] } else { &[] };
                        return self.make_current(index, link, skipped).await;
                    }
                    Err(Unusable::Refused(error)) => return Err(error),
                    Err(Unusable::Endpoint(reason)) => {
                        errors.push((targets[index].clone(), reason))
                    }
                }
            }
            // Keep the errors for the message of a call that times out.
            self.connect_errors.replace(errors);
            if started_at.elapsed() >= timeout {
                return Err(self.unreachable_error());
            }
            is_first_round = false;
            tokio::time::sleep(P::PAUSE).await;
        }
    }

    async fn make_current(
        &self,
        index: usize,
        mut link: EndpointConnection<P::Target>,
        skipped: &[(P::Target, String)],
    ) -> Result<EndpointConnection<P::Target>, P::Error> {
        self.policy.accept(&mut link, skipped).await?;
        self.connection_count.set(self.connection_count.get() + 1);
        link.serial_number = self.connection_count.get();
        self.endpoint_index.set(index);
        self.connect_errors.borrow_mut().clear();
        self.current.replace(Some(link.clone()));
        Ok(link)
    }

    /// Logs in again to replace the auth token of `link`, unless another call has already replaced
    /// the token or the connection. Gives up the connection if its endpoint cannot serve the login.
    async fn renew_token(&self, link: &EndpointConnection<P::Target>) -> Result<(), P::Error> {
        let _connecting = self.connect_lock.lock().await;
        let has_same_token = |it: &EndpointConnection<P::Target>| {
            it.serial_number == link.serial_number && it.token_set_at == link.token_set_at
        };
        if !self.current.borrow().as_ref().is_some_and(has_same_token) {
            return Ok(());
        }
        match self.policy.log_in(link).await {
            Ok(token) => {
                if let Some(current) = self.current.borrow_mut().as_mut() {
                    current.set_token(token);
                }
            }
            Err(Unusable::Endpoint(reason)) => self.leave(link, &reason),
            Err(Unusable::Refused(error)) => return Err(error),
        }
        Ok(())
    }

    /// Gives up the connection, unless another call has already done so. The next call connects to
    /// the next endpoint.
    pub fn leave(&self, link: &EndpointConnection<P::Target>, reason: &str) {
        if self
            .current
            .borrow()
            .as_ref()
            .is_some_and(|current| current.serial_number == link.serial_number)
        {
            self.policy.report_leaving(link, reason);
            self.advance();
        }
    }

    /// Drops the connection, so that the next call connects to the next endpoint. Does nothing
    /// without a connection, so that no endpoint is skipped.
    pub fn advance(&self) {
        if self.current.take().is_some() {
            self.endpoint_index.set(self.endpoint_index.get() + 1);
        }
    }

    /// Makes the next call connect again, first to the same endpoint.
    pub(crate) fn disconnect(&self) {
        self.current.take();
    }

    /// The connected endpoint, or the one that the next call tries first.
    pub fn target(&self) -> P::Target {
        let mut targets = self.policy.targets();
        targets.swap_remove(self.endpoint_index.get() % targets.len())
    }
}
