//! Urd, a durable key-value store for metadata that speaks etcd's APIs.
//!
//! This crate has the front end, and assembles the other crates into the [`server`] and the two proxies ([`proxy`]). The binary
//! (`main.rs`) parses its arguments into a [`urd_config::Config`] and calls [`server::run`]. `docs/architecture.md` describes the
//! modules and the path of a request.
//!
//! # What it may know
//!
//! The crates in `src`, `wal` and `proto`, and none in `tools`. Its modules import in one direction, which the test `tidy`
//! checks: [`server`] and [`proxy`] do not know each other, and [`net`] and [`api`] meet only in [`rpc`].
//!
//! # What always holds
//!
//! - Only the log shard runs the member. Other shards read its published views, and send it messages.
//! - Every call gets one response. If its handler is dropped, that is the error `INTERNAL`.
//! - Bytes from clients and other members are checked before use, and bounded before memory is spent.

pub mod api;
mod audit;
pub mod auth;
pub mod fair;
pub mod logging;
mod metrics;
pub mod migrate;
pub mod net;
pub mod peer;
mod profile;
pub mod proxy;
pub mod rpc;
pub mod server;
mod system;
mod traces;

/// The command line of the binary, for its manual pages and completion scripts.
#[must_use]
pub fn command() -> clap::Command {
    urd_base::manual::ManualCommand::add_to(urd_config::command().subcommands(proxy::commands()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::ExitCode;

    #[test]
    fn each_command_has_a_page() {
        let directory = tempfile::tempdir().unwrap();
        let arguments = ["manual".into(), directory.path().into()];
        assert_eq!(urd_base::manual::run(super::command(), &arguments), ExitCode::SUCCESS);
        let page =
            |name: &str| fs::read_to_string(directory.path().join(name)).unwrap().replace('\\', "");
        assert!(page("urd.1").contains("--listen-client-urls"));
        assert!(page("urd-grpc-proxy-start.1").contains("--namespace"));
    }
}
