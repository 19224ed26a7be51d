//! Keeps clients from a member that may not serve, while its liveness probes pass.
//!
//! A held connection gets no byte of HTTP. So gRPC clients use their other endpoints, or wait as
//! they do for a starting etcd.
//!
//! A client that closes its sending side may have given up, and its write must not run minutes
//! later. Only a `GET` stays held for a while in that case, since the client may be `nc`.

use std::task::Poll;

use http::Uri;
use urd_rpc::Scope;
use urd_rpc::gateway::body_bytes_max;

use super::connections::{ClientGate, Connections};
use super::control::{ConnectionPhase, Control};
use super::http2;
use super::options::Options;
use super::sniff::Protocol;
use super::transport::ClientTransport;

/// How much of a held connection is searched for its request. A browser's request can have several
/// kilobytes of cookies.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Waits until the gate lets a connection to an address of `scope` through, and returns the
/// services that it gets. `None` if the connection ends first.
pub(super) async fn pass(
    scope: Scope,
    protocol: Protocol,
    transport: &ClientTransport,
    connections: &Connections,
    control: &Control,
) -> Option<Scope> {
    if !scope.has_grpc() && !scope.has_gateway() {
        return Some(scope);
    }
    let Options { message_bytes_max, .. } = connections.options();
    let mut is_sending = true;
    let passing = transport.drive(|context| match connections.gate() {
        ClientGate::Open => {
            control.is_admitted_client.set(true);
            Poll::Ready(Some(scope))
        }
        ClientGate::Refusing => Poll::Ready(Some(Scope::NotReady)),
        ClientGate::Holding => {
            if is_sending {
                // The end of input only shows after the whole request.
                let affordable = transport.unread().len() + control.account.spare();
                let bytes_max = affordable.min(body_bytes_max(*message_bytes_max) + HEAD_BYTES_MAX);
                is_sending = transport.read_ahead(context, bytes_max);
                let phase =
                    if is_sending { ConnectionPhase::Held } else { ConnectionPhase::HeldAfterEof };
                control.enter_phase(phase, connections.current_tick());
            }
            let unread = transport.unread();
            let head = &unread[..unread.len().min(HEAD_BYTES_MAX)];
            if requests_probe_or_console(protocol, head) {
                Poll::Ready(Some(Scope::NotReady))
            } else if (is_sending || head.starts_with(b"GET ")) && !control.must_drain.get() {
                Poll::Pending
            } else {
                Poll::Ready(None)
            }
        }
    });
    let scope = passing.await?;
    control.enter_phase(ConnectionPhase::New, connections.current_tick());
    scope
}

/// Whether a connection that begins with `bytes` has asked for something that needs no data. Over
/// HTTP/2 any of its requests counts, because a browser sends all of them on one connection.
fn requests_probe_or_console(protocol: Protocol, bytes: &[u8]) -> bool {
    match protocol {
        Protocol::Http1 => {
            bytes.split(|byte| *byte == b' ').nth(1).is_some_and(is_probe_or_console)
        }
        Protocol::Http2 => http2::requested_uris(bytes)
            .iter()
            .filter_map(Uri::path_and_query)
            .any(|target| is_probe_or_console(target.as_str().as_bytes())),
    }
}

/// Whether `target` is `/livez`, `/health?serializable=true`, the diagnosis or a path of the console.
fn is_probe_or_console(target: &[u8]) -> bool {
    match target.strip_prefix(b"/health?") {
        Some(query) => query.split(|byte| *byte == b'&').any(|it| it == b"serializable=true"),
        None => ["/livez", "/console", urd_documents::diagnosis::PATH]
            .iter()
            .any(|path| target.starts_with(path.as_bytes())),
    }
}
