//! Connections between members: raft messages, snapshots and requests, over TCP or unix sockets,
//! with or without TLS. `FORMAT.md` describes the protocol.
//!
//! Each member dials every other one. Small messages have a *control* connection, so that a
//! heartbeat never waits for entries; appends and forwarded proposals have a *bulk* connection, in
//! order. Both are made again whenever they end, with a growing pause. Requests share a third
//! connection, and each snapshot has one. If only one of two members can dial, it also opens the
//! other's connections (`callbacks`).
//!
//! Messages are dropped when a queue is full or a connection ends: raft sends them again. A
//! connection ends when the peer neither sends anything, pings included, nor reads anything for a
//! while.
//!
//! A connection begins with the cluster and the members at both ends. Members of other clusters or
//! histories, clones and removed members are refused with a reason, which both sides log once. All
//! that a peer sends is checked: its length before memory is reserved for it, its checksum, and
//! what raft-rs does not check itself. Peers may run other releases: `shared` decides which ones
//! are accepted.
//!
//! The crate knows neither raft's driver nor the log shard. Messages and requests go to a
//! [`Handler`]. Time, tasks and sockets come from a [`PeerHost`], so the simulator runs the same
//! code as the server.

mod acceptance;
mod address;
mod address_checks;
mod callbacks;
mod connection;
mod dial;
mod error;
mod error_log;
mod frame;
mod handshake;
mod host;
mod incoming;
mod liveness;
mod occupant;
mod outgoing;
#[cfg(feature = "rigs")]
pub mod probe;
mod queue;
mod records;
mod remote;
mod repeats;
mod replies;
mod revocation;
mod routes;
mod runtime_host;
mod shared;
mod snapshot_metrics;
mod snapshot_reader;
mod snapshot_sender;
#[cfg(test)]
mod tests;
mod transport;
mod upgrade;
mod vote_floor;

pub use self::address::{Peer, PeerAddress, PeerEndpoint};
pub use self::dial::accept_tls;
pub use self::error::{PeerRefusal, RefusalReason, RequestError, SnapshotError};
pub use self::host::{ByteStream, LocalFuture, PeerHost};
pub use self::records::{Anonymous, DirectoryRecorded, DirectoryRecords};
pub use self::revocation::until_revoked;
pub use self::runtime_host::RuntimeHost;
pub use self::shared::{Handler, ResponseFuture, TransportOptions};
pub use self::snapshot_reader::SnapshotReader;
pub use self::transport::{PeerTransport, request_once};
pub use self::upgrade::{PROTOCOL, UPGRADE_REQUEST_START};
