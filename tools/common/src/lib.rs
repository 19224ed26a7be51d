//! Code that the programs in `tools` and `benches` share: command lines, endpoints, TLS and logins
//! as etcdctl has them, a lean gRPC client, HTTP/1.1 requests, members as child processes and their
//! status, networks and disks with faults, and the load generator's report with its statistics.
//!
//! # What it may know
//!
//! `urd_base`, `urd_proto`, `urd_client` and `urd_runtime`. It knows neither the store nor the
//! server.
//!
//! # What always holds
//!
//! - It reaches a member only from outside: as a client, or as the parent of its process.
//! - A [`process::Child`] is killed when it is dropped, and when a signal interrupts its parent.

pub mod certificates;
pub mod columns;
pub mod curve;
pub mod export;
pub mod flags;
pub mod grpc;
pub mod http;
#[cfg(feature = "rigs")]
pub mod lab;
pub mod login;
pub mod member;
pub mod members;
pub mod output;
pub mod ports;
pub mod process;
pub mod progress;
pub mod ratio;
pub mod report;
pub mod server;
pub mod statistics;
pub mod target;
pub mod tls;
pub mod usage;

pub use urd_base::size;

pub use urd_runtime as runtime;
