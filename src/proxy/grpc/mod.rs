//! `grpc-proxy start`: serves etcd's v3 API, and forwards requests to a cluster.
//!
//! ```text
//! clients ── net ──> Proxy (a Service) ── client ──> member
//! ```
//!
//! The proxy has one connection to a member, and moves to the next member if it breaks. Listeners,
//! TLS, HTTP/2 and gRPC are the same as in a member (`net`). Requests and responses are forwarded
//! as bytes, with the caller's token. There are two threads: one serves the proxy's clients, the
//! other talks to the cluster.

mod cache;
mod lease;
mod namespace;
mod pages;
mod proxy;
mod registration;
mod server_streams;
mod service;
mod settings;
mod standalone;
mod users;
mod watch;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use urd_client::tls::{self, TlsIdentity};
use urd_client::{Client, SourceCluster};
use urd_net as net;
use urd_rpc::Scope;
use urd_system::certificate::own_certificate;

pub use self::settings::{ProxySettings, RegistrationSettings};

pub struct GrpcProxy {
    pub listeners: Vec<ProxyListener>,
    pub tls: tls::Settings,
    /// Set if the proxy creates a self-signed certificate (`--auto-tls`).
    pub self_signed: Option<SelfSignedCertificate>,
    /// The cluster that requests are forwarded to.
    pub cluster: SourceCluster,
    /// `--endpoints-auto-sync-interval`: how often the proxy fetches the members' client URLs. Zero
    /// means never.
    pub sync_interval: Duration,
    pub connections: net::Options,
    pub settings: ProxySettings,
}

pub struct ProxyListener {
    pub scope: Scope,
    pub address: SocketAddr,
    pub is_encrypted: bool,
}

/// The self-signed certificate of `--auto-tls`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSignedCertificate {
    pub directory: PathBuf,
    pub validity_years: u32,
}

impl GrpcProxy {
    /// Runs the proxy until SIGTERM or SIGINT.
    pub fn run(self) -> Result<(), Box<dyn std::error::Error>> {
        let identity = match &self.self_signed {
            Some(SelfSignedCertificate { directory, validity_years }) => {
                let hosts: Vec<String> =
                    self.listeners.iter().map(|it| it.address.ip().to_string()).collect();
                let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
                Some(own_certificate(directory, "proxy", &self.tls, &hosts, *validity_years)?)
            }
            None if self.tls.has_certificate() => Some(TlsIdentity::load(&self.tls)?),
            None => None,
        };
        if let Some(identity) = &identity {
            // Reload the certificate's files when they change. "client" labels the log messages.
            tls::watch(identity, "client");
        }
        let mut listeners = Vec::new();
        for ProxyListener { scope, address, is_encrypted } in self.listeners {
            let bound = net::Bound::bind(address)?;
            let identity = if is_encrypted { identity.clone() } else { None };
            tracing::info!(?scope, %address, is_encrypted, "listening for gRPC proxy client requests");
            listeners
                .push((bound, net::ListenerOptions { scope, identity, is_tls_optional: false }));
        }
        let client = Client::start_forwarding(&self.cluster)?;
        if !self.sync_interval.is_zero() {
            client.sync_endpoints(self.sync_interval);
        }
        Ok(standalone::serve(listeners, self.connections, client, self.settings)?)
    }
}
