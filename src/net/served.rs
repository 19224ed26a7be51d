//! A connection as both versions of HTTP see it, and the dispatch of its requests that are not gRPC.

use std::rc::Rc;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, Uri};
use urd_rpc::gateway::{Backlog, GatewaySettings, is_ours};
use urd_rpc::{Body, ClientInfo, Scope, Service, hosts};

use super::connections::Connections;
use super::control::Control;
use super::gateway;
use super::statistics::add;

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
    /// The error response if `--host-whitelist` forbids a request's host. Over TLS all hosts are allowed.
    pub(super) fn refuse_host(&self, uri: &Uri, headers: &HeaderMap) -> Option<Response<Bytes>> {
        if self.is_encrypted {
            None
        } else {
            hosts::refuse(self.service.allowed_hosts(), self.scope, uri, headers)
        }
    }

    /// The JSON gateway's settings, if it is enabled on this listener and serves this HTTP method and path.
    pub(super) fn gateway(&self, method: &Method, path: &str) -> Option<GatewaySettings<'_>> {
        if self.scope.has_gateway() && is_ours(method, path) {
            self.service.gateway()
        } else {
            None
        }
    }

    /// Passes a request to the JSON gateway, or else to the service.
    pub(super) async fn respond(
        &self,
        request: Request<Body>,
        backlog: Rc<dyn Backlog>,
    ) -> Response<Body> {
        let Self { scope, client, service, connections, .. } = self;
        add(&connections.statistics().http_requests, 1);
        if let Some(settings) = self.gateway(request.method(), request.uri().path()) {
            return gateway::serve(service, settings, client, backlog, connections, request).await;
        }
        // Discard a streamed body. Only requests for the JSON gateway have one, and they get here only if the gateway is off.
        let request = request.map(|body| match body {
            Body::Whole(bytes) => bytes,
            Body::Pieces(_) => Bytes::new(),
        });
        service.http(*scope, client, request).await
    }
}
