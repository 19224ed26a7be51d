//! The endpoints of a [`Client`](super::Client), and its [`Policy`] for failover.
//!
//! All of this runs on the client's thread. Calls share one HTTP/2 connection. An endpoint can be used if it responds to
//! `Status`, knows a leader, is no learner, and belongs to the same cluster as the endpoints before it.
//!
//! Each long stream has its own connection. Otherwise a slow reader could fill the connection's window and block all calls.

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
use urd_base::credentials::ClientCredentials;
use urd_base::source::{SourceCluster, Timing};
use urd_base::url::{Scheme, Url, join_host_port};
use urd_proto::etcdserverpb as pb;

use super::connect::{Connector, Encryption, ServerAddress};
use crate::call::{self, Metadata, causes, is_broken};
use crate::failover::Timeout::Deadline;
use crate::failover::{CallFailure, Failover, Policy, Unusable, within};
use crate::tls::{TlsFailure, TlsIdentity};

/// End of the status text if etcd may have carried out the request.
const OUTCOME_UNKNOWN: &str = "; it is not known whether the request was carried out";

/// The reason why the endpoint of a learner is not used.
pub const LEARNER: &str = "it is a learner";

/// Pause before the client tries again after a failure, such as when no endpoint was usable.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
const UNTRUSTED: &str = "its certificate is from a CA that is not trusted";
const NO_RESPONSE: &str = "no response in time";
/// End of the status text with which a learner refuses a request. Its code and its beginning differ between versions of etcd.
const REFUSED_BY_LEARNER: &str = "rpc not supported for learner";

/// Status text of a member without a leader. The request has changed nothing.
pub(super) const NO_LEADER: &str = "etcdserver: no leader";
/// HTTP/2 flow-control window of each stream of a [client that forwards calls](super::Client::start_passing) for a proxy.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// HTTP/2 flow-control window of a proxy's connection to the cluster: the maximum, so that an unread stream blocks no other.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// Path of `LeaseKeepAlive`. Its messages are short, so it uses the connection of unary calls, not a separate one.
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
    connector: Connector,
}

pub(super) struct ServerPolicy {
    /// The configured endpoints, then those that were learned from the list of members. Not empty.
    targets: RefCell<Vec<Arc<Target>>>,
    /// Number of the configured endpoints.
    configured: usize,
    /// The credentials, with the content of a password file in place of its path.
    login: ClientCredentials,
    /// The flag for the file with trusted CAs, which the error about an untrusted certificate names.
    ca_flag: &'static str,
    /// Whether this client forwards calls for a proxy. If so, all its streams share one connection.
    is_proxy: bool,
    /// The cluster id that usable endpoints must have. `None` until `stay_with` or the first usable endpoint sets it.
    cluster: Cell<Option<u64>>,
    timing: Timing,
}

impl ServerPolicy {
    /// Prepares the endpoints of `source`, and reads the certificates if one of them uses TLS. `is_proxy`: the client forwards
    /// the calls of other clients for a proxy.
    pub(super) fn new(
        source: &SourceCluster,
        is_proxy: bool,
        timing: Timing,
    ) -> Result<Self, StartError> {
        let is_encrypted = source.endpoints.iter().any(Url::is_encrypted);
        let config = if is_encrypted {
            let identity = TlsIdentity::load(&source.tls)?;
            for warning in identity.warnings() {
                tracing::warn!("{warning}; handshakes that need it fail");
            }
            let mut config = ClientConfig::clone(&*identity.client());
            config.alpn_protocols = vec![b"h2".to_vec()];
            Some(Arc::new(config))
        } else {
            None
        };
        let targets =
            source.endpoints.iter().map(|url| Target::new(url, config.as_ref()).map(Arc::new));
        let targets = targets.collect::<Result<_, _>>()?;
        Ok(ServerPolicy {
            targets: RefCell::new(targets),
            configured: source.endpoints.len(),
            login: read_password_file(&source.login)?,
            ca_flag: source.ca_flag,
            is_proxy,
            cluster: Cell::new(None),
            timing,
        })
    }

