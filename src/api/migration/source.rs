//! The cluster that a migration copies, as the replicator and the switch see it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{Stream, StreamExt};
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::{LeaseId, Revision};
pub use urd_client::gate::ResponseGate;
pub use urd_client::get::OpenPage;
pub use urd_client::http1::HttpAnswer;
use urd_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, HashKvResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LeaseTimeToLiveResponse, StatusResponse,
};
use urd_rpc::method::Method;
use urd_rpc::status::{Code, Status};

/// The timeout of a call to the source, unless its caller needs another one.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The timeout of an HTTP request that may get no response.
pub const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

pub type SourceCall<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
/// The encoded responses of a call. None follows an error, and dropping them ends the call.
pub type Responses = Pin<Box<dyn Stream<Item = Result<Bytes, Status>>>>;
/// Each endpoint's URL, with its response or the reason why there is none.
pub type PerEndpoint<T, E = String> = Vec<(String, Result<T, E>)>;

/// Why an endpoint of the source cannot be used.
pub enum UnusableEndpoint {
    Learner,
    Silent(String),
}

/// The connection to the source. The server has a gRPC client behind it, and the simulator a second
/// cluster. A call that has failed or was dropped may still take effect.
pub trait SourceLink: Send + Sync {
    /// Fails with `Unavailable` if no endpoint responds in time.
    fn call(
        &self,
        timeout: Duration,
        method: Method,
        request: Bytes,
    ) -> SourceCall<'_, Result<Bytes, Status>>;

    /// Like `call`, for a response that `gate` must admit. A link without a network has it already.
    fn call_gated(
        &self,
        timeout: Duration,
        method: Method,
        request: Bytes,
        gate: ResponseGate,
    ) -> SourceCall<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            let response = self.call(timeout, method, request).await?;
            gate(response.len())
                .await
                .map_err(|text| Status::new(Code::ResourceExhausted, text))?;
            Ok(response)
        })
    }

    /// Like `call`, but with a client's `token` instead of the credentials of `--migrate-from-user`.
    fn call_as(
        &self,
        token: Option<Bytes>,
        timeout: Duration,
        method: Method,
        request: Bytes,
    ) -> SourceCall<'_, Result<Bytes, Status>>;

    /// Opens a call with a stream of responses. It stays with one process of the source.
    fn open(&self, method: Method, request: Bytes) -> SourceCall<'_, Result<Responses, Status>>;

    /// The TTLs of each lease, in the order of `ids`. The granted one is 0 for a missing lease.
    fn lease_times(
        &self,
        ids: Vec<LeaseId>,
    ) -> SourceCall<'_, Result<Vec<LeaseTimeToLiveResponse>, Status>>;

    fn statuses(&self) -> SourceCall<'_, PerEndpoint<StatusResponse, UnusableEndpoint>>;

    fn hashes(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> SourceCall<'_, PerEndpoint<HashKvResponse>>;

    /// The page `/metrics`.
    fn metrics(&self) -> SourceCall<'_, PerEndpoint<Bytes>>;

    /// An HTTP GET at the URL `endpoint`, or else at the member that calls go to. Fails with
    /// `DeadlineExceeded` after `timeout`.
    fn page(
        &self,
        endpoint: Option<String>,
        path: String,
        timeout: Duration,
    ) -> SourceCall<'_, Result<HttpAnswer, Status>>;

    /// Like `page`, but returns once the head of the response has arrived.
    fn begin_page(
        &self,
        endpoint: String,
        path: String,
    ) -> SourceCall<'_, Result<OpenPage, Status>>;

    /// Uses only endpoints of the cluster with this id from now on.
    fn stay_with(&self, cluster: u64);

    /// The URLs, for messages.
    fn endpoints(&self) -> &str;
}

/// Makes typed calls over a [`SourceLink`].
#[derive(Clone)]
pub struct SourceClient(Arc<dyn SourceLink>);

impl SourceClient {
    pub fn new(link: Arc<dyn SourceLink>) -> Self {
        Self(link)
    }

    pub fn link(&self) -> &dyn SourceLink {
        &*self.0
    }

    pub async fn unary<Q: Message, A: Message + Default>(
        &self,
        method: Method,
        request: Q,
    ) -> Result<A, Status> {
        self.unary_within(CALL_TIMEOUT, method, request).await
    }

    pub async fn unary_within<Q: Message, A: Message + Default>(
        &self,
        timeout: Duration,
        method: Method,
        request: Q,
    ) -> Result<A, Status> {
        decode(self.0.call(timeout, method, request.encode_to_vec().into()).await?)
    }

    pub async fn streaming<Q: Message, A: Message + Default>(
        &self,
        method: Method,
        request: Q,
    ) -> Result<impl Stream<Item = Result<A, Status>> + Unpin + use<Q, A>, Status> {
        let responses = self.0.open(method, request.encode_to_vec().into()).await?;
        Ok(responses.map(|response| decode(response?)))
    }

    /// Whether authentication is enabled, as of a linearizable read. Tries a login without a name,
    /// which works with any etcd.
    pub async fn is_auth_enabled(&self) -> Result<bool, Status> {
        let status = match self.unary(Method::Authenticate, AuthenticateRequest::default()).await {
            Ok(AuthenticateResponse { .. }) => return Ok(true),
            Err(status) => status,
        };
        match Rejected::from_text(&status.message) {
            Some(Rejected::AuthNotEnabled) => Ok(false),
            Some(Rejected::AuthFailed | Rejected::NoPasswordUser) => Ok(true),
            _ => Err(status),
        }
    }

    /// Renews a lease. Returns its TTL in seconds, or 0 if the lease does not exist.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<i64, Status> {
        let request = LeaseKeepAliveRequest { id: id.0 };
        let response = self.streaming(Method::LeaseKeepAlive, request).await?.next().await;
        let no_response = || Err(Status::new(Code::Unavailable, "no response"));
        response.unwrap_or_else(no_response).map(|it: LeaseKeepAliveResponse| it.ttl)
    }
}

/// The value of a gauge without labels in a page of metrics.
pub fn gauge(page: &[u8], name: &str) -> Option<u64> {
    let page = String::from_utf8_lossy(page);
    let text = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    // Parse a float, because Prometheus' format prints large numbers with an exponent.
    text.parse::<f64>().ok().map(|number| number as u64)
}

fn decode<A: Message + Default>(response: Bytes) -> Result<A, Status> {
    A::decode(response).map_err(|error| Status::new(Code::Internal, error.to_string()))
}
