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
//! [`urd_client::Client`] fails over by other rules, which suit a server: it skips members without a leader and learners, and
//! repeats reads until its timeout. An operator must be able to reach such members, and gets the first error.

use std::cell::RefCell;
use std::future::Future;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use urd_client::call::{
    AUTH_NOT_ENABLED, LOGINS_MAX, Metadata, TOKEN_AGE_MAX, is_broken, needs_login,
};
use urd_client::connect::Connector;
use urd_proto::etcdserverpb as pb;
use urd_tools::grpc;
use urd_tools::login::{Credentials, Secret};
use urd_tools::target::Target;
use urd_tools::tls::{ClientTls, Encryption, HTTP_2, first_cause};

use super::global::Global;
use super::methods::{AUTHENTICATE, Effect, Method, STATUS};
use crate::failure::Failure;
use crate::go;

const REQUEST_BYTES_MAX: usize = 2 << 20;
const ANSWER_BYTES_MAX: usize = i32::MAX as usize;
/// gRPC servers end connections with more frequent pings.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(10);
/// Pause between two rounds over all endpoints.
const PAUSE: Duration = Duration::from_millis(100);
/// A client of a cluster.
#[derive(Debug)]
pub(crate) struct Client {
    endpoints: Vec<String>,
    tls: ClientTls,
    credentials: Credentials,
    settings: Settings,
    state: RefCell<State>,
}

#[derive(Debug, Clone)]
struct Settings {
    dial_timeout: Duration,
    command_timeout: Duration,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
    request_bytes_max: usize,
    answer_bytes_max: usize,
    debug: bool,
}

#[derive(Debug, Default)]
struct State {
    /// Index of the connected endpoint, or of the one to try first.
    endpoint: usize,
    channel: Option<Channel>,
    token: Option<Token>,
    /// The server has responded on this connection.
    answered: bool,
}

#[derive(Debug, Clone)]
struct Token {
    text: Secret,
    since: Instant,
}

/// A connection and what its calls need.
#[derive(Clone)]
struct Connected {
    endpoint: String,
    channel: Channel,
    token: Option<Token>,
}