    /// Connects to an endpoint, logs in, and checks by `Status` that it is usable, such as having a leader. Has no timeout.
    async fn open(&self, target: &Arc<Target>) -> Result<TargetLink, Unusable<Status>> {
        let endpoint = target.connector.endpoint(self.timing).map_err(unusable)?;
        // A proxy's streams share one connection, whose window must be so large that an unread stream blocks no other.
        let endpoint = match self.is_proxy {
            true => endpoint
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES),
            false => endpoint.http2_adaptive_window(true),
        };
        let channel = target.connector.clone().channel(endpoint).await;
        let channel = channel.map_err(|error| unusable(self.explain(innermost(&error))))?;
        let mut link = TargetLink::new(Arc::clone(target), channel, usize::MAX);
        link.metadata.token = self.token(&link).await?;
        let status = match link.status().await {
            Ok(status) => status,
            Err(status) if is_broken(&status) => return Err(unusable(reason(&status))),
            // Use the endpoint although `Status` has failed: the user may lack only the permission for `Status`.
            Err(_) => return Ok(link),
        };
        if status.leader == 0 {
            return Err(unusable("it has no leader"));
        }
        if status.is_learner && self.skips_learners() {
            return Err(unusable(LEARNER));
        }
        let cluster = status.header.map_or(0, |header| header.cluster_id);
        match self.cluster.get() {
            Some(known) if known != cluster => Err(unusable(format!(
                "it belongs to another cluster ({cluster:x} instead of {known:x})"
            ))),
            _ => {
                self.cluster.set(Some(cluster));
                Ok(link)
            }
        }
    }

    /// Logs in, without a timeout, and returns the auth token. `None` if no user is configured, or authentication is disabled.
    async fn token(&self, link: &TargetLink) -> Result<Option<Bytes>, Unusable<Status>> {
        let login = match &self.login {
            ClientCredentials::Password { user, password } => pb::AuthenticateRequest {
                name: user.clone(),
                password: password.reveal().to_owned(),
            },
            ClientCredentials::Token(token) => return Ok(Some(token.reveal().to_owned().into())),
            ClientCredentials::None | ClientCredentials::PasswordFile { .. } => return Ok(None),
        };
        link.authenticate(login).await.map_err(|status| match status {
            _ if self.is_of_learner(&status) => unusable(LEARNER),
            _ if is_broken(&status) || status.code() == Code::Unavailable => {
                unusable(reason(&status))
            }
            _ => Unusable::Refused(status),
        })
    }

    /// Whether to skip learners, which serve few kinds of requests. Only a proxy with a single endpoint uses a learner.
    fn skips_learners(&self) -> bool {
        !self.is_proxy || self.targets.borrow().len() > 1
    }

    /// Whether a learner has refused a request that another endpoint may serve.
    fn is_of_learner(&self, status: &Status) -> bool {
        self.skips_learners() && status.message().ends_with(REFUSED_BY_LEARNER)
    }

    /// If `reason` is an untrusted server certificate, appends a hint that names the command-line flag for the CA file.
    fn explain(&self, reason: String) -> String {
        match &*reason {
            UNTRUSTED => format!("{reason} ({} names the file with trusted CAs)", self.ca_flag),
            _ => reason,
        }
    }

    /// Replaces the endpoints that came from the cluster's member list by `urls`. Returns all endpoints' URLs if they changed.
    /// Skips plain URLs if all configured endpoints use TLS, to keep auth tokens encrypted, and TLS URLs if none does.
    pub(super) fn learn(&self, urls: impl Iterator<Item = Url>) -> Option<Vec<String>> {
        let mut targets = self.targets.borrow_mut();
        let mut new = targets[..self.configured].to_vec();
        for url in urls {
            if new.iter().any(|it| it.url == url) {
                continue;
            }
            let alike = new.iter().find(|it| it.url.is_encrypted() == url.is_encrypted());
            let Some(alike) = alike else { continue };
            let target =
                Target::new(&url, alike.connector.encryption.as_ref().map(|it| &it.config));
            new.extend(target.ok().map(Arc::new));
        }
        let before = urls_of(&std::mem::replace(&mut *targets, new));
        Some(urls_of(&targets)).filter(|after| *after != before)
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
        within_or_unusable(Instant::now() + self.timing.dial_timeout, self.open(target)).await
    }

    async fn accept(
        &self,
        link: &mut TargetLink,
        _: &[(Arc<Target>, String)],
    ) -> Result<(), Status> {
        tracing::info!(endpoint = %link.target.url, "connected to etcd");
        Ok(())
    }

    fn unreachable(&self, reasons: &[(Arc<Target>, String)]) -> Status {
        let texts = reasons.iter().map(|(target, reason)| format!("{}: {reason}", target.url));
        let mut reasons = texts.collect::<Vec<_>>().join("; ");
        if reasons.is_empty() {
            reasons = format!("{}: {NO_RESPONSE}", urls_of(&self.targets.borrow()).join(", "));
        }
        Status::unavailable(format!("etcd cannot be reached: {reasons}"))
    }

    fn has_password(&self) -> bool {
        matches!(self.login, ClientCredentials::Password { .. })
    }

    async fn log_in(&self, link: &TargetLink) -> Result<Option<Bytes>, Unusable<Status>> {
        within_or_unusable(Instant::now() + self.timing.dial_timeout, self.token(link)).await
    }

    fn reason(&self, _: &TargetLink, status: &Status) -> String {
        reason(status)
    }

    fn is_for_another(&self, status: &Status) -> bool {
        status.message() == NO_LEADER || self.is_of_learner(status)
    }

    fn report_leaving(&self, link: &TargetLink, reason: &str) {
        tracing::warn!(endpoint = %link.target.url, reason, "switching to another endpoint of etcd");
    }
}

