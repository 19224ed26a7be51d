//! The caller's end of a connection to a simulated cluster. It only queues calls, which the run
//! carries across.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{StreamExt, stream};
use prost::Message;
use tokio::sync::mpsc;
use urd_api::migration::source::{
    CALL_TIMEOUT, HttpAnswer, OpenPage, PerEndpoint, Responses, SourceCall, SourceClient,
    SourceLink, UnusableEndpoint,
};
use urd_base::ids::{LeaseId, Revision};
use urd_base::mutex::Mutex;
use urd_proto::etcdserverpb::{
    HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, StatusResponse,
};
use urd_rpc::status::Code;
use urd_rpc::{Method, Status};

type Response = Result<Bytes, Status>;

pub(crate) struct LinkRequest {
    pub(crate) method: Method,
    pub(crate) message: Bytes,
    /// For a stream: how long it survives without a connection.
    pub(crate) timeout: Duration,
    pub(crate) is_stream: bool,
    /// Dropping it ends the call.
    pub(crate) responses: mpsc::UnboundedSender<Response>,
}

#[derive(Default)]
pub(crate) struct Link(Mutex<Vec<LinkRequest>>);

impl Link {
    pub(crate) fn client(self: &Arc<Self>) -> SourceClient {
        SourceClient::new(Arc::clone(self) as _)
    }

    pub(crate) fn take_requests(&self) -> Vec<LinkRequest> {
        std::mem::take(&mut self.0.lock())
    }

    fn send(
        &self,
        timeout: Duration,
        method: Method,
        message: Bytes,
        is_stream: bool,
    ) -> Responses {
        let (responses, mut receiver) = mpsc::unbounded_channel();
        self.0.lock().push(LinkRequest { method, message, timeout, is_stream, responses });
        stream::poll_fn(move |context| receiver.poll_recv(context)).boxed_local()
    }
}

pub(crate) fn no_response() -> Status {
    Status::new(Code::Unavailable, "no response in time")
}

fn decode<A: Message + Default>(response: Bytes) -> A {
    A::decode(response).expect("a response can be decoded")
}

impl SourceLink for Link {
    fn call(&self, timeout: Duration, method: Method, request: Bytes) -> SourceCall<'_, Response> {
        let mut responses = self.send(timeout, method, request, false);
        Box::pin(async move { responses.next().await.unwrap_or_else(|| Err(no_response())) })
    }

    /// Every caller in the simulator has root's certificate.
    fn call_as(
        &self,
        _: Option<Bytes>,
        timeout: Duration,
        method: Method,
        request: Bytes,
    ) -> SourceCall<'_, Response> {
        self.call(timeout, method, request)
    }

    fn open(&self, method: Method, request: Bytes) -> SourceCall<'_, Result<Responses, Status>> {
        Box::pin(async move { Ok(self.send(CALL_TIMEOUT, method, request, true)) })
    }

    fn lease_times(
        &self,
        ids: Vec<LeaseId>,
    ) -> SourceCall<'_, Result<Vec<LeaseTimeToLiveResponse>, Status>> {
        let start = |LeaseId(id)| {
            let request = LeaseTimeToLiveRequest { id, keys: false }.encode_to_vec();
            self.call(CALL_TIMEOUT, Method::LeaseTimeToLive, request.into())
        };
        let calls: Vec<_> = ids.into_iter().map(start).collect();
        Box::pin(async move {
            let mut times = Vec::new();
            for call in calls {
                times.push(decode(call.await?));
            }
            Ok(times)
        })
    }

    fn statuses(&self) -> SourceCall<'_, PerEndpoint<StatusResponse, UnusableEndpoint>> {
        Box::pin(async {
            let status = self.call(CALL_TIMEOUT, Method::Status, Bytes::new()).await;
            let silent = |status: Status| UnusableEndpoint::Silent(status.message.into_owned());
            vec![(self.endpoints().to_owned(), status.map(decode).map_err(silent))]
        })
    }

    /// With its single endpoint, there is nothing to compare.
    fn hashes(&self, _: Revision, _: Duration) -> SourceCall<'_, PerEndpoint<HashKvResponse>> {
        Box::pin(async { Vec::new() })
    }

    fn metrics(&self) -> SourceCall<'_, PerEndpoint<Bytes>> {
        Box::pin(async { vec![(self.endpoints().to_owned(), Err("it has no metrics".to_owned()))] })
    }

    fn begin_page(&self, _: String, _: String) -> SourceCall<'_, Result<OpenPage, Status>> {
        Box::pin(async { Err(no_response()) })
    }

    fn page(
        &self,
        _: Option<String>,
        _: String,
        _: Duration,
    ) -> SourceCall<'_, Result<HttpAnswer, Status>> {
        Box::pin(async { Err(no_response()) })
    }

    /// A restored or replaced source has the same cluster id.
    fn stay_with(&self, _: u64) {}

    fn endpoints(&self) -> &str {
        "http://source:2379"
    }
}
