//! The endpoints of a [`Client`](super::Client), and its [`Policy`] for failover.
//!
//! All of this runs on the client's thread. Calls share one HTTP/2 connection. An endpoint can be
//! used if it responds to `Status`, knows a leader, is no learner, and belongs to the same cluster
//! as the endpoints before it.
//!
//! Each long stream has its own connection. Otherwise a slow reader could fill the connection's
//! window and block all calls.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::stream::Stream;
use prost::Message;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig};
use tonic::{Code, Status, Streaming};
use urd_base::error::Unavailable;
use urd_base::url::{Scheme, Url, join_host_port};
use urd_proto::etcdserverpb as pb;
use urd_settings::credentials::ClientCredentials;
use urd_settings::source::{SourceCluster, Timing};

use super::connect::{Connector, Encryption, ServerAddress};
use crate::call::{self, Metadata, causes, is_broken};
use crate::failover::Timeout::Deadline;
use crate::failover::{CallFailure, Failover, Policy, Unusable, run_until};
use crate::gate::ResponseGate;
use crate::raw::Raw;
use crate::tls::{self, TlsFailure, TlsIdentity};

/// End of the status text if etcd may have carried out the request.
const OUTCOME_UNKNOWN: &str = "; it is not known whether the request was carried out";

/// Why an endpoint cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("it is a learner")]
    Learner,
    /// The cluster has refused the login, so other endpoints would refuse it too.
    #[error("{}", .0.message())]
    Refused(Status),
    #[error("{0}")]
    Other(String),
}

impl From<String> for EndpointError {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

/// Start of the status text if no endpoint can be used in time. The reason of each endpoint
/// follows.
pub const UNREACHABLE: &str = "etcd cannot be reached: ";

/// Pause before the client tries again after a failure, such as when no endpoint was usable.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// Responses of any size are accepted.
pub(super) const RESPONSE_BYTES_MAX: usize = usize::MAX;
const UNTRUSTED_CA_REASON: &str = "its certificate is from a CA that is not trusted";
const NO_RESPONSE: &str = "no response in time";
/// HTTP/2 flow-control window of each stream of a shared connection.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// A stream with its own connection may download a snapshot from a distant site.
const OWN_STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// HTTP/2 flow-control window of a connection: the maximum, so that an unread stream blocks no
/// other. `h2` also derives from it how many small frames may be unread. With an adaptive window,
/// it would close the connection at about 150.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// Path of `LeaseKeepAlive`. Its messages are short, so it uses the connection of unary calls, not
/// a separate one.
pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Methods that change nothing. Their requests can be sent again.
const READS: &[&str] = &[
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Auth/UserGet",
    "/etcdserverpb.Auth/UserList",
    "/etcdserverpb.Auth/RoleGet",
    "/etcdserverpb.Auth/RoleList",
];

pub(super) fn is_read(path: &str) -> bool {
    READS.contains(&path)
}

pub(super) type Endpoints = Failover<ServerPolicy>;
pub(super) type TargetLink = call::EndpointConnection<Arc<Target>>;

pub(super) struct Target {
    pub(super) url: Url,
    server: ServerAddress,
    /// The client's certificates, and the name that the server's must have.
    tls: Option<(Arc<TlsIdentity>, ServerName<'static>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientRole {
    /// Each long-lived stream has its own connection.
    MakesOwnCalls,
    /// A proxy: all streams share one connection.
    ForwardsCalls,
}

pub(super) struct ServerPolicy {
    /// The configured endpoints, then those that were learned from the list of members. Not empty.
    targets: RefCell<Vec<Arc<Target>>>,
    /// Number of the configured endpoints.
    configured_count: usize,
    /// The credentials, with the content of a password file in place of its path.
    credentials: ClientCredentials,
    /// The flag for the file with trusted CAs, which the error about an untrusted certificate
    /// names.
    ca_flag: &'static str,
    role: ClientRole,
    /// The cluster id that usable endpoints must have. `None` until `stay_with` or the first usable
    /// endpoint sets it.
    cluster_id: Cell<Option<u64>>,
    timing: Timing,
}

impl ServerPolicy {
    pub(super) fn new(
        source: &SourceCluster,
        role: ClientRole,
        timing: Timing,
    ) -> Result<Self, StartError> {
        let uses_tls = source.endpoints.iter().any(Url::is_encrypted);
        let identity = if uses_tls {
            let identity = TlsIdentity::load_as(&source.tls, role == ClientRole::ForwardsCalls)?;
            tls::watch(&identity, "upstream");
            Some(identity)
        } else {
            None
        };
        let targets =
            source.endpoints.iter().map(|url| Target::new(url, identity.as_ref()).map(Arc::new));
        let targets = targets.collect::<Result<_, _>>()?;
        Ok(ServerPolicy {
            targets: RefCell::new(targets),
            configured_count: source.endpoints.len(),
            credentials: read_password_file(&source.login)?,
            ca_flag: source.ca_flag,
            role,
            cluster_id: Cell::new(None),
            timing,
        })
    }

