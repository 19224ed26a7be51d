//! A connection to one of the endpoints, with failover.
//!
//! It uses tonic with the messages of `urd-proto`. The `etcd-client` crate keeps its messages
//! private, and `-w json`, `fields` and `protobuf` have to print whole messages. It also has no
//! `RangeStream`, and does not report which endpoint has failed.
//!
//! **Failover.** Endpoints are tried in order. Each that cannot be reached is reported on standard
//! error. With several endpoints, one must also respond to a first request, as a paused process
//! still accepts connections. If the connection breaks during a read, the next endpoint gets the
//! read. A change is not repeated: its outcome is unknown, and the error says so. A request with a
//! response is not repeated either, with one exception: if the token was refused because it has
//! expired or is older than the newest change of users and roles, the request is sent again with a
//! new token.
//!
//! [`urd_client::failover`] carries this out, with the messages and timeouts of [`CommandPolicy`].

use std::cell::Cell;
use std::error::Error as _;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::{Code, Status, Streaming};
use urd_base::error::{Error, Rejected, Unavailable};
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
use super::methods::{Effect, Method, WATCH};
use super::silence;
use crate::failure::Failure;
use crate::go;

const REQUEST_BYTES_MAX: usize = 2 << 20;
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// Shortest interval of keepalive pings. gRPC servers end connections that ping more often.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);

/// A connection, with its endpoint as the user wrote it.
type Connection = call::EndpointConnection<String>;

pub(crate) struct Client {
    failover: Failover<CommandPolicy>,
}

/// The endpoints, credentials, timeouts and limits with which a command connects and fails over.
#[derive(Clone)]
struct CommandPolicy {
    endpoints: Vec<String>,
    tls: ClientTls,
    credentials: ClientCredentials,
    timing: Timing,
    command_timeout: Duration,
    request_bytes_max: usize,
    response_bytes_max: usize,
    debug: bool,
    /// The server has responded on the current connection.
    has_responded: Cell<bool>,
    warns_of_failover: Cell<bool>,
}

impl Client {
    /// A client for the endpoints of the flags. Prompts for the password if `--user` has none. The
    /// first call connects. Fails for an unknown output format, also in a command that uses none.
    pub(crate) fn new(global: &Global) -> Result<Client, Failure> {
        global.printer()?;
        Client::with_endpoints(
            global,
            global.endpoints()?,
            global.tls(HTTP_2)?,
            global.credentials()?,
        )
    }

    pub(crate) fn with_endpoints(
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
        // Refuse a malformed endpoint now, not only when a call fails over to it.
        for endpoint in &endpoints {
            parse_endpoint(endpoint)?;
        }
        let default_if_zero =
            |value: usize, default: usize| if value == 0 { default } else { value };
        Ok(Client {
            failover: Failover::new(CommandPolicy {
                endpoints,
                tls,
                credentials,
                timing: Timing {
                    dial_timeout: Some(global.dial_timeout)
                        .filter(|it| !it.is_zero())
                        .unwrap_or(global.short_timeout()),
                    keepalive_interval: global.keepalive_time.max(KEEPALIVE_TIME_MIN),
                    keepalive_timeout: global.keepalive_timeout,
                },
                command_timeout: global.short_timeout(),
                request_bytes_max: default_if_zero(global.max_request_bytes, REQUEST_BYTES_MAX),
                response_bytes_max: default_if_zero(global.max_recv_bytes, RESPONSE_BYTES_MAX),
                debug: global.debug,
                has_responded: Cell::new(false),
                warns_of_failover: Cell::new(true),
            }),
        })
    }

    /// A client with the same settings and a separate connection. It does not prompt for the
    /// password again.
    pub(crate) fn with_separate_connection(&self) -> Client {
        Client { failover: Failover::new(self.failover.policy.clone()) }
    }

    /// A client with the same settings that connects only to `endpoint`.
    pub(crate) fn for_endpoint(&self, endpoint: &str) -> Result<Client, Failure> {
        // Called only to fail for a malformed endpoint.
        parse_endpoint(endpoint)?;
        let endpoints = vec![endpoint.to_owned()];
        Ok(Client {
            failover: Failover::new(CommandPolicy { endpoints, ..self.failover.policy.clone() }),
        })
    }

