//! Clients' connections: listeners, TLS, HTTP/2 with gRPC, and HTTP/1.1.
//!
//! ```text
//! Listener ── accepted ──> serve ── TLS ── sniff ──┬─ http2 ── grpc ──> Service::call ── Reply ──┐
//!                                                  └─ http1 ─────────> Service::http             │
//!                                   one task a connection, one send a poll <─────────────────────┘
//! ```
//!
//! One port serves both protocols; a connection's first bytes show which one it uses. Each
//! connection is one task of its shard's executor. A unary call needs no task, timer or channel:
//! the poll that received it passes it to the service, and the response is a function call
//! ([`urd_rpc::Reply`]). System calls dominate the cost of small calls, so all responses since the
//! last poll are sent together.
//!
//! # What it may know
//!
//! `urd_rpc` for calls and replies, `urd_runtime` for sockets and timers, the TLS of `urd_client`,
//! the frames of `urd_proto`, `urd_memory` and `urd_base`. It reaches a service only as a [`urd_rpc::Service`],
//! and knows nothing of the member.
//!
//! # What always holds
//!
//! - Whatever a client can make grow is granted by its connection's account. Without a grant, the
//!   client waits through flow control or the socket's backpressure.
//! - A stream that its client does not read holds back no other stream, unless no memory is left
//!   for buffers.
//! - Each poll is bounded, so that a client that never stops sending does not delay other
//!   connections.
//! - A malformed request gets an error status. Only malformed HTTP closes the connection.
//! - A call keeps its slot until the service drops it, even if the client has reset its stream.
//! - Idle and stalled clients are disconnected only if others need their memory or descriptors
//!   (`connections.rs`, `progress.rs`). A guard (`http2/guard.rs`) closes connections that flood the server.
//!
//! gzip is the only compression. The service bounds the size of a response, and `server` assigns
//! connections to shards.

mod accept;
mod acks;
mod backlog;
mod connection;
mod connections;
mod control;
mod deadline;
mod descriptors;
mod gate;
mod gateway;
mod grpc;
mod gzip;
mod handshakes;
mod held_acks;
mod http1;
mod http2;
mod listener;
mod options;
mod peer_http;
mod progress;
mod revocation;
mod send_buffers;
mod served;
mod sniff;
mod statistics;
mod transport;

pub use accept::{accept, accept_all};
pub use backlog::{Backlog, WaitingConnection};
pub use connection::{check_host, paced, serve, serve_encrypted};
pub use connections::{ClientGate, Connections};
pub use descriptors::{connections_await_descriptors, connections_await_memory, descriptors_max};
#[cfg(feature = "rigs")]
pub use http1::probe as http1_probe;
#[cfg(feature = "rigs")]
pub use http2::probe;
pub use listener::{BindError, Bound, Listener, ListenerOptions};
pub use options::Options;
pub use peer_http::PeerHttp;
pub use statistics::Statistics;
pub use transport::ClientStream;

#[cfg(test)]
mod tests;
