//! Connects a migration to its source through the gRPC client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{StreamExt, stream};
use urd_api::migration::source::{
    CALL_TIMEOUT, HttpAnswer, OpenPage, PerEndpoint, ResponseGate, Responses, SourceCall,
    SourceClient, SourceLink, UnusableEndpoint,
};
use urd_base::ids::{LeaseId, Revision};
use urd_client::{Client, EndpointError, Metadata, Raw};
use urd_proto::etcdserverpb::{HashKvResponse, LeaseTimeToLiveResponse, StatusResponse};
use urd_rpc::{Method, Status};

struct ClientLink(Client);

pub fn over(client: Client) -> SourceClient {
    SourceClient::new(Arc::new(ClientLink(client)))
}

impl SourceLink for ClientLink {
    fn call(
        &self,
        timeout: Duration,
        method: Method,
        request: Bytes,
    ) -> SourceCall<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            let Raw(response) = self.0.unary_within(timeout, method.path(), Raw(request)).await?;
            Ok(response)
        })
    }

    fn call_gated(
        &self,
        timeout: Duration,
        method: Method,
        request: Bytes,
        gate: ResponseGate,
    ) -> SourceCall<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            Ok(self.0.unary_gated(timeout, method.path(), Raw(request), gate).await?.0)
        })
    }

    fn call_as(
        &self,
        token: Option<Bytes>,
        timeout: Duration,
        method: Method,
        request: Bytes,
    ) -> SourceCall<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            self.0.reach(timeout).await?;
            let metadata = Metadata { token, needs_leader: false };
            Ok(self.0.forward(method.path(), metadata, request).await?)
        })
    }

    fn open(&self, method: Method, request: Bytes) -> SourceCall<'_, Result<Responses, Status>> {
        Box::pin(async move {
            let (path, request) = (method.path(), Raw(request));
            // Keep the sender, because etcd ends a watch when its requests end.
            let call = if method.streams_requests() {
                let (requests, responses) = self.0.streaming::<_, Raw>(path, request).await?;
                (Some(requests), responses)
            } else {
                (None, self.0.server_streaming(path, request).await?)
            };
            let responses = stream::unfold(call, |mut call| async move {
                let response = call.1.next().await?;
                Some((response.map(|Raw(bytes)| bytes).map_err(Status::from), call))
            });
            Ok(responses.fuse().boxed_local())
        })
    }

    fn lease_times(
        &self,
        ids: Vec<LeaseId>,
    ) -> SourceCall<'_, Result<Vec<LeaseTimeToLiveResponse>, Status>> {
        Box::pin(async { Ok(self.0.lease_times(ids).await?) })
    }

    fn statuses(&self) -> SourceCall<'_, PerEndpoint<StatusResponse, UnusableEndpoint>> {
        let unusable = |error| match error {
            EndpointError::Learner => UnusableEndpoint::Learner,
            other => UnusableEndpoint::Silent(other.to_string()),
        };
        Box::pin(async move {
            let statuses = self.0.statuses().await.into_iter();
            statuses.map(|(url, status)| (url, status.map_err(unusable))).collect()
        })
    }

    fn hashes(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> SourceCall<'_, PerEndpoint<HashKvResponse>> {
        Box::pin(self.0.hashes(revision.0, timeout))
    }

    fn metrics(&self) -> SourceCall<'_, PerEndpoint<Bytes>> {
        Box::pin(self.0.get_each("/metrics"))
    }

    fn begin_page(
        &self,
        endpoint: String,
        path: String,
    ) -> SourceCall<'_, Result<OpenPage, Status>> {
        Box::pin(async move { Ok(self.0.begin_page(endpoint, path, CALL_TIMEOUT).await?) })
    }

    fn page(
        &self,
        endpoint: Option<String>,
        path: String,
        timeout: Duration,
    ) -> SourceCall<'_, Result<HttpAnswer, Status>> {
        Box::pin(async move { Ok(self.0.page(endpoint, path, timeout).await?) })
    }

    fn stay_with(&self, cluster: u64) {
        self.0.stay_with(cluster);
    }

    fn endpoints(&self) -> &str {
        self.0.endpoints()
    }
}
