//! A connection to one of the endpoints, with failover.
//!
//! It uses tonic with the messages of `urd-proto`. The `etcd-client` crate keeps its messages private, and `-w json`,
//! `fields` and `protobuf` have to print whole messages. It also has no `RangeStream`, and does not report which
//! endpoint has failed.
//!
//! **Failover.** Endpoints are tried in order. Each that cannot be reached is reported on standard error. With several
//! endpoints, one must also respond to a first request, as a paused process still accepts connections. If the
//! connection breaks during a read, the next endpoint gets the read. A change is not repeated: its outcome is unknown,
//! and the error says so. A request with a response is not repeated either, with one exception: if the token was
//! refused because it has expired or is older than the newest change of users and roles, the request is sent again with
//! a new token.
//!
//! [`urd_client::failover`] carries this out, with the messages and timeouts of [`CommandPolicy`].

use std::cell::Cell;
use std::error::Error as _;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::{Code, Status, Streaming};
use urd_client::Timing;
use urd_client::call::{self, Metadata, is_broken};
use urd_client::connect::Connector;
use urd_client::failover::{CallFailure, Failover, Policy, Timeout, Unusable};
use urd_proto::etcdserverpb as pb;
use urd_tools::grpc;
use urd_tools::login::ClientCredentials;
use urd_tools::target::EndpointTarget;
use urd_tools::tls::{ClientTls, Encryption, HTTP_2, first_cause};

use super::global::Global;
use super::methods::{Effect, Method};
use crate::failure::Failure;
use crate::go;

const REQUEST_BYTES_MAX: usize = 2 << 20;
const ANSWER_BYTES_MAX: usize = i32::MAX as usize;
/// Shortest interval of keepalive pings. gRPC servers end connections that ping more often.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// A connection, with its endpoint as the user wrote it.
type Link = call::EndpointConnection<String>;

/// A client of a cluster.
pub(crate) struct Client(Failover<CommandPolicy>);

/// The endpoints, credentials, timeouts and limits with which a command connects and fails over.
#[derive(Clone)]
struct CommandPolicy {
    endpoints: Vec<String>,
    tls: ClientTls,
    credentials: ClientCredentials,
    timing: Timing,
    command_timeout: Duration,
    request_bytes_max: usize,
    answer_bytes_max: usize,
    debug: bool,
    /// The server has responded on the current connection.
    answered: Cell<bool>,
    /// Whether an endpoint that does not respond gives a warning.
    warns: Cell<bool>,
}

impl Client {
    pub(crate) fn new(global: &Global) -> Result<Client, Failure> {
        Client::to(global, global.endpoints()?, global.tls(HTTP_2)?, global.credentials()?)
    }

    /// A client for other endpoints than those of the flags.
    pub(crate) fn to(
        global: &Global,
        endpoints: Vec<String>,
        tls: ClientTls,
        credentials: ClientCredentials,
    ) -> Result<Client, Failure> {
        let endpoints: Vec<String> = endpoints
            .iter()
            .map(|endpoint| endpoint.trim().to_owned())
            .filter(|endpoint| !endpoint.is_empty())
            .collect();
        if endpoints.is_empty() {
            return Err(Failure::bad_arguments(
                "no endpoint is given; --endpoints takes HOST:PORT,...",
            ));
        }
        for endpoint in &endpoints {
            target(endpoint)?;
        }
        let or = |value: usize, default: usize| if value == 0 { default } else { value };
        Ok(Client(Failover::new(CommandPolicy {
            endpoints,
            tls,
            credentials,
            timing: Timing {
                dial_timeout: global.dial_timeout,
                keepalive_interval: global.keepalive_time.max(KEEPALIVE_TIME_MIN),
                keepalive_timeout: global.keepalive_timeout,
            },
            command_timeout: global.short_timeout(),
            request_bytes_max: or(global.max_request_bytes, REQUEST_BYTES_MAX),
            answer_bytes_max: or(global.max_recv_bytes, ANSWER_BYTES_MAX),
            debug: global.debug,
            answered: Cell::new(false),
            warns: Cell::new(true),
        })))
    }

    /// A client with the same settings that connects only to `endpoint`.
    pub(crate) fn only(&self, endpoint: &str) -> Result<Client, Failure> {
        target(endpoint)?;
        let endpoints = vec![endpoint.to_owned()];
        Ok(Client(Failover::new(CommandPolicy { endpoints, ..self.0.policy.clone() })))
    }

