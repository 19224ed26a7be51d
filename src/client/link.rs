//! The connection to one of etcd's endpoints: selection, login, and failover.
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
use http::uri::PathAndQuery;
use prost::Message;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig};
use tokio::sync::Mutex;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use urd_base::source::{Login, Password, Source, Timing};
use urd_base::url::{Scheme, Url};
use urd_proto::etcdserverpb as pb;

use super::connect::{Connector, Encryption, ServerAddress};
use crate::call::{AUTH_NOT_ENABLED, LOGINS_MAX, Metadata, TOKEN_AGE_MAX, is_broken, needs_login};
use crate::tls::{Failure, Identity};

/// Part of the status text if etcd may have carried out the request.
const OUTCOME_UNKNOWN: &str = "it is not known whether the request was carried out";

/// The reason why the endpoint of a learner is not used.
pub const LEARNER: &str = "it is a learner";

/// Pause after all endpoints have failed.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
const UNTRUSTED: &str = "its certificate is from a CA that is not trusted";
const NO_RESPONSE: &str = "no response in time";
/// End of the status text with which a learner refuses a request. Its code and its beginning differ between versions of etcd.
const REFUSED_BY_LEARNER: &str = "rpc not supported for learner";

/// Status text of a member without a leader. The request has changed nothing.
pub(super) const NO_LEADER: &str = "etcdserver: no leader";
/// Window of one stream of a [client that passes on calls](super::Client::start_passing).
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Window of all its streams together. It is never exhausted, so that streams do not block each other.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// A stream with short messages, which shares the connection for calls.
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

pub(super) struct Target {
    url: Url,
    server: ServerAddress,
    encryption: Option<Encryption>,
}

pub(super) struct Endpoints {
    /// The configured endpoints, then those that were learned from the list of members. Not empty.
    targets: RefCell<Vec<Arc<Target>>>,
    /// Number of the configured endpoints.
    configured: usize,
    login: Option<pb::AuthenticateRequest>,
    /// The flag for the file with trusted CAs, which the error about an untrusted certificate names.
    ca_flag: &'static str,
    /// Whether all streams share one connection.
    passes: bool,
    /// Index of the endpoint that is tried first.
    next: Cell<usize>,
    link: RefCell<Option<Link>>,
    links: Cell<u64>,
    /// Held during a connection attempt or a login, so that waiting calls share its result.
    connecting: Mutex<()>,
    /// Cluster of the first endpoint that responded.
    cluster: Cell<Option<u64>>,
    /// Why the endpoints have failed in the last attempt.
    reasons: RefCell<String>,
    timing: Timing,
}

#[derive(Clone)]
pub(super) struct Link {
    number: u64,
    pub(super) target: Arc<Target>,
    channel: Channel,
    /// Has the token, if there is one.
    metadata: Metadata,
    /// When the token was requested.
    since: Instant,
}

impl Endpoints {
    /// Reads the certificates.
    pub(super) fn new(source: &Source, passes: bool, timing: Timing) -> Result<Self, StartError> {
        let is_encrypted = source.endpoints.iter().any(Url::is_encrypted);
        let config = if is_encrypted {
            let identity = Identity::load(&source.tls)?;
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
        let login = source.login.as_ref().map(|Login { user, password }| {
            let (name, password) = (user.clone(), read_password(password)?);
            Ok::<_, StartError>(pb::AuthenticateRequest { name, password })
        });
        Ok(Endpoints {
            targets: RefCell::new(targets),
            configured: source.endpoints.len(),
            login: login.transpose()?,
            ca_flag: source.ca_flag,
            passes,
            next: Cell::new(0),
            link: RefCell::default(),
            links: Cell::new(0),
            connecting: Mutex::default(),
            cluster: Cell::new(None),
            reasons: RefCell::default(),
            timing,
        })
    }

    /// Makes a call with one request and one response, and fails over to other endpoints until the timeout.
    pub(super) async fn unary<Q, A>(
        &self,
        timeout: Duration,
        path: &'static str,
        request: Q,
    ) -> Result<A, Status>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let deadline = Instant::now() + timeout;
        let mut logins = 0;
        loop {
            let link = self.link(deadline).await?;
            let called = unary(&link, path, &link.metadata, request.clone());
            let status = match within(deadline, called).await {
                Some(Ok(response)) => return Ok(response),
                Some(Err(status)) => status,
                None => {
                    self.leave(&link, NO_RESPONSE);
                    return Err(self.broken(path, &link, NO_RESPONSE));
                }
            };
            if needs_login(&status, self.login.is_some()) && logins < LOGINS_MAX {
                logins += 1;
                self.renew(&link).await?;
                continue;
            }
            // The member has refused the request and changed nothing.
            let is_unusable = status.message() == NO_LEADER || self.is_of_learner(&status);
            if !is_broken(&status) && !is_unusable {
                if is_read(path) && status.code() == Code::Unavailable {
                    // A read may be repeated after a temporary error, such as "leader changed".
                    tokio::time::sleep(PAUSE).await;
                    if Instant::now() < deadline {
                        continue;
                    }
                }
                return Err(status);
            }
            let reason = reason(&status);
            self.leave(&link, &reason);
            if !is_read(path) && !is_unusable {
                return Err(self.broken(path, &link, &reason));
            }
        }
    }