impl Endpoints {
    /// Makes a call with one request and one response, and fails over to other endpoints until the timeout.
    pub(super) async fn unary<Q: Message + Clone + 'static, A: Message + Default + 'static>(
        &self,
        timeout: Duration,
        path: &'static str,
        request: Q,
    ) -> Result<A, Status> {
        let called = self.call(Deadline(Instant::now() + timeout), path, is_read(path), &request);
        called.await.map_err(|failed| match failed {
            CallFailure::Ended(status) | CallFailure::Refused(status) => status,
            CallFailure::Broken(target, reason) => target.broken(path, &reason),
            CallFailure::TimedOut(link) => {
                self.leave(&link, NO_RESPONSE);
                link.target.broken(path, NO_RESPONSE)
            }
        })
    }

    /// Opens a stream. The caller must keep the returned link until the stream ends.
    pub(super) async fn streaming<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        timeout: Duration,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<(Streaming<A>, TargetLink), Status> {
        let deadline = Instant::now() + timeout;
        // A stream gets its own connection, so that a slow reader cannot fill the window of all calls. `LeaseKeepAlive` has only
        // short messages, and uses the shared one.
        let (shared, link) = if path == KEEP_ALIVE {
            let shared = self.link_for_stream(Deadline(deadline)).await?;
            (shared.clone(), shared)
        } else {
            let shared = self.link(Deadline(deadline)).await?;
            match within_or_unusable(deadline, self.policy.open(&shared.target)).await {
                Ok(own) => (shared, own),
                Err(Unusable::Refused(status)) => return Err(status),
                Err(Unusable::Endpoint(reason)) => return Err(self.lost(&shared, &reason)),
            }
        };
        let metadata = Metadata { needs_leader: true, ..link.metadata.clone() };
        match within(deadline, link.streaming(path, &metadata, requests)).await {
            Some(Ok(stream)) => Ok((stream, link)),
            Some(Err(status)) if is_broken(&status) || self.policy.is_of_learner(&status) => {
                Err(self.lost(&shared, &reason(&status)))
            }
            Some(Err(status)) => Err(status),
            None => Err(self.lost(&shared, NO_RESPONSE)),
        }
    }

    /// Stops using `link` after a stream could not be opened on it. Returns the `Unavailable` status for the caller.
    pub(super) fn lost(&self, link: &TargetLink, reason: &str) -> Status {
        self.leave(link, reason);
        Status::unavailable(format!("etcd at {}: {reason}", link.target.url))
    }

    /// Restricts the client to endpoints of the cluster with this id.
    pub(super) fn stay_with(&self, cluster: u64) {
        if self.policy.cluster.replace(Some(cluster)) != Some(cluster) {
            // The required cluster id has changed, and the current connection was not checked against the new id.
            self.disconnect();
        }
    }

    /// Each endpoint's URL, with its member's status or the reason why the endpoint cannot be used.
    pub(super) async fn statuses(
        self: Rc<Self>,
    ) -> Vec<(String, Result<pb::StatusResponse, String>)> {
        self.ask_each(async |endpoints, target| match endpoints.policy.open(&target).await {
            Ok(link) => link.status().await.map_err(|status| reason(&status)),
            Err(Unusable::Endpoint(reason)) => Err(reason),
            Err(Unusable::Refused(status)) => Err(status.message().to_owned()),
        })
        .await
    }

