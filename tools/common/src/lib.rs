//! Code that the programs in `tools` and `benches` share: command lines, endpoints, TLS and logins as etcdctl has them, a
//! lean gRPC client, HTTP/1.1 requests, members as child processes and their status, and the load generator's report.

pub mod certificates;
pub mod flags;
pub mod grpc;
pub mod http;
pub mod keys;
pub mod login;
pub mod member;
pub mod members;
pub mod ports;
pub mod process;
pub mod progress;
pub mod report;
pub mod server;
pub mod size;
pub mod target;
pub mod tls;

pub use urd_runtime as runtime;