    /// Opens a stream. It needs the returned link until its end.
    pub(super) async fn streaming<Q, A>(
        &self,
        timeout: Duration,
        path: &'static str,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<(Streaming<A>, Link), Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let deadline = Instant::now() + timeout;
        let shared = self.link(deadline).await?;
        let mut link = shared.clone();
        if path != KEEP_ALIVE {
            link = match within(deadline, self.dial(&shared.target)).await {
                Some(Ok(own)) => own,
                Some(Err(Unusable::Refused(status))) => return Err(status),
                Some(Err(Unusable::Endpoint(reason))) => return Err(self.lost(&shared, &reason)),
                None => return Err(self.lost(&shared, NO_RESPONSE)),
            };
        } else if link.metadata.token.is_some() && link.since.elapsed() > TOKEN_AGE_MAX {
            self.renew(&link).await?;
            link = self.link(deadline).await?;
        }
        let metadata = Metadata { needs_leader: true, ..link.metadata.clone() };
        let opened = streaming(&link, path, &metadata, requests);
        match within(deadline, opened).await {
            Some(Ok(stream)) => Ok((stream, link)),
            Some(Err(status)) if is_broken(&status) || self.is_of_learner(&status) => {
                Err(self.lost(&shared, &reason(&status)))
            }
            Some(Err(status)) => Err(status),
            None => Err(self.lost(&shared, NO_RESPONSE)),
        }
    }

    /// Gives up an endpoint where a stream cannot be opened.
    pub(super) fn lost(&self, link: &Link, reason: &str) -> Status {
        self.leave(link, reason);
        Status::unavailable(format!("etcd at {}: {reason}", self.name(link)))
    }

    /// The current connection, or a new one.
    pub(super) async fn link(&self, deadline: Instant) -> Result<Link, Status> {
        if let Some(link) = &*self.link.borrow() {
            return Ok(link.clone());
        }
        within(deadline, self.connect()).await.unwrap_or_else(|| {
            let mut reasons = self.reasons.borrow().clone();
            if reasons.is_empty() {
                let targets = self.targets.borrow();
                let urls: Vec<&str> = targets.iter().map(|target| target.url.as_str()).collect();
                reasons = format!("{}: {NO_RESPONSE}", urls.join(", "));
            }
            Err(Status::unavailable(format!("etcd cannot be reached: {reasons}")))
        })
    }