    /// A client that connects only to the learner at `endpoint`. A learner serves no login, so it gets this client's token.
    pub(crate) async fn only_learner(&self, endpoint: &str) -> Result<Client, Failure> {
        target(endpoint)?;
        let link = self.0.link_for_stream(self.0.policy.timeout(None)).await?;
        let credentials = match &link.metadata.token {
            Some(token) => {
                ClientCredentials::Token(String::from_utf8_lossy(token).into_owned().into())
            }
            None => ClientCredentials::None,
        };
        let endpoints = vec![endpoint.to_owned()];
        Ok(Client(Failover::new(CommandPolicy { endpoints, credentials, ..self.0.policy.clone() })))
    }

    pub(crate) fn credentials(&self) -> &ClientCredentials {
        &self.0.policy.credentials
    }

    pub(crate) fn endpoints(&self) -> &[String] {
        &self.0.policy.endpoints
    }

    /// Makes a unary gRPC call, limited by `--command-timeout`.
    pub(crate) async fn call<Q, A>(&self, method: &Method<Q, A>, request: &Q) -> Result<A, Failure>
    where
        Q: Message + Clone + Default + 'static,
        A: Message + Default + 'static,
    {
        self.call_within(Some(self.0.policy.command_timeout), method, request).await
    }

    pub(crate) async fn call_within<Q, A>(
        &self,
        timeout: Option<Duration>,
        method: &Method<Q, A>,
        request: &Q,
    ) -> Result<A, Failure>
    where
        Q: Message + Clone + Default + 'static,
        A: Message + Default + 'static,
    {
        self.check_size(request)?;
        let policy = &self.0.policy;
        let effect = method.effect;
        let called =
            self.0.call(policy.timeout(timeout), method.path, effect == Effect::Read, request);
        let response = called.await.map_err(|failed| failure_of(failed, timeout, effect))?;
        policy.answered.set(true);
        Ok(response)
    }

    /// Opens a stream in both directions. `leader`: the stream requires a leader, as etcdctl does for watches.
    pub(crate) async fn stream<Q, A>(
        &self,
        method: &Method<Q, A>,
        requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
        leader: bool,
    ) -> Result<Streaming<A>, BrokenStream>
    where
        Q: Message + Default + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        let link = self.0.link_for_stream(self.0.policy.timeout(None)).await;
        let link = link.map_err(BrokenStream::Unreachable)?;
        let metadata = Metadata { needs_leader: leader, ..link.metadata.clone() };
        let opened = link.streaming(method.path, &metadata, requests).await;
        opened.map_err(|status| {
            if is_broken(&status) {
                self.disconnect();
            }
            BrokenStream::Status(link.target, status)
        })
    }

    /// Ends the warnings about endpoints that do not respond.
    pub(crate) fn expect_failovers(&self) {
        self.0.policy.warns.set(false);
    }

    /// Drops the connection, so that the next call connects to the next of this client's endpoints.
    pub(crate) fn disconnect(&self) {
        self.0.advance();
    }

    /// The connected endpoint. Without a connection, the endpoint that is tried first.
    pub(crate) fn endpoint(&self) -> String {
        self.0.target()
    }

    fn check_size(&self, request: &impl Message) -> Result<(), Failure> {
        let length = request.encoded_len();
        let most = self.0.policy.request_bytes_max;
        if length <= most {
            return Ok(());
        }
        Err(Failure::error(format!(
            "rpc error: code = ResourceExhausted desc = trying to send message larger than max ({length} vs. {most})"
        )))
    }
}

impl CommandPolicy {
    fn warn(&self, text: &str) {
        if self.warns.get() {
            eprintln!("warning: {text}");
        }
    }

    fn timeout(&self, response: Option<Duration>) -> Timeout {
        Timeout::Each { connect: self.timing.dial_timeout, response }
    }

