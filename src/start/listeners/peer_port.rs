//! Serves the peer addresses. Members connect to them, and scripts send HTTP requests, as to etcd.
//!
//! With TLS, members ask for the protocol [`PROTOCOL`] by ALPN. Without TLS, or behind a proxy that
//! terminates it, the first bytes show whether the connection is a member's.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use urd_base::identity::MemberIdentity;
use urd_base::limits;
use urd_client::tls::{MaybeTlsStream, TlsIdentity};
use urd_config::Config;
use urd_config::network::PeerTimeouts;
use urd_net::accept;
use urd_net::{self as net, ListenerOptions, PeerHttp};
use urd_peer::{self as peer, ByteStream, PROTOCOL, PeerTransport, UPGRADE_REQUEST_START};
use urd_runtime::{self as runtime, Task, TcpStream};

use super::listen::Listening;

/// Most concurrent TLS handshakes on a peer port. Further TLS connections are closed.
const PEER_HANDSHAKES_MAX: usize = 1024;
/// Number of bytes at the start of a connection that identify its protocol.
const PROTOCOL_BYTES: usize = UPGRADE_REQUEST_START.len();
/// Pause before peeking again if too few bytes have arrived to identify the protocol. That hardly
/// ever happens.
const PEEK_PAUSE: Duration = Duration::from_millis(10);

struct PeerPort {
    options: ListenerOptions,
    transport: Rc<PeerTransport>,
    /// Serves HTTP on this port. With `None`, only the checks of load balancers get a response.
    http: Option<Rc<dyn PeerHttp>>,
    /// Each TLS handshake holds a permit.
    handshake_permits: Semaphore,
}

/// The settings of the connections with other members. `seed` must be a new random number at each
/// start of a member.
pub fn transport_options(
    config: &Config,
    identity: MemberIdentity,
    seed: u64,
    certificate: &Arc<TlsIdentity>,
) -> peer::TransportOptions {
    let defaults = peer::TransportOptions::new(
        identity.cluster,
        identity.member,
        seed,
        config.election_timeout,
    );
    let PeerTimeouts { read, write } = config.network.peers;
    // An idle connection carries only pings, at least four in an election timeout. Read and write
    // timeouts must span two.
    let at_least_two_pings = |timeout: Duration| timeout.max(config.election_timeout / 2);
    peer::TransportOptions {
        identity: Some(Arc::clone(certificate)),
        leader_priority: config.leader_priority,
        silence_max: read.map_or(defaults.silence_max, at_least_two_pings),
        stall_max: write.map_or(defaults.stall_max, at_least_two_pings),
        ..defaults
    }
}

/// Spawns a task for each peer listener, which accepts connections until it is cancelled. The
/// `transport` serves those of members. Without `http`, other HTTP than a load balancer's check is
/// refused.
pub fn accept_all(
    listeners: Vec<Listening>,
    transport: &Rc<PeerTransport>,
    http: Option<Rc<dyn PeerHttp>>,
) -> Vec<Task<()>> {
    let accept_tasks = listeners.into_iter().map(|(bound, options)| {
        let port = Rc::new(PeerPort {
            options,
            transport: Rc::clone(transport),
            http: http.clone(),
            handshake_permits: Semaphore::new(PEER_HANDSHAKES_MAX),
        });
        // Peers never wait for memory that clients hold.
        let unlimited = std::sync::Arc::default();
        runtime::spawn_local(accept(
            bound.listen(),
            port.options.scope,
            unlimited,
            move |accepted| {
                let port = Rc::clone(&port);
                let stream = accepted.bind_to_executor();
                runtime::spawn_local(async move { port.serve(stream).await }).detach();
            },
        ))
    });
    accept_tasks.collect()
}

/// Cancels the tasks that accept peers, and waits for pending blocking work, which must not outlive
/// the executor.
pub async fn stop_accepting(accept_tasks: Vec<Task<()>>) {
    for task in accept_tasks {
        task.cancel().await;
    }
    // The executor has one thread for blocking work, so this empty job ends after all earlier ones.
    runtime::spawn_blocking(|| ()).await;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    /// Urd's binary protocol between members, with or without an HTTP upgrade.
    Frames,
    Tls,
}

impl PeerPort {
    async fn serve(&self, stream: TcpStream) {
        // Close the connection if it ends, or sends too few bytes in time to show its protocol.
        let Some(protocol) = within_handshake_timeout(detect_protocol(&stream)).await.flatten()
        else {
            return;
        };
        match (protocol, &self.options.identity) {
            (Protocol::Tls, Some(identity)) => self.serve_encrypted(stream, identity).await,
            (Protocol::Frames, None) => self.serve_member(MaybeTlsStream::Plain(stream), None),
            (Protocol::Frames, Some(_)) => {
                let refusal_reason = "this address needs TLS: the member's peer URL must begin with https:// \
                                 (`member update` changes it)";
                self.serve_member(MaybeTlsStream::Plain(stream), Some(refusal_reason.to_owned()));
            }
            // The HTTP server also gets TLS connections to a plaintext peer port, and rejects them
            // as it does on a client port.
            (Protocol::Http, _) | (Protocol::Tls, None) => {
                if let Some(http) = &self.http {
                    http.serve_plain(stream, self.options.clone()).await;
                } else {
                    within_handshake_timeout(pass_check(stream)).await;
                }
            }
        }
    }

    fn serve_member(&self, stream: net::ClientStream, refusal_reason: Option<String>) {
        // Nagle's algorithm could delay a heartbeat until the previous one is acknowledged. An
        // error does no harm.
        stream.inner().set_nodelay(true).ok();
        let origin = match stream.inner().peer_addr() {
            Ok(address) => address.to_string(),
            Err(_) => "a unix socket".to_owned(),
        };
        let stream = peer::until_revoked(stream, self.options.identity.as_ref());
        self.transport.serve(stream, origin, refusal_reason);
    }