    async fn connect(&self) -> Result<Link, Status> {
        let _connecting = self.connecting.lock().await;
        loop {
            if let Some(link) = &*self.link.borrow() {
                return Ok(link.clone());
            }
            let mut reasons = Vec::new();
            let targets = self.targets.borrow().clone();
            for _ in 0..targets.len() {
                // If the call ends during this attempt, the next call begins with the next endpoint.
                let at = self.next.get() % targets.len();
                self.next.set(at + 1);
                let target = &targets[at];
                match within(Instant::now() + self.timing.dial_timeout, self.dial(target)).await {
                    Some(Ok(link)) => {
                        self.next.set(at);
                        self.reasons.borrow_mut().clear();
                        *self.link.borrow_mut() = Some(link.clone());
                        tracing::info!(endpoint = %self.name(&link), "connected to etcd");
                        return Ok(link);
                    }
                    Some(Err(Unusable::Refused(status))) => return Err(status),
                    Some(Err(Unusable::Endpoint(reason))) => reasons.push((target, reason)),
                    None => reasons.push((target, NO_RESPONSE.to_owned())),
                }
            }
            let texts = reasons.iter().map(|(target, reason)| format!("{}: {reason}", target.url));
            *self.reasons.borrow_mut() = texts.collect::<Vec<_>>().join("; ");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn dial(&self, target: &Arc<Target>) -> Result<Link, Unusable> {
        let endpoint =
            target.server.endpoint(target.encryption.is_some()).map_err(Unusable::new)?;
        let endpoint = endpoint
            .connect_timeout(self.timing.dial_timeout)
            .http2_keep_alive_interval(self.timing.keepalive_interval)
            .keep_alive_timeout(self.timing.keepalive_timeout);
        let endpoint = match self.passes {
            true => endpoint
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES),
            false => endpoint.http2_adaptive_window(true),
        };
        let connector = Connector::new(target.server.clone(), target.encryption.clone());
        let channel = endpoint.connect_with_connector(connector).await;
        let channel = channel.map_err(|error| Unusable::new(self.explain(innermost(&error))))?;
        self.links.set(self.links.get() + 1);
        let (number, metadata) = (self.links.get(), Metadata::default());
        let mut link =
            Link { number, target: Arc::clone(target), channel, metadata, since: Instant::now() };
        link.metadata.token = self.log_in(&link).await?;
        let status: pb::StatusResponse = match status(&link).await {
            Ok(status) => status,
            Err(status) if is_broken(&status) => return Err(Unusable::new(reason(&status))),
            // The user may have no permission for `Status`, but for the call.
            Err(_) => return Ok(link),
        };
        if status.leader == 0 {
            return Err(Unusable::new("it has no leader"));
        }
        if status.is_learner && self.skips_learners() {
            return Err(Unusable::new(LEARNER));
        }
        let cluster = status.header.map_or(0, |header| header.cluster_id);
        match self.cluster.get() {
            Some(known) if known != cluster => Err(Unusable::new(format!(
                "it belongs to another cluster ({cluster:x} instead of {known:x})"
            ))),
            _ => {
                self.cluster.set(Some(cluster));
                Ok(link)
            }
        }
    }

    /// A proxy whose only endpoint is a learner passes on the few requests that a learner serves.
    fn skips_learners(&self) -> bool {
        !self.passes || self.targets.borrow().len() > 1
    }

    /// Whether a learner has refused a request that another endpoint may serve.
    pub(super) fn is_of_learner(&self, status: &Status) -> bool {
        self.skips_learners() && status.message().ends_with(REFUSED_BY_LEARNER)
    }

    /// Adds the flag for trusted CAs to the error about an untrusted certificate.
    fn explain(&self, reason: String) -> String {
        match &*reason {
            UNTRUSTED => format!("{reason} ({} names the file with trusted CAs)", self.ca_flag),
            _ => reason,
        }
    }

    /// Restricts the client to endpoints of the cluster with this id.
    pub(super) fn stay_with(&self, cluster: u64) {
        if self.cluster.replace(Some(cluster)) != Some(cluster) {
            // The connection may belong to another cluster.
            *self.link.borrow_mut() = None;
        }
    }

    /// Replaces the learned endpoints. URLs are skipped if no configured endpoint is as encrypted as they are: tokens must not
    /// lose their protection. Returns the URLs of all endpoints if they have changed.
    pub(super) fn learn(&self, urls: impl Iterator<Item = Url>) -> Option<Vec<String>> {
        let mut targets = self.targets.borrow_mut();
        let mut new = targets[..self.configured].to_vec();
        for url in urls {
            let alike = new.iter().find(|it| it.url.is_encrypted() == url.is_encrypted());
            let Some(alike) = alike.filter(|_| new.iter().all(|it| it.url != url)) else {
                continue;
            };
            let target = Target::new(&url, alike.encryption.as_ref().map(|it| &it.config));
            new.extend(target.ok().map(Arc::new));
        }
        let urls = |of: &[Arc<Target>]| of.iter().map(|it| it.url.to_string()).collect::<Vec<_>>();
        let before = urls(&std::mem::replace(&mut *targets, new));
        Some(urls(&targets)).filter(|after| *after != before)
    }

    /// The status of each endpoint, or the reason why the endpoint cannot be used.
    pub(super) async fn statuses(
        self: Rc<Self>,
    ) -> Vec<(String, Result<pb::StatusResponse, String>)> {
        self.ask_each(async |endpoints, target| {
            let link = endpoints.dial(&target).await.map_err(Unusable::text)?;
            status(&link).await.map_err(|status| reason(&status))
        })
        .await
    }

    /// Runs `ask` with each endpoint, all at the same time and within the dial timeout. Returns the URL and the
    /// outcome of each.
    pub(super) async fn ask_each<T: 'static>(
        self: Rc<Self>,
        ask: impl AsyncFnOnce(Rc<Self>, Arc<Target>) -> Result<T, String> + Copy + 'static,
    ) -> Vec<(String, Result<T, String>)> {
        let deadline = Instant::now() + self.timing.dial_timeout;
        let start = |it| tokio::task::spawn_local(within(deadline, ask(Rc::clone(&self), it)));
        let targets = self.targets.borrow().clone();
        let tasks: Vec<_> = targets.iter().cloned().map(start).collect();
        let mut outcomes = Vec::new();
        for (target, task) in targets.iter().zip(tasks) {
            let outcome = task.await.ok().flatten().unwrap_or_else(|| Err(NO_RESPONSE.to_owned()));
            outcomes.push((target.url.to_string(), outcome));
        }
        outcomes
    }