    /// Connects to an endpoint, logs in, and checks by `Status` that its member can be used. Has no
    /// timeout.
    async fn open_usable(&self, target: &Arc<Target>) -> Result<TargetLink, EndpointError> {
        self.open_with_window(target, STREAM_WINDOW_BYTES).await
    }

    async fn open_with_window(
        &self,
        target: &Arc<Target>,
        stream_window_bytes: u32,
    ) -> Result<TargetLink, EndpointError> {
        let connector = target.connector();
        let endpoint = connector.endpoint(self.timing).map_err(unusable_endpoint)?;
        let endpoint = endpoint
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(stream_window_bytes);
        let channel = connector.channel(endpoint).await;
        let channel =
            channel.map_err(|error| unusable_endpoint(self.connect_error_text(&error)))?;
        let mut link = TargetLink::new(Arc::clone(target), channel, RESPONSE_BYTES_MAX);
        link.metadata.token = self.fetch_token(&link).await?;
        let status = match link.status().await {
            Ok(status) => status,
            Err(status) if is_broken(&status) => {
                return Err(unusable_endpoint(failure_text(&status)));
            }
            // Use the endpoint although `Status` has failed: the user may lack only the permission
            // for `Status`.
            Err(_) => return Ok(link),
        };
        self.check_member(&status)?;
        Ok(link)
    }

    /// The first usable member sets the expected cluster id.
    fn check_member(&self, status: &pb::StatusResponse) -> Result<(), EndpointError> {
        if status.leader == 0 {
            return Err(unusable_endpoint("it has no leader"));
        }
        if status.is_learner && self.skips_learners() {
            return Err(EndpointError::Learner);
        }
        let cluster_id = status.header.as_ref().map_or(0, |header| header.cluster_id);
        match self.cluster_id.get() {
            Some(expected_id) if expected_id != cluster_id => Err(format!(
                "it belongs to another cluster ({cluster_id:x} instead of {expected_id:x})"
            )
            .into()),
            _ => {
                self.cluster_id.set(Some(cluster_id));
                Ok(())
            }
        }
    }

    /// [`Policy::log_in`] without a timeout.
    async fn fetch_token(&self, link: &TargetLink) -> Result<Option<Bytes>, EndpointError> {
        let login = match &self.credentials {
            ClientCredentials::Password { user, password } => pb::AuthenticateRequest {
                name: user.clone(),
                password: password.reveal().to_owned(),
            },
            ClientCredentials::Token(token) => return Ok(Some(token.reveal().to_owned().into())),
            // `PasswordFile` does not occur: `new` has replaced it by the password.
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => return Ok(None),
        };
        link.authenticate(login).await.map_err(|status| match status {
            _ if self.is_refused_by_learner(&status) => EndpointError::Learner,
            _ if is_broken(&status) || status.code() == Code::Unavailable => {
                unusable_endpoint(failure_text(&status))
            }
            _ => EndpointError::Refused(status),
        })
    }

    /// Whether to skip learners, which serve few kinds of requests. Only a proxy with a single
    /// endpoint uses a learner.
    fn skips_learners(&self) -> bool {
        self.role == ClientRole::MakesOwnCalls || self.targets.borrow().len() > 1
    }

    /// Whether a learner has refused a request that another endpoint may serve.
    fn is_refused_by_learner(&self, status: &Status) -> bool {
        self.skips_learners()
            && Unavailable::from_text(status.message()) == Some(Unavailable::Learner)
    }

