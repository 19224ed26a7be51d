//! One connection of a client, from its TLS handshake to its end.

use std::future::{Future, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::StreamExt;
use futures_lite::future::or;
use futures_util::stream::FuturesUnordered;
use urd_base::race::after;
use urd_client::lookup;
use urd_client::tls::{HANDSHAKE_RECORD, TlsIdentity};
use urd_rpc::{ClientInfo, Scope, Service};
use urd_runtime::TcpStream;

use super::connections::{Connections, OpenConnection};
use super::control::{ConnectionPhase, Control};
use super::listener::ListenerOptions;
use super::options::send_buffer_bytes;
use super::served::ServedConnection;
use super::sniff::Protocol;
use super::transport::{ClientStream, ClientTransport};
use super::{gate, http1, http2, revocation};

/// Serves one connection until it ends. Must run on the executor that created `connections`.
pub async fn serve<S: Service>(
    stream: TcpStream,
    listener: ListenerOptions,
    service: Rc<S>,
    connections: Rc<Connections>,
) {
    if let Some(registration) = connections.admit(listener.scope, listener.identity.is_some()).await
    {
        // Boxed, so that a connection takes little memory until it has paid.
        Box::pin(serve_admitted(stream, listener, service, registration)).await;
    }
}

async fn serve_admitted<S: Service>(
    stream: TcpStream,
    listener: ListenerOptions,
    service: Rc<S>,
    registration: OpenConnection,
) {
    let connections = &registration.connections;
    configure(&stream, connections);
    let address = stream.peer_addr().ok();
    let stream = match &listener.identity {
        None => ClientStream::Plain(stream),
        // Boxed, so that connections without TLS need no space for a handshake.
        Some(identity) => match Box::pin(accept_tls(stream, identity, &listener, &registration))
            .await
        {
            Ok(stream) => stream,
            Err(error) => {
                connections.handshakes().log_failure(address, &error, connections.current_second());
                return;
            }
        },
    };
    serve_http(stream, address, &listener, service, registration).await;
}

/// If this fails, the next read reports the closed socket.
fn configure(socket: &TcpStream, connections: &Connections) {
    // The server batches frames itself.
    socket.set_nodelay(true).ok();
    // A cgroup pays for the buffers of its sockets, which would grow to megabytes each.
    socket.set_unsent_bytes_max(send_buffer_bytes(&connections.options().memory)).ok();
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
    let Some(registration) = connections.admit(listener.scope, true).await else { return };
    configure(stream.inner(), &connections);
    let address = stream.inner().peer_addr().ok();
    serve_http(stream, address, &listener, service, registration).await;
}

async fn serve_http<S: Service>(
    stream: ClientStream,
    address: Option<SocketAddr>,
    listener: &ListenerOptions,
    service: Rc<S>,
    mut registration: OpenConnection,
) {
    let connections = &Rc::clone(&registration.connections);
    let control = &Rc::clone(&registration.control);
    let common_name = common_name(&stream, listener);
    let client = Rc::new(ClientInfo {
        address,
        authority: None,
        common_name,
        connection: registration.number,
        account: control.account.clone(),
    });
    revocation::watch(&stream, listener, control);
    let is_encrypted = stream.is_encrypted();
    control.is_encrypted.set(is_encrypted);
    control.enter_phase(ConnectionPhase::New, connections.current_tick());
    let transport = ClientTransport::new(stream, Rc::clone(connections), Rc::clone(control));
    let Some(protocol) = detect_protocol(&transport, control).await else { return };
    let Some(scope) = gate::pass(listener.scope, protocol, &transport, connections, control).await
    else {
        return;
    };
    let served = ServedConnection {
        scope,
        is_encrypted,
        client,
        service,
        connections: Rc::clone(connections),
        control: Rc::clone(control),
    };
    let linger_phase = match protocol {
        Protocol::Http2 => {
            registration.return_memory_for_http1();
            http2::serve(&transport, Rc::new(served)).await;
            ConnectionPhase::Linger
        }
        Protocol::Http1 => {
            // Boxed, so that HTTP/2 connections need no space for it.
            Box::pin(http1::serve(&transport, &served)).await;
            ConnectionPhase::LingerWhileSending
        }
    };
    control.enter_phase(linger_phase, connections.current_tick());
    linger(&transport, control).await;
}

/// The common name in the client's certificate, which names the user. As in etcd, `None` without
/// `--client-cert-auth`.
fn common_name(stream: &ClientStream, listener: &ListenerOptions) -> Option<Arc<str>> {
    let identity = listener.identity.as_ref()?;
    let name = stream.common_name().filter(|name| !name.is_empty())?;
    identity.settings().client_cert_auth.then(|| name.into())
}

/// Checks that the peer's certificate, if there is one, is valid for the address that the peer
/// connects from.
///
/// # Errors
/// The certificate is for other hosts. `skip_flag`, which disables this check, is part of the text.
pub async fn check_host(
    stream: &ClientStream,
    identity: &TlsIdentity,
    skip_flag: &str,
) -> Result<(), String> {
    let (Some(certified_hosts), Ok(address)) = (stream.names(), stream.inner().peer_addr()) else {
        return Ok(());
    };
    if identity.settings().skip_client_san_verification {
        return Ok(());
    }
    let checking = lookup::check_host(certified_hosts, address.ip());
    let shortcut = after(until_any_name_leads_to(&certified_hosts.dns, address.ip()), Ok(()));
    Box::pin(or(checking, shortcut)).await.map_err(|cause| {
        format!("{cause}: issue one with this address, or set --{skip_flag} on the server that it connects to")
    })
}

/// Looks up `names` side by side after a delay, and completes only if one has the address `remote`.
/// The ordinary check takes them in order, so a name whose server is dead would hide a later one
/// that is in `/etc/hosts`.
async fn until_any_name_leads_to(names: &[String], remote: IpAddr) {
    const DELAY: Duration = Duration::from_millis(500);
    const NAMES_MAX: usize = 8;
    urd_runtime::sleep(DELAY).await;
    let names = names.iter().filter(|name| !name.starts_with("*.")).take(NAMES_MAX);
    let mut lookups: FuturesUnordered<_> = names.map(|name| lookup::addresses(name, 0)).collect();
    if !lookups.any(|found| found.iter().flatten().any(|it| it.ip().to_canonical() == remote)).await
    {
        std::future::pending().await
    }
}

/// Waits for the client's TLS handshake. Where TLS is optional, the client may also begin without
/// one.
async fn accept_tls(
    stream: TcpStream,
    identity: &TlsIdentity,
    listener: &ListenerOptions,
    registration: &OpenConnection,
) -> io::Result<ClientStream> {
    let OpenConnection { connections, control, .. } = registration;
    if !listener.is_tls_optional {
        // It must not look unused while it waits for other handshakes.
        control.enter_phase(ConnectionPhase::TlsHandshake, connections.current_tick());
    }
    let mut accepting = pin!(async {
        if listener.is_tls_optional && !begins_tls(&stream).await? {
            return Ok(ClientStream::Plain(stream));
        }
        control.enter_phase(ConnectionPhase::TlsHandshake, connections.current_tick());
        let stream = ClientStream::accept(stream, identity.server()).await?;
        // Only at a metrics address must a client's certificate match the address that the client
        // connects from.
        if listener.scope == Scope::Metrics {
            let checked =
                check_host(&stream, identity, "client-skip-client-san-verification").await;
            checked.map_err(io::Error::other)?;
        }
        Ok(stream)
    });
    poll_fn(|context| {
        control.register_waker(context);
        if control.must_close.get() || control.must_drain.get() {
            // A timeout sets `must_close`, and a shutdown `must_drain`. `Interrupted` is logged
            // only at debug level.
            let timed_out = control.must_close.get() && !connections.is_draining();
            let kind = if timed_out { io::ErrorKind::TimedOut } else { io::ErrorKind::Interrupted };
            return Poll::Ready(Err(kind.into()));
        }
        connections.handshakes().poll(context, |context| accepting.as_mut().poll(context))
    })
    .await
}

async fn begins_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first_byte = [0];
    match stream.peek(&mut first_byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first_byte == [HANDSHAKE_RECORD]),
    }
}

/// `None` if the connection ends first.
async fn detect_protocol(transport: &ClientTransport, control: &Control) -> Option<Protocol> {
    let sniffing = transport.drive(|context| {
        if control.must_drain.get() {
            // During a graceful shutdown, a connection that has sent no request is closed without
            // waiting.
            Poll::Ready(None)
        } else {
            transport.poll_protocol(context)
        }
    });
    sniffing.await?
}

/// Sends the remaining bytes and waits until the client closes its side. Closing a socket with
/// unread input resets the connection, and the client may then lose the last response.
async fn linger(transport: &ClientTransport, control: &Control) {
    if control.is_ended() {
        return;
    }
    if let Some(Ok(())) = transport.drive(|context| transport.poll_shutdown(context)).await {
        transport.drive(|context| transport.poll_discard(context)).await;
    }
}
