//! A single tonic call on one connection: its metadata, and how to interpret its status.

use std::error::Error;
use std::time::Instant;

use bytes::Bytes;
use futures_lite::stream::Stream;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;
use urd_base::error::Rejected;
use urd_proto::etcdserverpb as pb;
use urd_proto::grpc_health_v1::health_check_response::ServingStatus;
use urd_proto::grpc_health_v1::{HealthCheckRequest, HealthCheckResponse};

use crate::gate::{GatedChannel, ResponseGate};
use crate::raw::Raw;

pub const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

#[derive(Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Metadata {
    pub token: Option<Bytes>,
    /// Whether the call should fail while the member knows no leader (etcd's metadata `hasleader`).
    pub needs_leader: bool,
}

impl Metadata {
    /// A token that is not a valid header value is left out.
    fn wrap_in_request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        let token = self.token.as_ref().map(|token| MetadataValue::try_from(&token[..]));
        if let Some(Ok(mut token)) = token {
            token.set_sensitive(true);
            metadata.insert("token", token);
        }
        if self.needs_leader {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        request
    }
}

/// An HTTP/2 connection to one endpoint, with its auth token. `T` identifies the endpoint. Clones
/// share the connection.
#[derive(Clone)]
pub struct EndpointConnection<T> {
    pub target: T,
    pub metadata: Metadata,
    /// When this connection got its auth token, or was opened if it has not logged in.
    pub(crate) token_set_at: Instant,
    /// Serial number that [`Failover`](crate::failover::Failover) assigns when it switches to this
    /// connection; 0 until then.
    pub(crate) serial_number: u64,
    channel: Channel,
    response_bytes_max: usize,
}

impl<T> EndpointConnection<T> {
    pub fn new(target: T, channel: Channel, response_bytes_max: usize) -> EndpointConnection<T> {
        EndpointConnection {
            target,
            metadata: Metadata::default(),
            token_set_at: Instant::now(),
            serial_number: 0,
            channel,
            response_bytes_max,
        }
    }

    pub fn set_token(&mut self, token: Option<Bytes>) {
        self.metadata.token = token;
        self.token_set_at = Instant::now();
    }

    async fn ready_client<S: GrpcService<Body>>(&self, channel: S) -> Result<Grpc<S>, Status> {
        let mut grpc = Grpc::new(channel)
            .max_decoding_message_size(self.response_bytes_max)
            .max_encoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc)
    }

    /// Makes a call with one request and one response, without a timeout.
    pub async fn unary<A: Message + Default>(
        &self,
        path: &'static str,
        metadata: &Metadata,
        request: impl Message,
    ) -> Result<A, Status> {
        self.unary_raw(path, metadata, Raw::from_message(&request), None).await?.decode_response()
    }

    pub(crate) async fn unary_raw(
        &self,
        path: &'static str,
        metadata: &Metadata,
        request: Raw,
        gate: Option<&ResponseGate>,
    ) -> Result<Raw, Status> {
        let (request, path) = (metadata.wrap_in_request(request), PathAndQuery::from_static(path));
        let (channel, codec) = (self.channel.clone(), ProstCodec::default());
        let response = match gate.cloned() {
            None => self.ready_client(channel).await?.unary(request, path, codec).await,
            Some(gate) => {
                let mut grpc = self.ready_client(GatedChannel { channel, gate }).await?;
                Box::pin(grpc.unary(request, path, codec)).await
            }
        };
        Ok(response?.into_inner())
    }

    /// Starts a bidirectional streaming call of the gRPC method `path`, without a timeout.
    pub async fn streaming<Q: Message + 'static, A: Message + Default + 'static>(
        &self,
        path: &'static str,
        metadata: &Metadata,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<A>, Status> {
        let mut grpc = self.ready_client(self.channel.clone()).await?;
        let path = PathAndQuery::from_static(path);
        Ok(grpc
            .streaming(metadata.wrap_in_request(requests), path, ProstCodec::default())
            .await?
            .into_inner())
    }

    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        self.unary("/etcdserverpb.Maintenance/Status", &self.metadata, pb::StatusRequest {}).await
    }

    /// Whether the member asks its clients to move to other members. It reports that as NOT_SERVING
    /// of a special name in gRPC's health check. etcd responds with an error.
    pub async fn sheds_clients(&self) -> Result<bool, Status> {
        let request = HealthCheckRequest { service: urd_proto::NEW_CLIENTS_SERVICE.to_owned() };
        let response: HealthCheckResponse =
            self.unary("/grpc.health.v1.Health/Check", &self.metadata, request).await?;
        Ok(response.status() == ServingStatus::NotServing)
    }

    /// Returns the auth token, or `None` if authentication is disabled.
    pub async fn authenticate(
        &self,
        login: pb::AuthenticateRequest,
    ) -> Result<Option<Bytes>, Status> {
        match self.unary(AUTHENTICATE, &Metadata::default(), login).await {
            Ok(pb::AuthenticateResponse { token, .. }) => Ok(Some(token.into())),
            Err(status)
                if Rejected::from_text(status.message()) == Some(Rejected::AuthNotEnabled) =>
            {
                Ok(None)
            }
            Err(status) => Err(status),
        }
    }
}

/// Whether the connection has failed. Otherwise the status is from a server.
pub fn is_broken(status: &Status) -> bool {
    let codes = [Code::Unavailable, Code::Unknown, Code::Cancelled, Code::Internal];
    status.source().is_some() && codes.contains(&status.code())
}

/// Whether the server has reset the call's HTTP/2 stream. It has then accepted the connection, and
/// any TLS handshake.
pub fn is_reset_by_server(status: &Status) -> bool {
    let mut h2_errors = causes(status).filter_map(|error| error.downcast_ref::<h2::Error>());
    h2_errors.any(|error| error.is_reset() && error.is_remote())
}

/// Whether a request that was refused with this status text may succeed after a new login. The
/// request was not carried out. `has_password`: the client can get a new token.
pub fn needs_login(message: &str, has_password: bool) -> bool {
    match Rejected::from_text(message) {
        // This error is worth a retry even without a password: a client that authenticates by
        // certificate needs no new token.
        Some(Rejected::AuthOldRevision) => true,
        Some(Rejected::InvalidAuthToken | Rejected::UserNameEmpty) => has_password,
        _ => false,
    }
}

/// Iterates over `error` and its chain of sources, down to the root cause.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