    /// Runs `ask` with each endpoint, all at the same time and within the dial timeout. Returns the URL and the
    /// outcome of each.
    pub(super) async fn ask_each<T: 'static>(
        self: Rc<Self>,
        ask: impl AsyncFnOnce(Rc<Self>, Arc<Target>) -> Result<T, String> + Copy + 'static,
    ) -> Vec<(String, Result<T, String>)> {
        let deadline = Instant::now() + self.policy.timing.dial_timeout;
        let start = |it| tokio::task::spawn_local(within(deadline, ask(Rc::clone(&self), it)));
        let targets = self.policy.targets();
        let tasks: Vec<_> = targets.iter().cloned().map(start).collect();
        let mut outcomes = Vec::new();
        for (target, task) in targets.iter().zip(tasks) {
            let outcome = task.await.ok().flatten().unwrap_or_else(|| Err(NO_RESPONSE.to_owned()));
            outcomes.push((target.url.to_string(), outcome));
        }
        outcomes
    }
}

impl Target {
    /// The status of a call that was sent to this endpoint and got no response.
    pub(super) fn broken(&self, path: &str, reason: &str) -> Status {
        let doubt = if is_read(path) { "" } else { OUTCOME_UNKNOWN };
        Status::unavailable(format!("etcd at {}: {reason}{doubt}", self.url))
    }

    /// A connector to this endpoint that offers HTTP/1.1 instead of HTTP/2.
    pub(super) fn http1_connector(&self) -> Connector {
        let mut connector = self.connector.clone();
        if let Some(encryption) = &mut connector.encryption {
            Arc::make_mut(&mut encryption.config).alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        connector
    }

    fn new(url: &Url, config: Option<&Arc<ClientConfig>>) -> Result<Target, StartError> {
        let host = url.host();
        let is_unix = matches!(url.scheme(), Scheme::Unix | Scheme::Unixs);
        let server = match host {
            path if is_unix => ServerAddress::Unix(path.into()),
            host => ServerAddress::Tcp(join_host_port(host, url.port())),
        };
        let encryption = match config {
            Some(config) if url.is_encrypted() => {
                let name = if is_unix { "localhost" } else { host };
                let name = ServerName::try_from(name.to_owned())
                    .map_err(|_| StartError::Name(url.to_string()))?;
                Some(Encryption { config: Arc::clone(config), name })
            }
            _ => None,
        };
        Ok(Target { url: url.clone(), connector: Connector::new(server, encryption) })
    }
}

fn urls_of(targets: &[Arc<Target>]) -> Vec<String> {
    targets.iter().map(|target| target.url.to_string()).collect()
}

fn unusable(reason: impl Into<String>) -> Unusable<Status> {
    Unusable::Endpoint(reason.into())
}

/// Runs `work` until `deadline`. A timeout reports the endpoint as unusable.
async fn within_or_unusable<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, Unusable<Status>>>,
) -> Result<T, Unusable<Status>> {
    within(deadline, work).await.unwrap_or_else(|| Err(unusable(NO_RESPONSE)))
}

pub(super) fn reason(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), innermost)
}

/// The text of an error's root cause, such as `Connection refused` instead of `transport error`.
fn innermost(error: &(dyn Error + 'static)) -> String {
    match causes(error).find_map(TlsFailure::of) {
        Some(TlsFailure(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))) => {
            UNTRUSTED.to_owned()
        }
        Some(failure) => format!("TLS: {failure}"),
        None => causes(error).last().unwrap_or(error).to_string(),
    }
}

/// Replaces the path of a password file by the password in it. Other credentials stay as they are.
fn read_password_file(login: &ClientCredentials) -> Result<ClientCredentials, StartError> {
    let ClientCredentials::PasswordFile { user, path } = login else { return Ok(login.clone()) };
    let text = std::fs::read_to_string(path)
        .map_err(|error| StartError::Password { path: path.clone(), error })?;
    let password = text.trim_end_matches(['\r', '\n']).to_owned().into();
    Ok(ClientCredentials::Password { user: user.clone(), password })
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Tls(#[from] crate::tls::Error),
    /// An endpoint's host is not a valid TLS server name, so no certificate can match it.
    #[error("cannot connect to {0} with TLS: its host is not a valid name in a certificate")]
    Name(String),
    /// The file with the password cannot be read.
    #[error("read the password for etcd in {path}: {error}")]
    Password { path: PathBuf, error: io::Error },
    #[error("start the thread of the client for etcd: {0}")]
    Thread(#[from] io::Error),
}
