//! Fuzzers for all code that reads data from clients, peers, files or the command line.
//!
//! The targets, each with its input and what must hold:
//!
//! - `http2`: the bytes of an HTTP/2 connection. No panic; the session is consistent; it sends
//!   valid HTTP/2.
//! - `grpc`: the bodies of calls. No panic; valid requests can be applied; the store is consistent.
//! - `peer`: the bytes of a connection from another member. No panic in the transport or in raft.
//! - `wal`: the files of a log. The log has what was written, or an error.
//! - `files`: the engine's files, or their stream. The store has what was written, or an error.
//! - `checkpoint`: the tree of an earlier release. The store has what was written, or an error.
//! - `backup`: a database of etcd. The restored store has what was written, or an error.
//! - `archive`: the names and bytes of an archive's files. A restore gives a consistent store, or
//!   an error.
//! - `state`: the tree in an old archive's base. The installed store has what was sent, or an
//!   error.
//! - `batch`: an entry of the raft log. No panic; two stores that apply it are equal.
//! - `v2`: requests to the v2 API over HTTP/1.1. No panic; responses are HTTP and JSON; the store
//!   is consistent.
//! - `gateway`: requests to the JSON gateway. No panic; responses are JSON; the store is
//!   consistent.
//! - `response`: a response to the HTTP/1.1 client. No panic; the result does not depend on how the
//!   bytes are split.
//! - `etcd`: the log and the `.snap` file of an etcd member. No panic; the store that imports them
//!   is consistent.
//! - `certificate`: a client's certificate, or the extensions of a signed chain. The client's
//!   names, or an error.
//! - `config`: flags, variables and a configuration file. A valid configuration, or an error.
//!
//! A [`FuzzTarget`] is deterministic: the same input gives the same [`FuzzOutcome`], a line of text
//! about the run, such as the errors and the number of frames. [`run`] changes inputs of a corpus,
//! and adds each input with a new outcome to it. In a build with `coverage`, it adds each input
//! that reaches new code instead.
//!
//! Random bytes rarely have valid lengths and checksums. So most targets change inputs by their
//! structure: `protobuf` changes fields of a message, and `edits` changes files and can fix their
//! checksums.
//!
//! Faults that need several members, time or a network are found by the simulator and the tests
//! with several processes.

#![cfg(feature = "rigs")]

mod archive;
mod backup;
mod batch;
mod certificate;
mod checkpoint;
mod config;
#[cfg(urd_coverage)]
mod counters;
mod coverage;
mod edits;
mod etcd;
mod files;
mod gateway;
mod grpc;
mod http2;
mod mutate;
mod outcome;
mod peer;
mod protobuf;
mod raftless_member;
mod response;
pub mod run;
mod samples;
mod state;
mod target;
#[cfg(test)]
mod tests;
mod v2;
mod wal;

pub use outcome::FuzzOutcome;
pub use target::FuzzTarget;

type Make = fn() -> Box<dyn FuzzTarget>;

/// The targets by name. Creating one can take a while, because it prepares the data that inputs
/// change.
const TARGETS: [(&str, Make); 16] = [
    ("http2", || Box::new(http2::Http2Target)),
    ("grpc", || Box::new(grpc::GrpcTarget)),
    ("peer", || Box::new(peer::PeerTarget::new())),
    ("wal", || Box::new(wal::target())),
    ("checkpoint", || Box::new(checkpoint::target())),
    ("files", || Box::new(files::target())),
    ("backup", || Box::new(backup::target())),
    ("archive", || Box::new(archive::ArchiveTarget::new())),
    ("state", || Box::new(state::target())),
    ("batch", || Box::new(batch::BatchTarget)),
    ("v2", || Box::new(v2::V2Target::new())),
    ("gateway", || Box::new(gateway::GatewayTarget)),
    ("response", || Box::new(response::ResponseTarget)),
    ("etcd", || Box::new(etcd::target())),
    ("certificate", || Box::new(certificate::CertificateTarget::new())),
    ("config", || Box::new(config::ConfigTarget)),
];

pub fn targets() -> Vec<Box<dyn FuzzTarget>> {
    TARGETS.iter().map(|(_, make)| make()).collect()
}

pub fn target(name: &str) -> Option<Box<dyn FuzzTarget>> {
    TARGETS.iter().find(|(known, _)| *known == name).map(|(_, make)| make())
}