    fn connect_error_text(&self, error: &(dyn Error + 'static)) -> String {
        let reason = root_cause_text(error);
        if causes(error).find_map(TlsFailure::of).is_some_and(is_untrusted_ca) {
            return format!("{reason} ({} names the file with trusted CAs)", self.ca_flag);
        }
        reason
    }

    /// Replaces the endpoints that came from the cluster's member list by `urls`. Returns all
    /// endpoints' URLs if they changed. Skips plain URLs if all configured endpoints use TLS, to
    /// keep auth tokens encrypted, and TLS URLs if none does.
    pub(super) fn set_learned_endpoints(
        &self,
        urls: impl Iterator<Item = Url>,
    ) -> Option<Vec<String>> {
        let mut targets = self.targets.borrow_mut();
        let mut new_targets = targets[..self.configured_count].to_vec();
        for url in urls {
            if new_targets.iter().any(|it| it.url == url) {
                continue;
            }
            // A learned endpoint takes its TLS configuration from a known one with the same use of
            // TLS.
            let same_security =
                new_targets.iter().find(|it| it.url.is_encrypted() == url.is_encrypted());
            let Some(same_security) = same_security else { continue };
            let target =
                Target::new(&url, same_security.tls.as_ref().map(|(identity, _)| identity));
            new_targets.extend(target.ok().map(Arc::new));
        }
        let old_urls = urls_of(&std::mem::replace(&mut *targets, new_targets));
        Some(urls_of(&targets)).filter(|new_urls| *new_urls != old_urls)
    }
}

impl Policy for ServerPolicy {
    type Target = Arc<Target>;
    type Error = Status;
    const PAUSE: Duration = PAUSE;

    fn targets(&self) -> Vec<Arc<Target>> {
        self.targets.borrow().clone()
    }

    async fn dial(&self, target: &Arc<Target>) -> Result<TargetLink, Unusable<Status>> {
        run_until_or_unusable(Instant::now() + self.timing.dial_timeout, self.open_usable(target))
            .await
    }

    async fn accept(
        &self,
        link: &mut TargetLink,
        _failed_endpoints: &[(Arc<Target>, String)],
    ) -> Result<(), Status> {
        tracing::info!(endpoint = %link.target.url, "connected to etcd");
        Ok(())
    }

    fn unreachable(&self, reasons: &[(Arc<Target>, String)]) -> Status {
        let texts = reasons.iter().map(|(target, reason)| format!("{}: {reason}", target.url));
        let mut text = texts.collect::<Vec<_>>().join("; ");
        if text.is_empty() {
            text = format!("{}: {NO_RESPONSE}", urls_of(&self.targets.borrow()).join(", "));
        }
        Status::unavailable(format!("{UNREACHABLE}{text}"))
    }

    fn has_password(&self) -> bool {
        matches!(self.credentials, ClientCredentials::Password { .. })
    }

    async fn log_in(&self, link: &TargetLink) -> Result<Option<Bytes>, Unusable<Status>> {
        run_until_or_unusable(Instant::now() + self.timing.dial_timeout, self.fetch_token(link))
            .await
    }

    fn reason(&self, _: &TargetLink, status: &Status) -> String {
        failure_text(status)
    }

    fn needs_other_endpoint(&self, status: &Status) -> bool {
        has_no_leader(status) || self.is_refused_by_learner(status)
    }

    fn report_leaving(&self, link: &TargetLink, reason: &str) {
        tracing::warn!(endpoint = %link.target.url, reason, "switching to another etcd endpoint");
    }
}

impl Endpoints {
    pub(super) async fn unary<Q: Message + Clone + 'static, A: Message + Default + 'static>(
        &self,
        timeout: Duration,
        path: &'static str,
        request: Q,
    ) -> Result<A, Status> {
        self.unary_gated(timeout, path, Raw::from_message(&request), None).await?.decode_response()
    }

    pub(super) async fn unary_gated(
        &self,
        timeout: Duration,
        path: &'static str,
        request: Raw,
        gate: Option<&ResponseGate>,
    ) -> Result<Raw, Status> {
        let deadline = Deadline(Instant::now() + timeout);
        let called = Box::pin(self.call_raw(deadline, path, is_read(path), request, gate));
        called.await.map_err(|failure| match failure {
            CallFailure::Ended(status) | CallFailure::Refused(status) => status,
            CallFailure::Broken(target, reason) => target.unanswered_status(path, &reason),
            CallFailure::TimedOut(link) => {
                self.leave(&link, NO_RESPONSE);
                link.target.unanswered_status(path, NO_RESPONSE)
            }
        })
    }