    /// A client that connects only to the learner at `endpoint`. A learner serves no login, so it
    /// gets this client's token.
    pub(crate) async fn for_learner(&self, endpoint: &str) -> Result<Client, Failure> {
        let mut learner = self.for_endpoint(endpoint)?;
        let connection =
            self.failover.connection_for_stream(self.failover.policy.timeout(None)).await?;
        learner.failover.policy.credentials = match &connection.metadata.token {
            Some(token) => {
                ClientCredentials::Token(String::from_utf8_lossy(token).into_owned().into())
            }
            None => ClientCredentials::None,
        };
        Ok(learner)
    }

    pub(crate) fn credentials(&self) -> &ClientCredentials {
        &self.failover.policy.credentials
    }

    pub(crate) fn endpoints(&self) -> &[String] {
        &self.failover.policy.endpoints
    }

    /// Connects and logs in, unless there is a connection.
    pub(crate) async fn connect(&self) -> Result<(), Failure> {
        self.failover.connection(self.failover.policy.timeout(None)).await.map(drop)
    }

    /// Makes a unary gRPC call, limited by `--command-timeout`.
    pub(crate) async fn call<Q, A>(&self, method: &Method<Q, A>, request: &Q) -> Result<A, Failure>
    where
        Q: Message + Clone + Default + 'static,
        A: Message + Default + 'static,
    {
        self.call_within(Some(self.failover.policy.command_timeout), method, request).await
    }

    /// `timeout` applies to each attempt. `None` means no limit.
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
        let policy = &self.failover.policy;
        let effect = method.effect;
        let call = self.failover.call(
            policy.timeout(timeout),
            method.path,
            effect == Effect::Read,
            request,
        );
        match call.await {
            Ok(response) => {
                policy.has_responded.set(true);
                Ok(response)
            }
            Err(failure) => Err(Box::pin(self.failure_of(failure, timeout, effect)).await),
        }
    }

    async fn failure_of(
        &self,
        failed: CallFailure<CommandPolicy>,
        timeout: Option<Duration>,
        effect: Effect,
    ) -> Failure {
        let policy = &self.failover.policy;
        match failed {
            CallFailure::Ended(failure) => failure,
            CallFailure::TimedOut(connection) => {
                policy.timeout_failure(&connection.target, timeout, effect).await
            }
            CallFailure::Refused(status) => {
                let code = grpc::status::Code(status.code() as u32);
                let may_be_applied = grpc::status::leaves_outcome_open(code, status.message());
                let warning = if may_be_applied { unknown_outcome_warning(effect) } else { "" };
                let failure =
                    Failure::error(policy.refusal_text(&self.endpoint(), &status).await + warning)
                        .with_rejection(Rejected::from_text(status.message()));
                if is_transient(&status) { failure.transient() } else { failure }
            }
            CallFailure::Broken(endpoint, reason) => Failure::error(format!(
                "the connection to {endpoint} broke ({reason}){}",
                unknown_outcome_warning(effect)
            ))
            .transient(),
        }
    }

    /// For requests that are not gRPC. It uses TLS if this client's first endpoint does.
    pub(crate) fn connector(&self, endpoint: &str) -> Result<Connector, String> {
        self.failover.policy.connector(endpoint)
    }

    pub(crate) fn advice_on_tls(&self, endpoint: &str) -> &'static str {
        self.failover.policy.advice_on_tls(endpoint)
    }

    /// Opens a gRPC stream in both directions. As in etcdctl, a watch requires a member that has a
    /// leader.
    pub(crate) async fn stream<Q, A>(
        &self,
        method: &Method<Q, A>,
        requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<A>, BrokenStream>
    where
        Q: Message + Default + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        self.open_stream(method, requests, /* needs_leader */ method.path == WATCH.path).await
    }

    pub(crate) async fn open_stream<Q, A>(
        &self,
        method: &Method<Q, A>,
        requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
        needs_leader: bool,
    ) -> Result<Streaming<A>, BrokenStream>
    where
        Q: Message + Default + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        let connection =
            self.failover.connection_for_stream(self.failover.policy.timeout(None)).await;
        let connection = connection.map_err(BrokenStream::Unreachable)?;
        let metadata = Metadata { needs_leader, ..connection.metadata.clone() };
        let opened = connection.streaming(method.path, &metadata, requests).await;
        opened.map_err(|status| {
            if is_broken(&status) {
                self.switch_endpoint();
            }
            BrokenStream::Status(connection.target, status)
        })
    }

    pub(crate) fn silence_failover_warnings(&self) {
        self.failover.policy.warns_of_failover.set(false);
    }

    /// Drops the connection, so that the next call connects to the next of this client's endpoints.
    pub(crate) fn switch_endpoint(&self) {
        self.failover.advance();
    }

    /// The connected endpoint. Without a connection, the endpoint that is tried first.
    pub(crate) fn endpoint(&self) -> String {
        self.failover.target()
    }

    fn check_size(&self, request: &impl Message) -> Result<(), Failure> {
        let request_bytes = request.encoded_len();
        let bytes_max = self.failover.policy.request_bytes_max;
        if request_bytes <= bytes_max {
            return Ok(());
        }
        Err(Failure::error(format!(
            "rpc error: code = ResourceExhausted desc = trying to send message larger than max ({request_bytes} vs. {bytes_max})"
        )))
    }
}

