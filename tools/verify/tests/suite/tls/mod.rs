//! TLS between clients and members, and authentication by certificate.
//!
//! | module | question |
//! |---|---|
//! | [`clients`] | do etcdctl and the `etcd-client` crate connect, with and without certificates, passwords and signed tokens? |
//! | [`faults`] | are published vulnerabilities of etcd absent? |
//! | [`messages`] | do the log and urdctl describe certificates correctly? |
//!
//! [`fixture`] creates the certificates and starts the servers.

mod clients;
mod faults;
mod fixture;
mod messages;
