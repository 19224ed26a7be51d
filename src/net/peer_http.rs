//! The interface through which a peer port hands its HTTP connections to a shard.

use futures_util::future::LocalBoxFuture;
use urd_runtime::TcpStream;

use super::connections::Connections;
use super::listener::ListenerOptions;
use super::transport::ClientStream;

pub trait PeerHttp {
    /// The connections of clients, with which the peer port shares the pace of TLS handshakes.
    fn connections(&self) -> &Connections;

    /// Serves a new connection until it ends.
    fn serve_plain(&self, stream: TcpStream, listener: ListenerOptions) -> LocalBoxFuture<'_, ()>;

    /// Serves a connection after its TLS handshake, until it ends.
    fn serve_encrypted(
        &self,
        stream: ClientStream,
        listener: ListenerOptions,
    ) -> LocalBoxFuture<'_, ()>;
}
