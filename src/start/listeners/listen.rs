//! Opens the ports and unix sockets that the flags name.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use urd_config::{Config, ListenAddress, ListenUrl};
use urd_net::{BindError, Bound, ListenerOptions};
use urd_rpc::Scope;
use urd_runtime::tcp::Sharing;
use urd_system::stop::Stop;

use super::certificates::Certificates;
use crate::error::RunError;

/// How long a start waits for an address that is in use.
const BIND_TIMEOUT: Duration = Duration::from_secs(3);

/// An open port or socket, and how to serve its connections.
pub type Listening = (Bound, ListenerOptions);

pub struct Listeners {
    pub clients: Vec<Listening>,
    pub peers: Vec<Listening>,
}

impl Listeners {
    pub(crate) fn open(
        config: &Config,
        certificates: &Certificates,
        stop: &Stop,
    ) -> Result<Self, RunError> {
        let open_scope = |scope| open(scope, config, certificates, stop);
        // As in etcd, `--listen-client-urls` serves only gRPC if `--listen-client-http-urls` is
        // given.
        let client_scope = match config.listen_client_http_urls[..] {
            [] => Scope::Clients,
            _ => Scope::Grpc,
        };
        let mut clients = open_scope(client_scope)?;
        clients.extend(open_scope(Scope::Http)?);
        Ok(Self { clients, peers: open_scope(Scope::Peers)? })
    }
}

/// Opens the URLs of the `--listen-...` flag that belongs to `scope`.
pub(crate) fn open(
    scope: Scope,
    config: &Config,
    certificates: &Certificates,
    stop: &Stop,
) -> Result<Vec<Listening>, RunError> {
    let urls = match scope {
        Scope::Clients | Scope::Grpc | Scope::NotReady => &config.listen_client_urls,
        Scope::Http => &config.listen_client_http_urls,
        Scope::Metrics => &config.listen_metrics_urls,
        Scope::Peers => &config.listen_peer_urls,
    };
    let has_twin = |url: &ListenUrl| urls.iter().any(|other| url.is_twin(other));
    let open_url = |url: &ListenUrl| {
        // Retry an address that is in use: the kernel closes a killed process's listener only after
        // it has removed that process's io_uring.
        let bound = stop
            .retry(BIND_TIMEOUT, || bind(url.address(), config), BindError::is_in_use)?
            .map_err(|source| RunError::Listen { purpose: scope.flag(), source })?;
        let identity = match scope {
            _ if !url.is_encrypted() => None,
            Scope::Peers => Some(Arc::clone(&certificates.peer)),
            _ => certificates.client.clone(),
        };
        Ok((bound, ListenerOptions { scope, identity, is_tls_optional: has_twin(url) }))
    };
    // If an address is listed both with and without TLS, open it once: one socket serves both.
    urls.iter().filter(|url| url.is_encrypted() || !has_twin(url)).map(open_url).collect()
}

/// Second descriptors of `listeners`, for an executor that serves them for a while.
pub(crate) fn duplicate(listeners: &[Listening]) -> io::Result<Vec<Listening>> {
    listeners.iter().map(|(bound, options)| Ok((bound.try_clone()?, options.clone()))).collect()
}

fn bind(address: &ListenAddress, config: &Config) -> Result<Bound, BindError> {
    match address {
        ListenAddress::Tcp(tcp) => Bound::bind_shared(*tcp, port_sharing(*tcp, config)),
        ListenAddress::Unix(path) => Bound::bind_unix(path),
    }
}

/// `0.0.0.0` includes IPv6, unless an IPv6 URL has the same port.
fn port_sharing(address: SocketAddr, config: &Config) -> Sharing {
    let urls = [
        &config.listen_client_urls,
        &config.listen_client_http_urls,
        &config.listen_metrics_urls,
        &config.listen_peer_urls,
    ];
    let has_url_of_other_family = urls.into_iter().flatten().any(|url| {
        matches!(url.address(), ListenAddress::Tcp(other)
            if other.port() == address.port() && other.is_ipv4() != address.is_ipv4())
    });
    Sharing { reuses_port: config.network.reuses_ports, is_single_family: has_url_of_other_family }
}
