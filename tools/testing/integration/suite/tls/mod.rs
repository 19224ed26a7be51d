//! TLS between clients and members, and authentication by certificate.
//!
//! - [`clients`]: do etcdctl and the `etcd-client` crate connect, with and without certificates,
//!   passwords and signed tokens?
//! - [`vulnerabilities`]: are published vulnerabilities of etcd absent?
//! - [`reload`]: are new certificates used without a restart?
//! - [`messages`]: do the log and urdctl describe certificates correctly?
//!
//! [`fixture`] creates the certificates and starts the servers.

mod clients;
mod fixture;
mod messages;
mod reload;
mod vulnerabilities;
