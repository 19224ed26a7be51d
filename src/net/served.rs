//! A connection as both versions of HTTP see it, and the dispatch of its requests that are not
//! gRPC.

use std::rc::Rc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use urd_base::error::Unavailable;
use urd_memory::{Grant, Kind};
use urd_rpc::arrival::long_wait_bytes;
use urd_rpc::gateway::{
    ConnectionBacklog, GatewaySettings, is_gateway_request, method_at, refusal,
};
use urd_rpc::responses::plain;
use urd_rpc::status::too_large;
use urd_rpc::{Body, ClientInfo, Code, NOT_READY_TEXT, Scope, Service, Status, hosts};

use super::connections::Connections;
use super::control::Control;
use super::gateway;
use super::options::FLOOR_BYTES;
use super::statistics::increase;

/// Why the body of a request that is not gRPC did not reach the service.
#[derive(Clone, Copy, Debug)]
pub(super) enum BodyFailure {
    /// The body has at least this many bytes.
    TooLarge(usize),
    Unreadable,
    /// The body has stalled while others need its memory, or there is no memory to keep it.
    NoMemory,
}

impl BodyFailure {
    /// The response outside of the JSON gateway.
    pub(super) fn plain_response(self) -> Response<Bytes> {
        match self {
            Self::TooLarge(_) => {
                plain(StatusCode::PAYLOAD_TOO_LARGE, "the request body is too large\n")
            }
            Self::Unreadable => plain(StatusCode::BAD_REQUEST, "the request body cannot be read\n"),
            Self::NoMemory => refusal(&Unavailable::TooManyRequests.into()),
        }
    }

    /// The gateway's error. etcd's gateway converts a request of any size, and reports the size of
    /// the gRPC message. Here that is estimated from the JSON.
    pub(super) fn status(self, message_bytes_max: usize) -> Status {
        match self {
            Self::TooLarge(json_bytes) => too_large(json_bytes / 4 * 3, message_bytes_max),
            Self::Unreadable => Status::new(Code::InvalidArgument, "unexpected EOF"),
            Self::NoMemory => Unavailable::TooManyRequests.into(),
        }
    }
}

/// Whether `path` is the gateway's route of Lock, Campaign or Observe, which wait for other clients. See
/// [`ServedConnection::admit_long_wait`].
pub(super) fn is_long_wait(path: &str) -> bool {
    method_at(path).is_some_and(urd_rpc::Method::keeps_request)
}

/// The state that all requests of a connection share.
pub(super) struct ServedConnection<S> {
    pub(super) scope: Scope,
    pub(super) is_encrypted: bool,
    pub(super) client: Rc<ClientInfo>,
    pub(super) service: Rc<S>,
    pub(super) connections: Rc<Connections>,
    pub(super) control: Rc<Control>,
}

impl<S: Service> ServedConnection<S> {
    /// The error response if a request's origin or host is not allowed. Over TLS all hosts are.
    pub(super) fn access_refusal(&self, uri: &Uri, headers: &HeaderMap) -> Option<Response<Bytes>> {
        let options = self.connections.options();
        let authority = hosts::authority(uri, headers);
        options.origins.refusal(authority, headers).or_else(|| {
            if self.is_encrypted {
                return None;
            }
            let client = self.client.address;
            options.hosts.refusal(&options.origins, self.scope, client, authority, headers)
        })
    }

    /// The JSON gateway's settings, if it is enabled on this listener and serves this HTTP method
    /// and path.
    pub(super) fn gateway_settings(&self, method: &Method, path: &str) -> Option<GatewaySettings> {
        if self.scope.has_gateway() && is_gateway_request(method, path) {
            self.service.gateway()
        } else {
            None
        }
    }

