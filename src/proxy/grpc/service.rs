//! The proxy as a [`Service`]: decides how each call is handled.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use urd_api::v3::reflection;
use urd_client::Metadata;
use urd_proto::etcdserverpb::{Member, MemberListResponse};
use urd_rpc::method::Streaming;
use urd_rpc::reply::unless_cancelled;
use urd_rpc::{Body, Call, Encoded, Method, Reply, Scope, Service, Status, gateway};
use urd_runtime as runtime;

use super::lease::keep_alive;
use super::proxy::{Proxy, encode_for_client};
use super::{pages, registration, server_streams, watch as watching};
use crate::addresses::address_in_authority;

impl Proxy {
    /// Answers `MemberList`. As in etcd's proxy, it lists proxies instead of members, so that
    /// clients stay connected to proxies.
    async fn member_list(&self, authority: Option<&str>) -> Result<Encoded, Status> {
        let mut members = match &self.settings.resolver {
            Some(resolver) => registration::registered_proxies(self, resolver).await?,
            None => Vec::new(),
        };
        if members.is_empty() {
            let address = authority
                .zip(self.settings.port_on_all_addresses)
                .and_then(|(authority, port)| address_in_authority(authority, port))
                .unwrap_or_else(|| self.settings.advertised_address.clone());
            members.push(Member {
                name: self.host_name.clone(),
                client_urls: vec![address],
                ..Member::default()
            });
        }
        Ok(Encoded::new(&MemberListResponse { members, ..MemberListResponse::default() }))
    }

    async fn serve_unary(
        self: Rc<Self>,
        method: Method,
        metadata: Metadata,
        authority: Option<Arc<str>>,
        message: Bytes,
        reply: Box<dyn Reply>,
    ) {
        let responding = async {
            match method {
                Method::MemberList if !self.settings.advertised_address.is_empty() => {
                    self.member_list(authority.as_deref()).await
                }
                _ => Ok(encode_for_client(&self.respond(method, metadata, message).await?)),
            }
        };
        // If the client cancels, dropping `responding` cancels the request at the cluster.
        let response = unless_cancelled(&*reply, responding).await;
        reply.respond(response);
    }
}

impl Service for Proxy {
    /// Serves a client's gRPC call in a new task. Watches and lease keep-alives share streams to
    /// the cluster. Other streaming calls are forwarded one to one.
    fn call(self: &Rc<Self>, call: Call) {
        let Call { method, needs_leader, credentials, message, reply, .. } = call;
        let authority = credentials.client.authority.clone();
        let token = credentials.token.map(|token| token.0);
        let metadata = Metadata { token, needs_leader };
        let proxy = Rc::clone(self);
        match method.streaming() {
            Streaming::Unary => {
                runtime::spawn_local(proxy.serve_unary(method, metadata, authority, message, reply))
            }
            Streaming::Both if method == Method::Watch => {
                runtime::spawn_local(watching::watch(proxy, metadata, reply.stream()))
            }
            Streaming::Both if method == Method::LeaseKeepAlive => {
                runtime::spawn_local(keep_alive(proxy, metadata, reply.stream()))
            }
            // The proxy serves gRPC reflection itself, because the members may be etcd, which has
            // none.
            Streaming::Both if method.is_reflection() => {
                runtime::spawn_local(reflection::serve(reply.stream(), proxy.wait_for_shutdown()))
            }
            Streaming::Answers | Streaming::Both => runtime::spawn_local(
                server_streams::forward_stream(proxy, method, metadata, message, reply.stream()),
            ),
        }
        .detach();
    }

    fn gateway(&self) -> Option<gateway::GatewaySettings> {
        // `is_auth_enabled` would make the JSON gateway reject client certificates with a common
        // name. That is needless here: the proxy never authenticates users by certificate.
        Some(gateway::GatewaySettings { is_auth_enabled: false })
    }

    async fn http(
        self: &Rc<Self>,
        _: Scope,
        _: &Rc<urd_rpc::ClientInfo>,
        request: http::Request<Bytes>,
    ) -> http::Response<Body> {
        pages::serve(self, &request).await.map(Body::Whole)
    }
}