impl Connected {
    fn metadata(&self, needs_leader: bool) -> Metadata {
        let token = self.token.as_ref().map(|token| token.text.reveal().to_owned().into());
        Metadata { token, needs_leader }
    }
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
        credentials: Credentials,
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
        let settings = Settings {
            dial_timeout: global.dial_timeout,
            command_timeout: global.command_timeout,
            keepalive_time: global.keepalive_time.max(KEEPALIVE_TIME_MIN),
            keepalive_timeout: global.keepalive_timeout,
            request_bytes_max: or(global.max_request_bytes, REQUEST_BYTES_MAX),
            answer_bytes_max: or(global.max_recv_bytes, ANSWER_BYTES_MAX),
            debug: global.debug,
        };
        Ok(Client { endpoints, tls, credentials, settings, state: RefCell::default() })
    }

    /// A client for this endpoint alone.
    pub(crate) fn only(&self, endpoint: &str) -> Result<Client, Failure> {
        target(endpoint)?;
        Ok(Client {
            endpoints: vec![endpoint.to_owned()],
            tls: self.tls.clone(),
            credentials: self.credentials.clone(),
            settings: self.settings.clone(),
            state: RefCell::default(),
        })
    }

    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Makes a call within the timeout of a command.
    pub(crate) async fn call<Q, A>(&self, method: &Method<Q, A>, request: &Q) -> Result<A, Failure>
    where
        Q: Message + Clone + Default + 'static,
        A: Message + Default + 'static,
    {
        self.call_within(Some(self.settings.command_timeout), method, request).await
    }

    /// Makes a call within `timeout`.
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
        let (mut broken, mut logins) = (0, 0);
        while broken < self.endpoints.len() {
            let connected = self.connect().await?;
            let called = unary(&self.settings, &connected, method, request);
            let status = match within(timeout, called).await {
                Some(Ok(response)) => {
                    self.state.borrow_mut().answered = true;
                    return Ok(response);
                }
                Some(Err(status)) => status,
                None => return Err(no_answer(&connected.endpoint, timeout, method.effect)),
            };
            let has_password = matches!(self.credentials, Credentials::Password { .. });
            if needs_login(&status, has_password) && logins < LOGINS_MAX {
                logins += 1;
                self.log_in(&connected).await?;
                continue;
            }
            if !is_broken(&status) {
                let text = error_text(&status);
                let code = grpc::status::Code(status.code() as u32);
                let is_open = grpc::status::leaves_outcome_open(code, status.message());
                let unknown_outcome = if is_open { unknown_outcome(method.effect) } else { "" };
                return Err(Failure::error(format!("{text}{unknown_outcome}")));
            }
            let reason = reason(&status) + self.advice_on_tls(&connected.endpoint);
            self.disconnect();
            broken += 1;
            if method.effect == Effect::Change {
                return Err(Failure::error(format!(
                    "the connection to {} broke ({reason}){}",
                    connected.endpoint,
                    unknown_outcome(method.effect)
                )));
            }
            self.tell(&format!("{} does not respond ({reason})", connected.endpoint));
        }
        Err(Failure::error(format!("no endpoint responds: {}", self.endpoints.join(", "))))
    }

    /// Opens a stream in both directions. `leader`: the stream requires a leader, as etcdctl does for watches.
    pub(crate) async fn stream<Q, A>(
        &self,
        method: &Method<Q, A>,
        requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
        leader: bool,
    ) -> Result<Streaming<A>, Broken>
    where
        Q: Message + Default + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        let mut connected = self.connect().await.map_err(Broken::Unreachable)?;
        if connected.token.as_ref().is_some_and(|token| token.since.elapsed() > TOKEN_AGE_MAX) {
            connected.token = self.log_in(&connected).await.map_err(Broken::Unreachable)?;
        }
        let request = connected.metadata(leader).request(requests);
        let mut grpc = grpc(&self.settings, &connected);
        let ready = grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()));
        let opened = match ready {
            Ok(()) => {
                grpc.streaming(
                    request,
                    PathAndQuery::from_static(method.path),
                    ProstCodec::default(),
                )
                .await
            }
            Err(status) => Err(status),
        };
        opened.map(tonic::Response::into_inner).map_err(|status| {
            if is_broken(&status) {
                self.disconnect();
            }
            Broken::Status(connected.endpoint, status)
        })
    }

    /// Opens a stream of responses to one request.
    pub(crate) async fn server_stream<Q, A>(
        &self,
        method: &Method<Q, A>,
        request: Q,
    ) -> Result<Streaming<A>, Broken>
    where
        Q: Message + Default + Send + 'static,
        A: Message + Default + Send + 'static,
    {
        self.stream(method, tokio_stream::once(request), false).await
    }

    /// A server that requires TLS or a client certificate may end a connection without a reason.
    fn advice_on_tls(&self, endpoint: &str) -> &'static str {
        let is_plain = |target: Target| matches!(self.encryption(&target), Ok(None));
        match (self.state.borrow().answered, endpoint.parse().is_ok_and(is_plain)) {
            (true, _) => "",
            (false, true) => "; if the server speaks TLS, write https:// before its address",
            (false, false) => "; if the server wants a certificate, name one with --cert and --key",
        }
    }

    fn encryption(&self, target: &Target) -> Result<Option<Encryption>, String> {
        let first = self.endpoints.first().and_then(|first| first.parse().ok());
        let encryption = self.tls.encryption(target, first.as_ref().unwrap_or(target));
        encryption.map_err(|error| error.to_string())
    }

    /// Makes the next call use the next endpoint.
    pub(crate) fn disconnect(&self) {
        let mut state = self.state.borrow_mut();
        state.channel = None;
        state.answered = false;
        state.endpoint = (state.endpoint + 1) % self.endpoints.len();
    }

    /// The connected endpoint.
    pub(crate) fn endpoint(&self) -> String {
        let at = self.state.borrow().endpoint;
        self.endpoints.get(at).cloned().unwrap_or_default()
    }

    fn check_size(&self, request: &impl Message) -> Result<(), Failure> {
        let (length, most) = (request.encoded_len(), self.settings.request_bytes_max);
        if length <= most {
            return Ok(());
        }
        Err(Failure::error(format!(
            "rpc error: code = ResourceExhausted desc = trying to send message larger than max ({length} vs. {most})"
        )))
    }

    /// Returns the connection, or connects to the first endpoint that accepts one.
    async fn connect(&self) -> Result<Connected, Failure> {
        if let Some(connected) = self.connected() {
            return Ok(connected);
        }
        let deadline = Instant::now() + self.settings.dial_timeout;
        let first = self.state.borrow().endpoint;
        let mut round = 0;
        loop {
            let mut reasons = Vec::new();
            for offset in 0..self.endpoints.len() {
                let at = (first + offset) % self.endpoints.len();
                let Some(endpoint) = self.endpoints.get(at) else { continue };
                match self.dial(endpoint).await {
                    Ok(channel) => {
                        for reason in reasons.iter().filter(|_| round == 0) {
                            self.tell(&format!("{reason}; going on with {endpoint}"));
                        }
                        return self.use_channel(at, endpoint, channel).await;
                    }
                    Err(reason) => reasons.push(format!("{endpoint} is unreachable ({reason})")),
                }
            }
            if Instant::now() >= deadline {
                return Err(Failure::error(format!(
                    "no endpoint can be reached: {}",
                    reasons.join(", ")
                )));
            }
            round += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn connected(&self) -> Option<Connected> {
        let state = self.state.borrow();
        let channel = state.channel.clone()?;
        let endpoint = self.endpoints.get(state.endpoint)?.clone();
        Some(Connected { endpoint, channel, token: state.token.clone() })
    }

    async fn use_channel(
        &self,
        at: usize,
        endpoint: &str,
        channel: Channel,
    ) -> Result<Connected, Failure> {
        self.debug(&format!("connected to {endpoint}"));
        let mut connected = Connected { endpoint: endpoint.to_owned(), channel, token: None };
        connected.token = self.log_in(&connected).await?;
        let mut state = self.state.borrow_mut();
        state.endpoint = at;
        state.channel = Some(connected.channel.clone());
        Ok(connected)
    }

    /// Gets a new token for later calls. `None` without a user, or if authentication is disabled.
    async fn log_in(&self, connected: &Connected) -> Result<Option<Token>, Failure> {
        let text = match &self.credentials {
            Credentials::None => None,
            Credentials::Token(token) => Some(token.clone()),
            Credentials::Password { user, password } => {
                self.authenticate(connected, user, password).await?
            }
        };
        let token = text.map(|text| Token { text, since: Instant::now() });
        self.state.borrow_mut().token.clone_from(&token);
        Ok(token)
    }

    async fn authenticate(
        &self,
        connected: &Connected,
        user: &str,
        password: &Secret,
    ) -> Result<Option<Secret>, Failure> {
        let (name, password) = (user.to_owned(), password.reveal().to_owned());
        let request = pb::AuthenticateRequest { name, password };
        let connected = Connected { token: None, ..connected.clone() };
        let timeout = Some(self.settings.command_timeout);
        let asked = unary(&self.settings, &connected, &AUTHENTICATE, &request);
        match within(timeout, asked).await {
            Some(Ok(response)) => Ok(Some(response.token.into())),
            Some(Err(status)) if status.message().contains(AUTH_NOT_ENABLED) => Ok(None),
            Some(Err(status)) => Err(Failure::connection(error_text(&status))),
            None => Err(no_answer(&connected.endpoint, timeout, Effect::Read)),
        }
    }

    async fn dial(&self, endpoint: &str) -> Result<Channel, String> {
        let target: Target = endpoint.parse().map_err(|error| format!("{error}"))?;
        let encryption = self.encryption(&target)?;
        let endpoint = target.server.endpoint(encryption.is_some())?;
        let endpoint = endpoint
            .connect_timeout(self.settings.dial_timeout)
            .http2_keep_alive_interval(self.settings.keepalive_time)
            .keep_alive_timeout(self.settings.keepalive_timeout);
        let dialled = async {
            let connector = Connector::new(target.server, encryption);
            let channel = endpoint.connect_with_connector(connector).await;
            let channel = channel.map_err(|error| first_cause(&error))?;
            if self.endpoints.len() > 1 {
                self.expect_an_answer(&channel).await?;
            }
            Ok(channel)
        };
        let dialled = tokio::time::timeout(self.settings.dial_timeout, dialled).await;
        let too_late = |_| {
            let time = go::GoDuration(self.settings.dial_timeout);
            format!("no response within {time}")
        };
        dialled.map_err(too_late)?
    }

    /// Accepts any response, also an error.
    async fn expect_an_answer(&self, channel: &Channel) -> Result<(), String> {
        let connected =
            Connected { endpoint: String::new(), channel: channel.clone(), token: None };
        match unary(&self.settings, &connected, &STATUS, &pb::StatusRequest {}).await {
            Err(status) if is_broken(&status) => Err(reason(&status)),
            _ => Ok(()),
        }
    }

    fn tell(&self, text: &str) {
        eprintln!("warning: {text}");
    }

    fn debug(&self, text: &str) {
        if self.settings.debug {
            eprintln!("debug: {text}");
        }
    }
}

/// Why a stream could not be opened, or ended.
#[derive(Debug)]
pub(crate) enum Broken {
    Unreachable(Failure),
    Status(String, Status),
}

impl Broken {
    /// Whether the request may succeed at another endpoint.
    pub(crate) fn is_worth_another_try(&self) -> bool {
        match self {
            Broken::Unreachable(_) => false,
            Broken::Status(_, status) => {
                is_broken(status) || matches!(status.code(), Code::Unavailable | Code::Internal)
            }
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Broken::Unreachable(failure) => failure.text().unwrap_or_default().to_owned(),
            Broken::Status(endpoint, status) if is_broken(status) => {
                format!("the connection to {endpoint} broke: {}", reason(status))
            }
            Broken::Status(_, status) => error_text(status),
        }
    }
}

impl From<Broken> for Failure {
    fn from(broken: Broken) -> Failure {
        match broken {
            Broken::Unreachable(failure) => failure,
            other => Failure::error(other.text()),
        }
    }
}

/// Parses an endpoint of a flag.
fn target(endpoint: &str) -> Result<Target, Failure> {
    endpoint.parse().map_err(|error| {
        Failure::bad_arguments(format!("endpoint {endpoint} cannot be used: {error}"))
    })
}

fn grpc(settings: &Settings, connected: &Connected) -> tonic::client::Grpc<Channel> {
    tonic::client::Grpc::new(connected.channel.clone())
        .max_decoding_message_size(settings.answer_bytes_max)
        .max_encoding_message_size(usize::MAX)
}

async fn unary<Q, A>(
    settings: &Settings,
    connected: &Connected,
    method: &Method<Q, A>,
    request: &Q,
) -> Result<A, Status>
where
    Q: Message + Clone + Default + 'static,
    A: Message + Default + 'static,
{
    let mut grpc = grpc(settings, connected);
    grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    let request = connected.metadata(false).request(request.clone());
    Ok(grpc
        .unary(request, PathAndQuery::from_static(method.path), ProstCodec::default())
        .await?
        .into_inner())
}

/// The resolution of tokio's timers. As in etcdctl, a shorter timeout is over before the request is sent.
const TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// `None` after the timeout.
async fn within<T>(timeout: Option<Duration>, future: impl Future<Output = T>) -> Option<T> {
    match timeout {
        Some(timeout) if timeout < TIMEOUT_MIN => None,
        Some(timeout) => tokio::time::timeout(timeout, future).await.ok(),
        None => Some(future.await),
    }
}

fn no_answer(endpoint: &str, timeout: Option<Duration>, effect: Effect) -> Failure {
    let time = go::GoDuration(timeout.unwrap_or_default());
    let unknown_outcome = unknown_outcome(effect);
    Failure::error(format!(
        "context deadline exceeded: {endpoint} did not respond within {time}{unknown_outcome}"
    ))
}

/// Added to an error after which the outcome of a call is unknown. Empty for reads.
fn unknown_outcome(effect: Effect) -> &'static str {
    match effect {
        Effect::Change => {
            "; it is not known whether the change was made, look before you repeat it"
        }
        Effect::Read => "",
    }
}

fn reason(status: &Status) -> String {
    std::error::Error::source(status).map_or_else(|| status.message().to_owned(), first_cause)
}

/// The text of a server's error: for etcd's errors only the message, for others gRPC's form.
pub(crate) fn error_text(status: &Status) -> String {
    if status.message().starts_with("etcdserver: ") {
        return status.message().to_owned();
    }
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}