    /// The memory for a Lock, Campaign or Observe over HTTP/1.1. `None` counts as a refusal.
    pub(super) fn admit_long_wait(&self, request_bytes: usize) -> Option<Grant> {
        let account = &self.client.account;
        let grant = account.try_take(Kind::Lasting, long_wait_bytes(request_bytes));
        if grant.is_none() {
            account.pool().count_refusal();
        }
        grant
    }

    /// The response to a request whose body has failed.
    pub(super) fn refuse_body(&self, head: &Parts, failure: BodyFailure) -> Response<Bytes> {
        if self.gateway_settings(&head.method, head.uri.path()).is_none() {
            return failure.plain_response();
        }
        let options = self.connections.options();
        let mut response = refusal(&failure.status(options.message_bytes_max));
        response.headers_mut().extend(options.origins.fields(&head.headers));
        response
    }

    /// Passes a request to the JSON gateway, or else to the service, and adds the CORS headers.
    pub(super) async fn respond(
        &self,
        client: &Rc<ClientInfo>,
        request: Request<Body>,
        backlog: Rc<dyn ConnectionBacklog>,
    ) -> Response<Body> {
        let cors_headers = self.connections.options().origins.fields(request.headers());
        let Self { scope, service, connections, .. } = self;
        increase(&connections.statistics().http_requests, 1);
        if let Some(settings) = self.gateway_settings(request.method(), request.uri().path()) {
            let mut response =
                gateway::serve(service, settings, client, backlog, connections, request).await;
            response.headers_mut().extend(cors_headers);
            return response.map(|body| cover(client, body));
        }
        let is_for_gateway = is_gateway_request(request.method(), request.uri().path());
        // Discard a streamed body. Only requests for the JSON gateway have one, and they get here
        // only if the gateway is off.
        let request = request.map(|body| match body {
            Body::Whole(bytes) => bytes,
            Body::Pieces(_) => Bytes::new(),
        });
        // v2 gets the memory for its keys by itself.
        if request.method() == Method::GET
            && !request.uri().path().starts_with("/v2/keys")
            && !is_for_gateway
            && let Some(mut response) = self.read_page(client, &request).await
        {
            response.headers_mut().extend(cors_headers);
            return response;
        }
        let mut response = service.http(*scope, client, request).await;
        if is_for_gateway
            && *scope == Scope::NotReady
            && response.status() == StatusCode::SERVICE_UNAVAILABLE
        {
            // The gateway's clients read every error as JSON. The service's other headers stay.
            let (head, json) =
                refusal(&Status::new(Code::Unavailable, NOT_READY_TEXT)).into_parts();
            response.headers_mut().extend(head.headers);
            *response.body_mut() = Body::Whole(json);
        }
        response.headers_mut().extend(cors_headers);
        response.map(|body| cover(client, body))
    }

    /// The size of a page, such as the metrics, is known only afterwards. If the pool is exhausted,
    /// the request waits for memory and starts again. `None` if waiting cannot help.
    async fn read_page(
        &self,
        client: &Rc<ClientInfo>,
        request: &Request<Bytes>,
    ) -> Option<Response<Body>> {
        let mut grant = client.account.grant(Kind::Work);
        loop {
            let response = self.service.http(self.scope, client, request.clone()).await;
            let (head, body) = response.into_parts();
            let Body::Whole(text) = body else { return Some(Response::from_parts(head, body)) };
            let bytes = text.len();
            if bytes <= FLOOR_BYTES || grant.try_cover(bytes) {
                return Some(Response::from_parts(head, Body::Whole(grant.attach(text))));
            }
            drop(text);
            grant.resize_for_retry(0, bytes).await.ok()?;
        }
    }
}

/// A long body keeps a grant until the client has taken it. Pieces bring their own.
fn cover(client: &ClientInfo, body: Body) -> Body {
    match body {
        Body::Whole(bytes) if bytes.len() > FLOOR_BYTES => {
            Body::Whole(client.account.cover(Kind::Work, bytes.len()).attach(bytes))
        }
        body => body,
    }
}