impl CommandPolicy {
    fn warn_of_failover(&self, text: &str) {
        if self.warns_of_failover.get() {
            eprintln!("warning: {text}");
        }
    }

    fn timeout(&self, response: Option<Duration>) -> Timeout {
        Timeout::Each { connect: self.timing.dial_timeout, response }
    }

    /// A hint to append to a connection error, empty if the server has responded. A server that
    /// requires TLS or a client certificate may end a connection without a reason.
    fn advice_on_tls(&self, endpoint: &str) -> &'static str {
        if self.has_responded.get() {
            return "";
        }
        match endpoint.parse().map(|target| self.encryption(&target)) {
            Ok(Ok(None)) => "; if the server speaks TLS, write https:// before its address",
            Ok(Ok(Some(tls))) if tls.config.client_auth_cert_resolver.has_certs() => {
                "; if the server refuses the client's certificate, its log has the reason"
            }
            _ => "; if the server expects a certificate, pass --cert and --key",
        }
    }

    fn encryption(&self, target: &EndpointTarget) -> Result<Option<Encryption>, String> {
        let first_endpoint =
            self.endpoints.first().and_then(|first_endpoint| first_endpoint.parse().ok());
        let encryption = self.tls.encryption(target, first_endpoint.as_ref().unwrap_or(target));
        encryption.map_err(|error| error.to_string())
    }

    /// The auth token for later calls, from a login if there is a password. `None` without a user,
    /// or if authentication is off.
    async fn token(&self, connection: &Connection) -> Result<Option<Bytes>, Failure> {
        let (name, password) = match &self.credentials {
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => return Ok(None),
            ClientCredentials::Token(token) => return Ok(Some(token.reveal().to_owned().into())),
            ClientCredentials::Password { user, password } => {
                (user.clone(), password.reveal().to_owned())
            }
        };
        let login = log_in(connection, &name, &password);
        let timeout = Some(self.command_timeout);
        match self.timeout(timeout).limit(login).await {
            Some(Ok(token)) => Ok(token),
            Some(Err(status)) => {
                Err(Failure::connection(self.refusal_text(&connection.target, &status).await))
            }
            None => Err(self.timeout_failure(&connection.target, timeout, Effect::Read).await),
        }
    }

    fn connector(&self, endpoint: &str) -> Result<Connector, String> {
        let target = endpoint.parse::<EndpointTarget>().map_err(|error| error.to_string())?;
        Ok(Connector::new(target.server.clone(), self.encryption(&target)?))
    }

    async fn explain_silence(&self, endpoint: &str) -> Option<String> {
        Box::pin(silence::explain(self.connector(endpoint).ok()?)).await
    }

    async fn timeout_failure(
        &self,
        endpoint: &str,
        timeout: Option<Duration>,
        effect: Effect,
    ) -> Failure {
        let duration = go::GoDuration(timeout.unwrap_or_default());
        let cause = self
            .explain_silence(endpoint)
            .await
            .unwrap_or_else(|| format!("did not respond within {duration}"));
        let warning = unknown_outcome_warning(effect);
        Failure::error(format!("context deadline exceeded: {endpoint} {cause}{warning}"))
            .transient()
    }

    async fn refusal_text(&self, endpoint: &str, status: &Status) -> String {
        let text = error_text(status);
        if Unavailable::from_text(status.message()).is_some_and(Unavailable::leaves_outcome_open)
            && let Some(cause) = self.explain_silence(endpoint).await
        {
            return format!("{text}: {endpoint} {cause}");
        }
        text
    }

    /// Connects to an endpoint, without a timeout.
    async fn open(&self, endpoint: &str) -> Result<Connection, String> {
        let connector = self.connector(endpoint)?;
        let settings = connector.endpoint(self.timing)?;
        let channel = connector.channel(settings).await;
        let channel = channel.map_err(|error| first_cause(&error))?;
        let connection = Connection::new(endpoint.to_owned(), channel, self.response_bytes_max);
        if self.endpoints.len() == 1 {
            return Ok(connection);
        }
        // A paused process still accepts connections, so require a response; an error from the
        // server counts as one.
        match connection.sheds_clients().await {
            Ok(true) => Err("it sends its clients to the other members".to_owned()),
            Err(status) if is_broken(&status) => Err(root_cause(&status)),
            Ok(false) | Err(_) => Ok(connection),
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

    async fn dial(&self, endpoint: &String) -> Result<Connection, Unusable<Failure>> {
        // Trying again would not help against a conflict between the endpoint and the TLS flags.
        self.connector(endpoint).map_err(|it| Unusable::Refused(Failure::bad_arguments(it)))?;
        let dial_timeout = self.timing.dial_timeout;
        // The question overlaps the end of the wait, so that it does not delay a failover.
        let mut cause = None;
        let asking = async {
            tokio::time::sleep(dial_timeout - silence::TIMEOUT.min(dial_timeout / 2)).await;
            cause = self.explain_silence(endpoint).await;
            std::future::pending().await
        };
        let opening = futures_lite::future::or(self.open(endpoint), asking);
        // A TLS handshake that hangs may hit the channel's own timeout first.
        let opened = tokio::time::timeout(dial_timeout, opening).await;
        opened
            .unwrap_or_else(|_| Err(format!("no response within {}", go::GoDuration(dial_timeout))))
            .map_err(|error| Unusable::Endpoint(cause.map_or(error, |cause| format!("it {cause}"))))
    }

    async fn accept(
        &self,
        connection: &mut Connection,
        skipped: &[(String, String)],
    ) -> Result<(), Failure> {
        for (endpoint, reason) in skipped {
            self.warn_of_failover(&format!(
                "{}; continuing with {}",
                unreachable_text(endpoint, reason),
                connection.target
            ));
        }
        if self.debug {
            eprintln!("debug: connected to {}", connection.target);
        }
        self.has_responded.set(false);
        let token = self.token(connection).await?;
        connection.set_token(token);
        Ok(())
    }

    fn unreachable(&self, reasons: &[(String, String)]) -> Failure {
        let reasons: Vec<String> =
            reasons.iter().map(|(endpoint, reason)| unreachable_text(endpoint, reason)).collect();
        Failure::error(format!("no endpoint can be reached: {}", reasons.join(", "))).transient()
    }

    fn has_password(&self) -> bool {
        matches!(self.credentials, ClientCredentials::Password { .. })
    }

    async fn log_in(&self, connection: &Connection) -> Result<Option<Bytes>, Unusable<Failure>> {
        self.token(connection).await.map_err(Unusable::Refused)
    }

    fn reason(&self, connection: &Connection, status: &Status) -> String {
        if call::is_reset_by_server(status) {
            return root_cause(status);
        }
        root_cause(status) + self.advice_on_tls(&connection.target)
    }

    fn check_repeat(
        &self,
        connection: &Connection,
        reason: &str,
        break_count: usize,
    ) -> Result<(), Failure> {
        self.warn_of_failover(&format!("{} does not respond ({reason})", connection.target));
        if break_count < self.endpoints.len() {
            return Ok(());
        }
        Err(Failure::error(format!("no endpoint responds: {}", self.endpoints.join(", "))))
    }
}

/// Logs in. If a password with a line break at its end is refused, tries it without: a variable
/// that Kubernetes takes from a Secret keeps the line break that `--initial-root-password-file`
/// drops.
async fn log_in(
    connection: &Connection,
    name: &str,
    password: &str,
) -> Result<Option<Bytes>, Status> {
    let attempt = |password: &str| {
        connection.authenticate(pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        })
    };
    let trimmed_password = password.trim_end_matches(['\r', '\n']);
    match attempt(password).await {
        Err(status) if trimmed_password != password && status.code() == Code::InvalidArgument => {
            attempt(trimmed_password).await
        }
        outcome => outcome,
    }
}

