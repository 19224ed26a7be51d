//! A gRPC client that sends messages as they are and returns responses as they are, without
//! retries. It uses tonic, which is not part of Urd, so the tests see what other clients see.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use http::uri::PathAndQuery;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, skip_field};
use tonic::client::Grpc;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;
use urd_proto::etcdserverpb as pb;

/// Larger than any response.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// A connection to a server. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    grpc: Grpc<Channel>,
    token: Option<MetadataValue<Ascii>>,
}

/// An encoded message, for calls of any method. The response is dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Raw(Bytes);

impl Raw {
    pub(crate) fn new(message: &impl Message) -> Raw {
        Raw(message.encode_to_vec().into())
    }
}

impl Message for Raw {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        buffer.put_slice(&self.0);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        skip_field(wire_type, tag, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// A unary method with its path and types.
macro_rules! unary {
    ($($name:ident($path:literal): $request:ident -> $response:ident;)*) => {
        $(pub(crate) async fn $name(&mut self, request: pb::$request) -> Result<pb::$response, Status> {
            self.call($path, request).await
        })*
    };
}

impl Client {
    /// Connects. Panics if there is no server.
    pub(crate) async fn connect(endpoint: &str) -> Client {
        Self::try_connect(endpoint)
            .await
            .unwrap_or_else(|error| panic!("connect to {endpoint}: {error:?}"))
    }

    pub(crate) async fn try_connect(endpoint: &str) -> Result<Client, tonic::transport::Error> {
        let channel = Endpoint::from_shared(format!("http://{endpoint}"))?
            .connect_timeout(Duration::from_secs(10))
            .connect()
            .await?;
        let grpc = Grpc::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        Ok(Client { grpc, token: None })
    }

    /// A client on the same connection that sends this token with each call.
    pub(crate) fn with_token(&self, token: &str) -> Client {
        let token = token.parse().expect("a token is printable ASCII");
        Client { grpc: self.grpc.clone(), token: Some(token) }
    }

    pub(crate) fn token(&self) -> Option<String> {
        let token = self.token.as_ref()?;
        Some(token.to_str().expect("a token is printable ASCII").to_owned())
    }

    pub(crate) fn without_token(&self) -> Client {
        Client { grpc: self.grpc.clone(), token: None }
    }

    /// Authenticates a user. Returns a client that sends the user's token.
    pub(crate) async fn log_in(&self, name: &str, password: &str) -> Result<Client, Status> {
        let request =
            pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let mut guest = self.without_token();
        let answer: pb::AuthenticateResponse =
            guest.call("/etcdserverpb.Auth/Authenticate", request).await?;
        Ok(self.with_token(&answer.token))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    pub(crate) async fn call<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.send(path, self.request(request)).await
    }

    /// A unary call with metadata or a deadline.
    pub(crate) async fn send<Q, A>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.ready().await?;
        let codec = ProstCodec::<Q, A>::default();
        let response = self.grpc.unary(request, PathAndQuery::from_static(path), codec).await?;
        Ok(response.into_inner())
    }

    /// A call with a stream of responses.
    pub(crate) async fn responses<Q, A>(
        &mut self,
        path: &'static str,
        request: Q,
    ) -> Result<tonic::Streaming<A>, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.ready().await?;
        let codec = ProstCodec::<Q, A>::default();
        let path = PathAndQuery::from_static(path);
        let request = self.request(request);
        Ok(self.grpc.server_streaming(request, path, codec).await?.into_inner())
    }

    /// Returns all responses of a streaming call.
    pub(crate) async fn collect<Q, A>(
        &mut self,
        path: &'static str,
        request: Q,
    ) -> Result<Vec<A>, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let mut stream = self.responses(path, request).await?;
        let mut messages = Vec::new();
        while let Some(message) = stream.message().await? {
            messages.push(message);
        }
        Ok(messages)
    }

    /// Returns the first response of a streaming call.
    pub(crate) async fn first<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.responses(path, request).await?.message().await.map(Option::unwrap_or_default)
    }

    /// A call with streams in both directions.
    pub(crate) async fn converse<Q, A>(
        &mut self,
        path: &'static str,
        requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
    ) -> Result<tonic::Streaming<A>, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.ready().await?;
        let codec = ProstCodec::<Q, A>::default();
        let path = PathAndQuery::from_static(path);
        let requests = self.request(requests);
        Ok(self.grpc.streaming(requests, path, codec).await?.into_inner())
    }

    async fn ready(&mut self) -> Result<(), Status> {
        self.grpc
            .ready()
            .await
            .map_err(|error| Status::unavailable(format!("not connected: {error}")))
    }

    unary! {
        range("/etcdserverpb.KV/Range"): RangeRequest -> RangeResponse;
        put("/etcdserverpb.KV/Put"): PutRequest -> PutResponse;
        delete_range("/etcdserverpb.KV/DeleteRange"): DeleteRangeRequest -> DeleteRangeResponse;
        txn("/etcdserverpb.KV/Txn"): TxnRequest -> TxnResponse;
        compact("/etcdserverpb.KV/Compact"): CompactionRequest -> CompactionResponse;
        lease_grant("/etcdserverpb.Lease/LeaseGrant"): LeaseGrantRequest -> LeaseGrantResponse;
        lease_revoke("/etcdserverpb.Lease/LeaseRevoke"): LeaseRevokeRequest -> LeaseRevokeResponse;
        lease_time_to_live("/etcdserverpb.Lease/LeaseTimeToLive"): LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse;
        lease_leases("/etcdserverpb.Lease/LeaseLeases"): LeaseLeasesRequest -> LeaseLeasesResponse;
        alarm("/etcdserverpb.Maintenance/Alarm"): AlarmRequest -> AlarmResponse;
        defragment("/etcdserverpb.Maintenance/Defragment"): DefragmentRequest -> DefragmentResponse;
        status("/etcdserverpb.Maintenance/Status"): StatusRequest -> StatusResponse;
        hash("/etcdserverpb.Maintenance/Hash"): HashRequest -> HashResponse;
        hash_kv("/etcdserverpb.Maintenance/HashKV"): HashKvRequest -> HashKvResponse;
    }
}

pub(crate) fn put_request(key: &str, value: &[u8]) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_vec().into(),
        ..Default::default()
    }
}

/// A linearizable read of one key.
pub(crate) fn get_request(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

/// All keys with a prefix, which must not end in 0xff.
pub(crate) fn prefix_request(prefix: &str) -> pb::RangeRequest {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    pb::RangeRequest { key: prefix.to_owned().into(), range_end: end.into(), ..Default::default() }
}