    /// Opens a streaming call that fails while the member knows no leader. The caller must keep the
    /// returned connection until the stream ends. If connecting fails or times out, or the member
    /// has no leader, this call fails, and later ones go to the next endpoint.
    pub(super) async fn streaming<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        timeout: Duration,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<(Streaming<A>, TargetLink), Status> {
        let deadline = Instant::now() + timeout;
        let (shared_link, stream_link) = if path == KEEP_ALIVE {
            let shared_link = self.connection_for_stream(Deadline(deadline)).await?;
            (shared_link.clone(), shared_link)
        } else {
            let shared_link = self.connection(Deadline(deadline)).await?;
            let opening =
                self.policy.open_with_window(&shared_link.target, OWN_STREAM_WINDOW_BYTES);
            match run_until_or_unusable(deadline, opening).await {
                Ok(separate_link) => (shared_link, separate_link),
                Err(Unusable::Refused(status)) => return Err(status),
                Err(Unusable::Endpoint(reason)) => {
                    return Err(self.leave_with_error(&shared_link, &reason));
                }
            }
        };
        let metadata = Metadata { needs_leader: true, ..stream_link.metadata.clone() };
        match run_until(deadline, stream_link.streaming(path, &metadata, requests)).await {
            Some(Ok(stream)) => Ok((stream, stream_link)),
            Some(Err(status))
                if is_broken(&status) || self.policy.is_refused_by_learner(&status) =>
            {
                Err(self.leave_with_error(&shared_link, &failure_text(&status)))
            }
            Some(Err(status)) if has_no_leader(&status) => {
                self.leave(&shared_link, status.message());
                Err(status)
            }
            Some(Err(status)) => Err(status),
            None => Err(self.leave_with_error(&shared_link, NO_RESPONSE)),
        }
    }

    /// Stops using `link` after a stream could not be opened on it. Returns the `Unavailable`
    /// status for the caller.
    pub(super) fn leave_with_error(&self, link: &TargetLink, reason: &str) -> Status {
        self.leave(link, reason);
        Status::unavailable(format!("etcd at {}: {reason}", link.target.url))
    }

    pub(super) fn stay_with(&self, cluster_id: u64) {
        if self.policy.cluster_id.replace(Some(cluster_id)) != Some(cluster_id) {
            // The current connection was not checked against the new id.
            self.disconnect();
        }
    }

    pub(super) async fn statuses(
        self: Rc<Self>,
    ) -> Vec<(String, Result<pb::StatusResponse, EndpointError>)> {
        self.run_on_each(Duration::ZERO, async |endpoints, target| {
            let link = endpoints.policy.open_usable(&target).await?;
            link.status().await.map_err(|status| unusable_endpoint(failure_text(&status)))
        })
        .await
    }

    pub(super) async fn hashes(
        self: Rc<Self>,
        revision: i64,
        timeout: Duration,
    ) -> Vec<(String, Result<pb::HashKvResponse, String>)> {
        self.run_on_each(timeout, async move |endpoints: Rc<Self>, target: Arc<Target>| {
            let link = endpoints.policy.dial(&target).await.map_err(|_| "unusable".to_owned())?;
            let request = pb::HashKvRequest { revision };
            let hashed = link.unary("/etcdserverpb.Maintenance/HashKV", &link.metadata, request);
            hashed.await.map_err(|status| failure_text(&status))
        })
        .await
    }

    /// Runs `work` on all endpoints concurrently, within the dial timeout plus `extra_time`.
    /// Returns the URL and outcome of each.
    pub(super) async fn run_on_each<T: 'static, E: From<String> + 'static>(
        self: Rc<Self>,
        extra_time: Duration,
        work: impl AsyncFnOnce(Rc<Self>, Arc<Target>) -> Result<T, E> + Copy + 'static,
    ) -> Vec<(String, Result<T, E>)> {
        let deadline = Instant::now() + self.policy.timing.dial_timeout + extra_time;
        let start_task =
            |target| tokio::task::spawn_local(run_until(deadline, work(Rc::clone(&self), target)));
        let targets = self.policy.targets();
        let tasks: Vec<_> = targets.iter().cloned().map(start_task).collect();
        let mut outcomes = Vec::new();
        for (target, task) in targets.iter().zip(tasks) {
            let outcome =
                task.await.ok().flatten().unwrap_or_else(|| Err(NO_RESPONSE.to_owned().into()));
            outcomes.push((target.url.to_string(), outcome));
        }
        outcomes
    }
}

impl Target {
    /// The status of a call that was sent to this endpoint and got no response. For a write, it
    /// says that the outcome is unknown.
    pub(super) fn unanswered_status(&self, path: &str, reason: &str) -> Status {
        let outcome_hint = if is_read(path) { "" } else { OUTCOME_UNKNOWN };
        Status::unavailable(format!("etcd at {}: {reason}{outcome_hint}", self.url))
    }