    /// A hint to append to a connection error, empty if the server has responded. A server that requires TLS or a client
    /// certificate may end a connection without a reason.
    fn advice_on_tls(&self, endpoint: &str) -> &'static str {
        let is_plain = |target: EndpointTarget| matches!(self.encryption(&target), Ok(None));
        match (self.answered.get(), endpoint.parse().is_ok_and(is_plain)) {
            (true, _) => "",
            (false, true) => "; if the server speaks TLS, write https:// before its address",
            (false, false) => "; if the server wants a certificate, name one with --cert and --key",
        }
    }

    fn encryption(&self, target: &EndpointTarget) -> Result<Option<Encryption>, String> {
        let first = self.endpoints.first().and_then(|first| first.parse().ok());
        let encryption = self.tls.encryption(target, first.as_ref().unwrap_or(target));
        encryption.map_err(|error| error.to_string())
    }

    /// The token for later calls. `None` without a user, or if authentication is disabled.
    async fn token(&self, link: &Link) -> Result<Option<Bytes>, Failure> {
        let (name, password) = match &self.credentials {
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => return Ok(None),
            ClientCredentials::Token(token) => return Ok(Some(token.reveal().to_owned().into())),
            ClientCredentials::Password { user, password } => {
                (user.clone(), password.reveal().to_owned())
            }
        };
        let asked = log_in(link, &name, &password);
        let timeout = Some(self.command_timeout);
        match self.timeout(timeout).limit(asked).await {
            Some(token) => token.map_err(|status| Failure::connection(error_text(&status))),
            None => Err(no_answer(&link.target, timeout, Effect::Read)),
        }
    }

    /// Connects to an endpoint, without a timeout.
    async fn open(&self, endpoint: &str) -> Result<Link, String> {
        let target = endpoint.parse::<EndpointTarget>().map_err(|error| error.to_string())?;
        let connector = Connector::new(target.server.clone(), self.encryption(&target)?);
        let settings = connector.endpoint(self.timing)?;
        let channel = connector.channel(settings).await;
        let channel = channel.map_err(|error| first_cause(&error))?;
        let link = Link::new(endpoint.to_owned(), channel, self.answer_bytes_max);
        if self.endpoints.len() == 1 {
            return Ok(link);
        }
        // Of several endpoints, accept only one that responds. An error from the server counts as a response.
        match link.sheds_clients().await {
            Ok(true) => Err("it sends its clients to the other members".to_owned()),
            Err(status) if is_broken(&status) => Err(reason(&status)),
            Ok(false) | Err(_) => Ok(link),
        }
    }
}

impl Policy for CommandPolicy {
    type Target = String;
    type Error = Failure;
    const PAUSE: Duration = Duration::from_millis(100);

    fn targets(&self) -> Vec<String> {
        self.endpoints.clone()
    }

    async fn dial(&self, endpoint: &String) -> Result<Link, Unusable<Failure>> {
        let time = self.timing.dial_timeout;
        let opened = tokio::time::timeout(time, self.open(endpoint)).await;
        let too_late = |_| Err(format!("no response within {}", go::GoDuration(time)));
        opened.unwrap_or_else(too_late).map_err(Unusable::Endpoint)
    }

    async fn accept(&self, link: &mut Link, skipped: &[(String, String)]) -> Result<(), Failure> {
        for skipped in skipped {
            self.warn(&format!("{}; going on with {}", unreachable_text(skipped), link.target));
        }
        if self.debug {
            eprintln!("debug: connected to {}", link.target);
        }
        self.answered.set(false);
        let token = self.token(link).await?;
        link.set_token(token);
        Ok(())
    }

    fn unreachable(&self, reasons: &[(String, String)]) -> Failure {
        let reasons: Vec<String> = reasons.iter().map(unreachable_text).collect();
        Failure::error(format!("no endpoint can be reached: {}", reasons.join(", "))).transient()
    }

    fn has_password(&self) -> bool {
        matches!(self.credentials, ClientCredentials::Password { .. })
    }

    async fn log_in(&self, link: &Link) -> Result<Option<Bytes>, Unusable<Failure>> {
        self.token(link).await.map_err(Unusable::Refused)
    }

    fn reason(&self, link: &Link, status: &Status) -> String {
        reason(status) + self.advice_on_tls(&link.target)
    }

    fn check_repeat(&self, link: &Link, reason: &str, breaks: usize) -> Result<(), Failure> {
        self.warn(&format!("{} does not respond ({reason})", link.target));
        if breaks < self.endpoints.len() {
            return Ok(());
        }
        Err(Failure::error(format!("no endpoint responds: {}", self.endpoints.join(", "))))
    }
}

