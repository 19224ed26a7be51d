//! A connection as both versions of HTTP see it, and the dispatch of its requests that are not
//! gRPC.

use std::rc::Rc;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, Uri};
use urd_rpc::gateway::{ConnectionBacklog, GatewaySettings, is_gateway_request};
use urd_rpc::{Body, ClientInfo, Scope, Service, hosts};

use super::connections::Connections;
use super::control::Control;
use super::gateway;
use super::statistics::increase;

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
    /// The error response if `--host-whitelist` forbids a request's host. Over TLS all hosts are
    /// allowed.
    pub(super) fn host_refusal(&self, uri: &Uri, headers: &HeaderMap) -> Option<Response<Bytes>> {
        if self.is_encrypted {
            None
        } else {
            hosts::refusal_of_host(self.service.allowed_hosts(), self.scope, uri, headers)
        }
    }

    /// The JSON gateway's settings, if it is enabled on this listener and serves this HTTP method
    /// and path.
    pub(super) fn gateway_settings(
        &self,
        method: &Method,
        path: &str,
    ) -> Option<GatewaySettings<'_>> {
        if self.scope.has_gateway() && is_gateway_request(method, path) {
            self.service.gateway()
        } else {
            None
        }
    }

    /// Passes a request to the JSON gateway, or else to the service.
    pub(super) async fn respond(
        &self,
        request: Request<Body>,
        backlog: Rc<dyn ConnectionBacklog>,
    ) -> Response<Body> {
        let Self { scope, client, service, connections, .. } = self;
        increase(&connections.statistics().http_requests, 1);
        if let Some(settings) = self.gateway_settings(request.method(), request.uri().path()) {
            return gateway::serve(service, settings, client, backlog, connections, request).await;
        }
        // Discard a streamed body. Only requests for the JSON gateway have one, and they get here
        // only if the gateway is off.
        let request = request.map(|body| match body {
            Body::Whole(bytes) => bytes,
            Body::Pieces(_) => Bytes::new(),
        });
        service.http(*scope, client, request).await
    }
}