    /// A connector to this endpoint that offers HTTP/1.1 instead of HTTP/2.
    pub(super) fn http1_connector(&self) -> Connector {
        self.connector().for_http1()
    }

    /// Made anew for each connection, so that it has the current certificates.
    fn connector(&self) -> Connector {
        let encryption = self.tls.as_ref().map(|(identity, name)| {
            let mut config = ClientConfig::clone(&identity.client());
            config.alpn_protocols = vec![b"h2".to_vec()];
            Encryption { config: Arc::new(config), name: name.clone() }
        });
        Connector::new(self.server.clone(), encryption)
    }

    /// Over a unix socket, the server's certificate must be for `localhost`.
    fn new(url: &Url, identity: Option<&Arc<TlsIdentity>>) -> Result<Target, StartError> {
        let host = url.host();
        let is_unix = matches!(url.scheme(), Scheme::Unix | Scheme::Unixs);
        let server = match host {
            path if is_unix => ServerAddress::Unix(path.into()),
            host => ServerAddress::Tcp(join_host_port(host, url.port())),
        };
        let tls = match identity {
            Some(identity) if url.is_encrypted() => {
                let name = if is_unix { "localhost" } else { host };
                let name = ServerName::try_from(name.to_owned())
                    .map_err(|_| StartError::Name(url.to_string()))?;
                Some((Arc::clone(identity), name))
            }
            _ => None,
        };
        Ok(Target { url: url.clone(), server, tls })
    }
}

fn urls_of(targets: &[Arc<Target>]) -> Vec<String> {
    targets.iter().map(|target| target.url.to_string()).collect()
}

fn unusable_endpoint(reason: impl Into<String>) -> EndpointError {
    EndpointError::Other(reason.into())
}

async fn run_until_or_unusable<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, EndpointError>>,
) -> Result<T, Unusable<Status>> {
    match run_until(deadline, work).await {
        Some(Ok(output)) => Ok(output),
        Some(Err(EndpointError::Refused(status))) => Err(Unusable::Refused(status)),
        Some(Err(error)) => Err(Unusable::Endpoint(error.to_string())),
        None => Err(Unusable::Endpoint(NO_RESPONSE.to_owned())),
    }
}

pub(super) fn has_no_leader(status: &Status) -> bool {
    Unavailable::from_text(status.message()) == Some(Unavailable::NoLeader)
}

pub(super) fn failure_text(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), root_cause_text)
}

fn is_untrusted_ca(failure: &TlsFailure) -> bool {
    matches!(failure.0, rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))
}

/// The text of an error's root cause, such as `Connection refused` instead of `transport error`.
fn root_cause_text(error: &(dyn Error + 'static)) -> String {
    match causes(error).find_map(TlsFailure::of) {
        Some(failure) if is_untrusted_ca(failure) => UNTRUSTED_CA_REASON.to_owned(),
        Some(failure) => format!("TLS: {failure}"),
        None => causes(error).last().unwrap_or(error).to_string(),
    }
}

/// Replaces the path of a password file by the password in it. Other credentials stay as they are.
fn read_password_file(login: &ClientCredentials) -> Result<ClientCredentials, StartError> {
    let ClientCredentials::PasswordFile { user, path } = login else { return Ok(login.clone()) };
    let text = urd_base::files::read_text(path)
        .map_err(|error| StartError::Password { path: path.clone(), error })?;
    let password = text.trim_end_matches(['\r', '\n']).to_owned().into();
    Ok(ClientCredentials::Password { user: user.clone(), password })
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Tls(#[from] crate::tls::Error),
    #[error("cannot connect to {0} with TLS: its host is not a valid name in a certificate")]
    Name(String),
    #[error("read the password for etcd in {path}: {error}")]
    Password { path: PathBuf, error: io::Error },
    #[error("cannot start the etcd client thread: {0}")]
    Thread(#[from] io::Error),
}