    /// Requests a token. `None` without a user, or if authentication is not enabled.
    async fn log_in(&self, link: &Link) -> Result<Option<Bytes>, Unusable> {
        let Some(login) = &self.login else { return Ok(None) };
        let path = "/etcdserverpb.Auth/Authenticate";
        match unary(link, path, &Metadata::default(), login.clone()).await {
            Ok(pb::AuthenticateResponse { token, .. }) => Ok(Some(token.into())),
            Err(status) if status.message().contains(AUTH_NOT_ENABLED) => Ok(None),
            Err(status) if self.is_of_learner(&status) => Err(Unusable::new(LEARNER)),
            Err(status) if is_broken(&status) || status.code() == Code::Unavailable => {
                Err(Unusable::new(reason(&status)))
            }
            Err(status) => Err(Unusable::Refused(status)),
        }
    }

    /// Replaces the token of `link`, unless another call has already done so.
    async fn renew(&self, link: &Link) -> Result<(), Status> {
        let _connecting = self.connecting.lock().await;
        let is_current =
            |current: &Link| current.number == link.number && current.since == link.since;
        if !self.link.borrow().as_ref().is_some_and(is_current) {
            return Ok(());
        }
        let token = within(Instant::now() + self.timing.dial_timeout, self.log_in(link)).await;
        let token = match token.unwrap_or_else(|| Err(Unusable::new(NO_RESPONSE))) {
            Ok(token) => token,
            Err(Unusable::Refused(status)) => return Err(status),
            Err(Unusable::Endpoint(reason)) => {
                self.leave(link, &reason);
                return Ok(());
            }
        };
        if let Some(current) = self.link.borrow_mut().as_mut() {
            (current.metadata.token, current.since) = (token, Instant::now());
        }
        Ok(())
    }

    /// Gives up the connection, unless another call has already done so. The next call connects to the next endpoint.
    pub(super) fn leave(&self, link: &Link, reason: &str) {
        let mut current = self.link.borrow_mut();
        if current.as_ref().is_some_and(|current| current.number == link.number) {
            tracing::warn!(endpoint = %self.name(link), reason, "switching to another endpoint of etcd");
            *current = None;
            self.next.set(self.next.get() + 1);
        }
    }

    pub(super) fn name<'a>(&self, link: &'a Link) -> &'a str {
        link.target.url.as_str()
    }

    pub(super) fn broken(&self, path: &str, link: &Link, reason: &str) -> Status {
        let doubt = if is_read(path) { "" } else { "; " };
        let unknown = if is_read(path) { "" } else { OUTCOME_UNKNOWN };
        Status::unavailable(format!("etcd at {}: {reason}{doubt}{unknown}", self.name(link)))
    }
}