    /// Does the TLS handshake, and passes the connection to the transport if it asks for the
    /// members' protocol, or else to HTTP. If the certificate does not name the remote host, an
    /// HTTP connection is closed, and the transport refuses the peer.
    async fn serve_encrypted(&self, stream: TcpStream, identity: &TlsIdentity) {
        let Ok(permit) = self.handshake_permits.try_acquire() else {
            tracing::debug!(
                "too many TLS handshakes on the peer port: closing the newest connection"
            );
            return;
        };
        let address = stream.peer_addr().ok().map(|address| address.ip());
        let handshake = async {
            let accept_tls = peer::accept_tls(stream, identity);
            match &self.http {
                // This thread also serves clients, so the handshake pauses between its costly steps
                // to let their connections run.
                Some(http) => net::paced(http.connections(), accept_tls).await,
                None => accept_tls.await,
            }
        };
        // Box the TLS handshake's future, so that it does not enlarge the tasks of connections
        // without TLS.
        let accepted = Box::pin(within_handshake_timeout(handshake)).await;
        drop(permit);
        let mut stream = match accepted {
            Some(Ok(stream)) => stream,
            Some(Err(error)) => return self.transport.log_tls_failure(address, &error),
            None => return,
        };
        let host_check = net::check_host(
            &stream,
            identity,
            /* skip_flag */ "peer-skip-client-san-verification",
        );
        let timeout_error = || Err("looking up the certificate's hosts takes too long".to_owned());
        let refusal_reason =
            within_handshake_timeout(host_check).await.unwrap_or_else(timeout_error).err();
        if is_from_member(&mut stream).await {
            self.serve_member(stream, refusal_reason);
        } else if let Some(refusal_reason) = refusal_reason {
            tracing::debug!(?address, "rejected connection on peer endpoint: {refusal_reason}");
        } else if let Some(http) = &self.http {
            http.serve_encrypted(stream, self.options.clone()).await;
        } else {
            within_handshake_timeout(pass_check(stream)).await;
        }
    }
}

async fn within_handshake_timeout<T>(work: impl Future<Output = T>) -> Option<T> {
    runtime::within(limits::PEER_HANDSHAKE_TIMEOUT, work).await
}

/// Responds to a load balancer's check before the store is open, since it would otherwise pass no
/// member on to this process. The body is empty, so that nobody takes the process for a running
/// member.
async fn pass_check(mut stream: impl ByteStream) -> io::Result<()> {
    let mut request = vec![0; 8192];
    let length = stream.read(&mut request).await?;
    if let Some(b"/version" | b"/raft/probing" | b"/members") =
        request[..length].split(|byte| *byte == b' ').nth(1)
    {
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
            .await?;
    }
    stream.close().await
}

/// Whether a TLS connection carries the peer protocol.
async fn is_from_member(stream: &mut net::ClientStream) -> bool {
    if let Some(protocol) = stream.protocol().filter(|protocol| *protocol != b"http/1.1") {
        return protocol == PROTOCOL.as_bytes();
    }
    let MaybeTlsStream::Tls(encrypted) = stream else { return false };
    let mut bytes = [0; PROTOCOL_BYTES];
    let peeked = within_handshake_timeout(encrypted.peek(&mut bytes)).await;
    matches!(peeked, Some(Ok(length)) if protocol_of(&bytes[..length]) == Some(Protocol::Frames))
}

/// Detects a connection's protocol by peeking at its first bytes. `None` if it fails, or ends
/// without any byte. The caller must set a timeout: after too few bytes, peeking does not show that
/// the connection has ended.
async fn detect_protocol(stream: &TcpStream) -> Option<Protocol> {
    let mut bytes = [0; PROTOCOL_BYTES];
    loop {
        let Ok(length @ 1..) = stream.peek(&mut bytes).await else { return None };
        if let Some(protocol) = protocol_of(&bytes[..length]) {
            return Some(protocol);
        }
        runtime::sleep(PEEK_PAUSE).await;
    }
}

/// `None` if there are too few bytes to tell.
fn protocol_of(bytes: &[u8]) -> Option<Protocol> {
    let upgrade = UPGRADE_REQUEST_START.as_bytes();
    match bytes {
        // A TLS handshake record. No unencrypted peer connection begins like this: its first bytes
        // are the little-endian length of its first frame, which is below 0x0316.
        [0x16, 0x03, ..] => Some(Protocol::Tls),
        // A frame's length is far below 2^24, so its fourth byte is zero. In HTTP that byte is
        // text.
        [_, _, _, 0, ..] => Some(Protocol::Frames),
        _ if bytes == upgrade => Some(Protocol::Frames),
        _ if bytes.len() < 4 || upgrade.starts_with(bytes) => None,
        _ => Some(Protocol::Http),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_bytes_show_the_protocol() {
        assert_eq!(protocol_of(b"GET /raft/"), None);
        assert_eq!(protocol_of(b"GET /raft/urd "), Some(Protocol::Frames));
        assert_eq!(protocol_of(b"GET /raft/s"), Some(Protocol::Http));
        assert_eq!(protocol_of(b"PRI "), Some(Protocol::Http));
        assert_eq!(protocol_of(&[40, 0, 0, 0]), Some(Protocol::Frames));
        // A short and a long TLS handshake record.
        assert_eq!(protocol_of(&[0x16, 3, 1, 0]), Some(Protocol::Tls));
        assert_eq!(protocol_of(&[0x16, 3, 1, 2]), Some(Protocol::Tls));
    }
}