/// Logs in. If a password with a line break at its end is refused, tries it without: a variable that Kubernetes takes from a
/// Secret keeps the line break that `--initial-root-password-file` drops.
async fn log_in(link: &Link, name: &str, password: &str) -> Result<Option<Bytes>, Status> {
    let attempt = |password: &str| {
        link.authenticate(pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        })
    };
    let line = password.trim_end_matches(['\r', '\n']);
    match attempt(password).await {
        Err(status) if line != password && status.code() == Code::InvalidArgument => {
            attempt(line).await
        }
        outcome => outcome,
    }
}

fn unreachable_text((endpoint, reason): &(String, String)) -> String {
    format!("{endpoint} is unreachable ({reason})")
}

/// Why a stream could not be opened, or ended.
#[derive(Debug)]
pub(crate) enum BrokenStream {
    Unreachable(Failure),
    Status(String, Status),
}

impl BrokenStream {
    /// Whether the request may succeed at another endpoint.
    pub(crate) fn is_worth_another_try(&self) -> bool {
        match self {
            BrokenStream::Unreachable(_) => false,
            BrokenStream::Status(_, status) => {
                is_broken(status) || matches!(status.code(), Code::Unavailable | Code::Internal)
            }
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            BrokenStream::Unreachable(failure) => failure.to_string(),
            BrokenStream::Status(endpoint, status) if is_broken(status) => {
                format!("the connection to {endpoint} broke: {}", reason(status))
            }
            BrokenStream::Status(_, status) => error_text(status),
        }
    }
}

impl From<BrokenStream> for Failure {
    fn from(broken: BrokenStream) -> Failure {
        match broken {
            BrokenStream::Unreachable(failure) => failure,
            other => Failure::error(other.text()),
        }
    }
}

/// Parses an endpoint, such as an item of `--endpoints`.
fn target(endpoint: &str) -> Result<EndpointTarget, Failure> {
    endpoint.parse().map_err(|error| {
        Failure::bad_arguments(format!("endpoint {endpoint} cannot be used: {error}"))
    })
}

/// The failure of a unary call. Its text says if a change may have been made.
fn failure_of(
    failed: CallFailure<CommandPolicy>,
    timeout: Option<Duration>,
    effect: Effect,
) -> Failure {
    match failed {
        CallFailure::Ended(failure) => failure,
        CallFailure::TimedOut(link) => no_answer(&link.target, timeout, effect),
        CallFailure::Refused(status) => {
            let code = grpc::status::Code(status.code() as u32);
            let is_open = grpc::status::leaves_outcome_open(code, status.message());
            let unknown_outcome = if is_open { unknown_outcome(effect) } else { "" };
            let failure = Failure::error(error_text(&status) + unknown_outcome);
            if is_transient(&status) { failure.transient() } else { failure }
        }
        CallFailure::Broken(endpoint, reason) => Failure::error(format!(
            "the connection to {endpoint} broke ({reason}){}",
            unknown_outcome(effect)
        ))
        .transient(),
    }
}

fn no_answer(endpoint: &str, timeout: Option<Duration>, effect: Effect) -> Failure {
    let time = go::GoDuration(timeout.unwrap_or_default());
    let unknown_outcome = unknown_outcome(effect);
    Failure::error(format!(
        "context deadline exceeded: {endpoint} did not respond within {time}{unknown_outcome}"
    ))
    .transient()
}

/// Whether a server's error may pass by itself.
fn is_transient(status: &Status) -> bool {
    const REASONS: [&str; 6] = [
        "request timed out",
        "no leader",
        "not leader",
        "leader changed",
        "too many requests",
        "server stopped",
    ];
    match status.message().strip_prefix("etcdserver: ") {
        Some(reason) => REASONS.iter().any(|transient| reason.starts_with(transient)),
        None => matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded),
    }
}

/// The warning to append to an error that leaves the outcome of a write unknown. Empty for reads.
fn unknown_outcome(effect: Effect) -> &'static str {
    match effect {
        Effect::Change => {
            "; it is not known whether the change was made, look before you repeat it"
        }
        Effect::Read => "",
    }
}

fn reason(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), first_cause)
}

/// The text of a server's error: only the message if it begins with `etcdserver: `, else `rpc error: code = ... desc = ...`.
pub(crate) fn error_text(status: &Status) -> String {
    if status.message().starts_with("etcdserver: ") {
        return status.message().to_owned();
    }
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}