impl Target {
    /// A connector for HTTP/1.1.
    pub(super) fn http1_connector(&self) -> Connector {
        let encryption = self.encryption.clone().map(|Encryption { config, name }| {
            let mut config = ClientConfig::clone(&config);
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            Encryption { config: Arc::new(config), name }
        });
        Connector::new(self.server.clone(), encryption)
    }

    fn new(url: &Url, config: Option<&Arc<ClientConfig>>) -> Result<Target, StartError> {
        let host = url.host();
        let is_unix = matches!(url.scheme(), Scheme::Unix | Scheme::Unixs);
        let server = match host {
            path if is_unix => ServerAddress::Unix(path.into()),
            host if host.contains(':') => ServerAddress::Tcp(format!("[{host}]:{}", url.port())),
            host => ServerAddress::Tcp(format!("{host}:{}", url.port())),
        };
        let encryption = match config.filter(|_| url.is_encrypted()) {
            None => None,
            Some(config) => {
                let name = if is_unix { "localhost" } else { host };
                let name = ServerName::try_from(name.to_owned())
                    .map_err(|_| StartError::Name(url.to_string()))?;
                Some(Encryption { config: Arc::clone(config), name })
            }
        };
        Ok(Target { url: url.clone(), server, encryption })
    }
}

/// Why there is no connection to an endpoint.
enum Unusable {
    /// Another endpoint may work.
    Endpoint(String),
    Refused(Status),
}

impl Unusable {
    fn new(reason: impl Into<String>) -> Unusable {
        Unusable::Endpoint(reason.into())
    }

    fn text(self) -> String {
        match self {
            Unusable::Endpoint(reason) => reason,
            Unusable::Refused(status) => status.message().to_owned(),
        }
    }
}

/// `None` after the deadline.
pub(super) async fn within<T>(deadline: Instant, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout_at(deadline.into(), work).await.ok()
}

/// Waits until the connection accepts a call.
async fn ready(link: &Link) -> Result<Grpc<Channel>, Status> {
    let mut grpc = Grpc::new(link.channel.clone())
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    Ok(grpc)
}

pub(super) async fn unary<Q, A>(
    link: &Link,
    path: &'static str,
    metadata: &Metadata,
    request: Q,
) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let (mut grpc, path) = (ready(link).await?, PathAndQuery::from_static(path));
    Ok(grpc.unary(metadata.request(request), path, ProstCodec::default()).await?.into_inner())
}

pub(super) async fn streaming<Q, A>(
    link: &Link,
    path: &'static str,
    metadata: &Metadata,
    requests: impl Stream<Item = Q> + Send + 'static,
) -> Result<Streaming<A>, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let (mut grpc, path) = (ready(link).await?, PathAndQuery::from_static(path));
    Ok(grpc.streaming(metadata.request(requests), path, ProstCodec::default()).await?.into_inner())
}

async fn status(link: &Link) -> Result<pb::StatusResponse, Status> {
    let path = "/etcdserverpb.Maintenance/Status";
    unary(link, path, &link.metadata, pb::StatusRequest {}).await
}

pub(super) fn reason(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), innermost)
}

/// The first cause: for example `Connection refused` instead of `transport error`.
fn innermost(error: &(dyn Error + 'static)) -> String {
    let mut error = error;
    loop {
        if let Some(failure) = Failure::of(error) {
            return match failure.0 {
                rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                    UNTRUSTED.to_owned()
                }
                _ => format!("TLS: {failure}"),
            };
        }
        let Some(source) = error.source() else { return error.to_string() };
        error = source;
    }
}

fn read_password(password: &Password) -> Result<String, StartError> {
    match password {
        Password::Text(text) => Ok(text.clone()),
        Password::File(path) => match std::fs::read_to_string(path) {
            Ok(text) => Ok(text.trim_end_matches(['\r', '\n']).to_owned()),
            Err(error) => Err(StartError::Password { path: path.clone(), error }),
        },
    }
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Tls(#[from] crate::tls::Error),
    /// The host of an endpoint is not a valid name in a certificate.
    #[error("cannot connect to {0} with TLS: its host is not a valid name in a certificate")]
    Name(String),
    /// The file with the password cannot be read.
    #[error("read the password for etcd in {path}: {error}")]
    Password { path: PathBuf, error: io::Error },
    #[error("start the thread of the client for etcd: {0}")]
    Thread(#[from] io::Error),
}
