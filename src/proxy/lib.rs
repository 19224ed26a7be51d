//! etcd's two proxies: `gateway start` ([`tcp`]) and `grpc-proxy start` ([`grpc`]).
//!
//! As in etcd, their flags are parsed by another library than a member's flags: they need two
//! dashes, may come before `start`, and have no environment variables.
//!
//! # What it may know
//!
//! `urd_net` and `urd_rpc` towards its clients, and `urd_client` towards the cluster. It shares
//! some decoding and encoding with `urd_api`, and metrics with `urd_monitoring`. It knows nothing
//! of the server, and runs no member.
//!
//! # What always holds
//!
//! - The gateway does not read the data that it forwards.
//! - The gRPC proxy forwards a request with its caller's token. Different users share no watch.
//! - The gRPC proxy renews a lease only at a client's request.

mod addresses;
pub(crate) mod grpc;
mod options;
mod rebinding;
pub(crate) mod tcp;

use std::ffi::OsString;
use std::fmt;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use urd_cli::command_line::{accept_go_flags, commands_first};
use urd_config::Config;
use urd_settings::url_credentials;
use urd_system::logging;

use self::options::{GatewayOptions, GrpcOptions};

/// The command line of a proxy.
#[derive(Parser)]
#[command(name = "urd", disable_help_subcommand = true, max_term_width = 100)]
struct Line {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// A TCP proxy to the healthy members of a cluster.
    #[command(subcommand)]
    Gateway(Gateway),
    /// A proxy for etcd's v3 API, which shares watches, keep-alives and reads.
    #[command(subcommand)]
    GrpcProxy(GrpcProxy),
}

#[derive(Subcommand)]
enum Gateway {
    /// Start the gateway.
    Start(GatewayOptions),
}

#[derive(Subcommand)]
enum GrpcProxy {
    /// Start the proxy.
    Start(Box<GrpcOptions>),
}

/// The commands of both proxies, for the manual.
pub fn commands() -> impl Iterator<Item = clap::Command> {
    Line::command().get_subcommands().cloned().collect::<Vec<_>>().into_iter()
}

/// Whether the first argument asks for a proxy instead of a member.
#[must_use]
pub fn is_subcommand(arguments: &[OsString]) -> bool {
    arguments.first().is_some_and(|first| first == "gateway" || first == "grpc-proxy")
}

/// Runs a proxy until it gets SIGTERM or SIGINT. `arguments` begin after the program's name.
#[must_use]
pub fn run(arguments: &[OsString]) -> ExitCode {
    if arguments.iter().any(|argument| url_credentials::are_in(&argument.to_string_lossy())) {
        return report_failure(&url_credentials::REFUSAL);
    }
    let command_line = [OsString::from("urd")].into_iter().chain(arguments.iter().cloned());
    let parser = accept_go_flags(Line::command());
    let command_line = commands_first(&parser, command_line.collect());
    let matches = parser.try_get_matches_from(command_line);
    let command = match matches.and_then(|matches| Line::from_arg_matches(&matches)) {
        Ok(Line { command }) => command,
        Err(error) => {
            // clap also returns an error for `--help`, whose text goes to stdout.
            let is_usage_error = error.use_stderr();
            // Ignore a failure to print: the output is closed.
            error.print().ok();
            return if is_usage_error { ExitCode::FAILURE } else { ExitCode::SUCCESS };
        }
    };
    let mut config = Config::default();
    if matches!(&command, Command::GrpcProxy(GrpcProxy::Start(options)) if options.debug) {
        config.log.level = urd_config::log::Level::Debug;
    }
    // Dropping this guard at the end writes the queued log lines.
    let _log = match logging::init(&config.log) {
        Ok(guard) => guard,
        Err(error) => return report_failure(&error),
    };
    let outcome = match command {
        Command::Gateway(Gateway::Start(options)) => {
            options.check().and_then(|gateway| gateway.run().map_err(|error| error.to_string()))
        }
        Command::GrpcProxy(GrpcProxy::Start(options)) => {
            for warning in options.ignored.warnings() {
                tracing::warn!("{warning}");
            }
            options.check().and_then(|proxy| proxy.run().map_err(|error| error.to_string()))
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_failure(&error),
    }
}

fn report_failure(error: &dyn fmt::Display) -> ExitCode {
    urd_cli::output::complain(format_args!("urd: {error}"));
    ExitCode::FAILURE
}
