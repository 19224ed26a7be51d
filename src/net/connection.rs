//! One connection of a client, from its TLS handshake to its end.

use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};

use urd_client::lookup;
use urd_client::tls::{HANDSHAKE_RECORD, TlsIdentity};
use urd_rpc::{ClientInfo, Scope, Service};
use urd_runtime::TcpStream;

use super::connections::{Connections, OpenConnection};
use super::control::{ConnectionPhase, Control};
use super::listener::ListenerOptions;
use super::served::ServedConnection;
use super::sniff::Protocol;
use super::transport::{ClientStream, Transport};
use super::{http1, http2};

/// Serves one connection until it ends. Must run on the executor that created `connections`.
pub async fn serve<S: Service>(
    stream: TcpStream,
    listener: ListenerOptions,
    service: Rc<S>,
    connections: Rc<Connections>,
) {
    if connections.is_draining() {
        return;
    }
    // Disable Nagle's algorithm: the server batches frames itself. Ignore an error: the next read reports a closed socket.
    stream.set_nodelay(true).ok();
    let address = stream.peer_addr().ok();
    let open = connections.open();
    let stream = match &listener.identity {
        None => ClientStream::Plain(stream),
        // Boxed, so that connections without TLS need no space for a handshake.
        Some(identity) => match Box::pin(encrypt(stream, identity, &listener, &open)).await {
            Ok(stream) => stream,
            Err(error) => {
                connections.handshakes().log(address, &error, connections.second());
                return;
            }
        },
    };
    serve_open(stream, address, &listener, service, open).await;
}

/// Runs a TLS handshake, with pauses in which the shard serves other connections.
pub async fn paced<T>(connections: &Connections, handshake: impl Future<Output = T>) -> T {
    let mut handshake = pin!(handshake);
    let handshakes = connections.handshakes();
    poll_fn(|context| handshakes.poll(context, |context| handshake.as_mut().poll(context))).await
}

/// Serves a connection whose TLS handshake is over, until it ends.
pub async fn serve_encrypted<S: Service>(
    stream: ClientStream,
    listener: ListenerOptions,
    service: Rc<S>,
    connections: Rc<Connections>,
) {
    if connections.is_draining() {
        return;
    }
    // Disable Nagle's algorithm: the server batches frames itself. Ignore an error: the next read reports a closed socket.
    stream.inner().set_nodelay(true).ok();
    let address = stream.inner().peer_addr().ok();
    serve_open(stream, address, &listener, service, connections.open()).await;
}

/// Serves HTTP/2 or HTTP/1.1 on a connection that is unencrypted or has finished its TLS handshake.
async fn serve_open<S: Service>(
    stream: ClientStream,
    address: Option<SocketAddr>,
    listener: &ListenerOptions,
    service: Rc<S>,
    open: OpenConnection,
) {
    let OpenConnection { connections, control, .. } = &open;
    let common_name = common_name(&stream, listener);
    let client = Rc::new(ClientInfo { address, common_name, connection: open.number });
    let served = ServedConnection {
        scope: listener.scope,
        is_encrypted: stream.is_encrypted(),
        client,
        service,
        connections: Rc::clone(connections),
        control: Rc::clone(control),
    };
    let transport = Transport::new(stream, Rc::clone(connections), Rc::clone(control));
    match recognize(&transport, control).await {
        Some(Protocol::Http2) => http2::serve(&transport, Rc::new(served)).await,
        Some(Protocol::Http1) => http1::serve(&transport, &served).await,
        None => return,
    }
    linger(&transport, connections, control).await;
}

/// The common name in the client's certificate, which names the user. As in etcd, `None` without `--client-cert-auth`.
fn common_name(stream: &ClientStream, listener: &ListenerOptions) -> Option<Arc<str>> {
    let identity = listener.identity.as_ref()?;
    let name = stream.common_name().filter(|name| !name.is_empty())?;
    if identity.settings().client_cert_auth { Some(name.into()) } else { None }
}

/// Checks that the peer's certificate, if there is one, is valid for the address that the peer connects from.
///
/// # Errors
/// The certificate is for other hosts. `flag`, which disables this check, is part of the text.
pub async fn check_host(
    stream: &ClientStream,
    identity: &TlsIdentity,
    flag: &str,
) -> Result<(), String> {
    let (Some(names), Ok(address)) = (stream.names(), stream.inner().peer_addr()) else {
        return Ok(());
    };
    if identity.settings().skip_client_san_verification {
        return Ok(());
    }
    lookup::check_host(names, address.ip()).await.map_err(|cause| {
        format!("{cause}: issue one with this address, or set --{flag} where it connects to")
    })
}

/// Waits for the client's TLS handshake. Where TLS is optional, the client may also begin without one.
async fn encrypt(
    stream: TcpStream,
    identity: &TlsIdentity,
    listener: &ListenerOptions,
    open: &OpenConnection,
) -> io::Result<ClientStream> {
    let OpenConnection { connections, control, .. } = open;
    let mut accepting = pin!(async {
        if listener.is_tls_optional && !begins_tls(&stream).await? {
            return Ok(ClientStream::Plain(stream));
        }
        let stream = ClientStream::accept(stream, identity.server()).await?;
        // Only at a metrics address must a client's certificate match the address that the client connects from.
        if listener.scope == Scope::Metrics {
            let checked =
                check_host(&stream, identity, "client-skip-client-san-verification").await;
            checked.map_err(io::Error::other)?;
        }
        Ok(stream)
    });
    poll_fn(|context| {
        control.register(context);
        if control.close.get() || control.drain.get() {
            // `close` is set by the handshake's timeout, `drain` by a shutdown. `Interrupted` is logged only at debug level.
            let timed_out = control.close.get() && !connections.is_draining();
            let kind = if timed_out { io::ErrorKind::TimedOut } else { io::ErrorKind::Interrupted };
            return Poll::Ready(Err(kind.into()));
        }
        connections.handshakes().poll(context, |context| accepting.as_mut().poll(context))
    })
    .await
}

/// Whether a client's first byte begins a TLS handshake.
async fn begins_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first == [HANDSHAKE_RECORD]),
    }
}

/// Waits for the client's first bytes, which show whether it speaks HTTP/2 or HTTP/1.1. `None` if the connection ends first.
async fn recognize(transport: &Transport, control: &Control) -> Option<Protocol> {
    let mut protocol = None;
    let sniffing = transport.drive(|context| {
        if !control.drain.get() {
            protocol = ready!(transport.poll_protocol(context));
        }
        Poll::Ready(())
    });
    sniffing.await;
    protocol
}

/// Sends the remaining bytes and waits until the client closes its side. To close a socket with unread input resets the
/// connection, and the client may then lose the last response.
async fn linger(transport: &Transport, connections: &Connections, control: &Control) {
    if control.close.get() {
        return;
    }
    control.enter(ConnectionPhase::Linger, connections.tick());
    let mut is_shut_down = false;
    let lingering = transport.drive(|context| {
        if !is_shut_down && ready!(transport.poll_shutdown(context)).is_err() {
            return Poll::Ready(());
        }
        is_shut_down = true;
        transport.poll_discard(context).map(drop)
    });
    lingering.await;
}