fn unreachable_text(endpoint: &str, reason: &str) -> String {
    format!("{endpoint} is unreachable ({reason})")
}

/// Why a stream could not be opened, or ended.
#[derive(Debug)]
pub(crate) enum BrokenStream {
    Unreachable(Failure),
    /// The endpoint, and the error of the stream there.
    Status(String, Status),
}

impl BrokenStream {
    /// Whether the request may succeed at another endpoint.
    pub(crate) fn is_worth_another_try(&self) -> bool {
        match self {
            // All endpoints were tried already, or the login has failed.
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
                format!("the connection to {endpoint} broke: {}", root_cause(status))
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

fn parse_endpoint(endpoint: &str) -> Result<EndpointTarget, Failure> {
    endpoint.parse().map_err(|error| {
        Failure::bad_arguments(format!("endpoint {endpoint} cannot be used: {error}"))
    })
}

/// Whether a server's error may pass by itself.
fn is_transient(status: &Status) -> bool {
    use Unavailable::{LeaderChanged, NoLeader, Stopped, TooManyRequests};
    match Error::from_text(status.message()) {
        Some(Error::Unavailable(reason)) if reason.leaves_outcome_open() => true,
        Some(Error::Unavailable(NoLeader | LeaderChanged | TooManyRequests | Stopped))
        | Some(Error::Rejected(Rejected::NotLeader)) => true,
        // etcd also uses `Unavailable` for errors that last, such as an unhealthy cluster.
        _ if status.message().starts_with("etcdserver: ") => false,
        _ => matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded),
    }
}

fn unknown_outcome_warning(effect: Effect) -> &'static str {
    match effect {
        Effect::Change => {
            "; it is not known whether the change was made, look before you repeat it"
        }
        Effect::Read => "",
    }
}

fn root_cause(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), first_cause)
}

pub(crate) fn error_text(status: &Status) -> String {
    if status.message().starts_with("etcdserver: ") {
        return status.message().to_owned();
    }
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use tokio::net::TcpListener;

    use super::*;
    use crate::v3::methods::LEASE_GRANT;

    #[tokio::test]
    async fn a_reset_stream_gives_no_advice_on_tls() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = format!("--endpoints={}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((_request, mut responder))) = connection.accept().await {
                responder.send_reset(h2::Reason::REFUSED_STREAM);
            }
        });
        let words = ["urdctl", endpoints.as_str(), "--command-timeout=30s"];
        let flags = Global::augment_args(Command::new("urdctl")).get_matches_from(words);
        let client = Client::new(&Global::from_arg_matches(&flags).unwrap()).unwrap();
        let granted = client.call(&LEASE_GRANT, &pb::LeaseGrantRequest::default()).await;
        let text = granted.unwrap_err().to_string();
        assert!(text.contains("refused stream") && !text.contains("TLS"), "{text}");
    }
}
