//! Urd, a durable key-value store for metadata that speaks etcd's APIs.
//!
//! `docs/architecture.md` describes the modules, their dependencies and the path of a request. The binary (`main.rs`) parses
//! its arguments into a [`config::Config`] and calls [`server::run`].

pub mod api;
pub mod archive;
mod audit;
pub mod auth;
pub mod client;
pub mod config;
pub mod dns;
mod durations;
pub mod error;
pub mod etcd;
pub mod fair;
pub mod go;
pub mod identity;
pub mod ids;
pub mod lease_request;
pub mod limits;
pub mod logging;
mod lookup;
pub mod manual;
pub mod member;
pub mod member_report;
mod metrics;
pub mod migrate;
pub mod net;
mod ownership;
pub mod peer;
pub mod peer_traffic;
mod profile;
pub mod proxy;
pub mod published;
mod random;
mod rfc3339;
pub mod runtime;
#[cfg(test)]
mod scripts;
pub mod server;
mod socket;
pub mod storage;
pub mod store;
mod tcp;
pub mod tls;
mod traces;
pub mod tree;
pub mod url;
pub mod version;
