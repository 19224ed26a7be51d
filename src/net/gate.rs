//! Keeps clients from a member that may not serve, while its liveness probes pass.
//!
//! A held connection gets no byte of HTTP. So gRPC clients use their other endpoints, or wait as
//! they do for a starting etcd.

use std::sync::Arc;
use std::task::Poll;

use rustls::ServerConfig;
use urd_client::tls::TlsIdentity;
use urd_rpc::Scope;

use super::connections::{ClientGate, Connections};
use super::control::{ConnectionPhase, Control};
use super::transport::ClientTransport;

/// A held connection is read up to this many bytes, to find its request line and to notice that the
/// client has given up.
const HELD_BYTES_MAX: usize = 4096;

/// The TLS configuration for a new connection. The gate recognizes a browser only over HTTP/1.1, so
/// a member with a console prefers that version while it holds clients. Other members do not,
/// because a proxy that offers both versions needs HTTP/2 for gRPC.
pub(super) fn tls_config(identity: &TlsIdentity, connections: &Connections) -> Arc<ServerConfig> {
    let mut config = identity.server();
    if connections.gate() == (ClientGate::Holding { has_console: true }) {
        Arc::make_mut(&mut config).alpn_protocols.sort_by_key(|protocol| protocol == b"h2");
    }
    config
}

/// Waits until the gate lets a connection to an address of `scope` through, and returns the
/// services that it gets. `None` if the connection ends first.
pub(super) async fn pass(
    scope: Scope,
    transport: &ClientTransport,
    connections: &Connections,
    control: &Control,
) -> Option<Scope> {
    if !scope.has_grpc() && !scope.has_gateway() {
        return Some(scope);
    }
    let passing = transport.drive(|context| match connections.gate() {
        ClientGate::Open => {
            control.is_admitted_client.set(true);
            Poll::Ready(Some(scope))
        }
        ClientGate::Refusing => Poll::Ready(Some(Scope::NotReady)),
        ClientGate::Holding { .. } => {
            control.enter_phase(ConnectionPhase::Held, connections.current_tick());
            match transport.peek(context, HELD_BYTES_MAX, is_probe_or_console) {
                Some(true) => Poll::Ready(Some(Scope::NotReady)),
                Some(false) if !control.must_drain.get() => Poll::Pending,
                _ => Poll::Ready(None),
            }
        }
    });
    let scope = passing.await?;
    control.enter_phase(ConnectionPhase::Handshake, connections.current_tick());
    scope
}

/// Whether `bytes` begin with an HTTP/1 request for `/livez`, `/health?serializable=true` or the
/// console.
fn is_probe_or_console(bytes: &[u8]) -> bool {
    let target = bytes.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    match target.strip_prefix(b"/health?") {
        Some(query) => query.split(|byte| *byte == b'&').any(|it| it == b"serializable=true"),
        None => target.starts_with(b"/livez") || target.starts_with(b"/console"),
    }
}
