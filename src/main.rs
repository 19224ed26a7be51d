//! The binary `urd`: starts a member, or a proxy if the first argument is `gateway` or
//! `grpc-proxy`, as in etcd. It also writes its manual pages and completion scripts.
//! `docs/internals/architecture.md` describes the crates and the path of a request.

use std::ffi::OsString;
use std::process::ExitCode;

use urd_cli::{manual, output};
use urd_config::{Config, LoadedCommand};
use urd_proxy as proxy;
use urd_server::serve;
use urd_start::carrier::{self, Carrier};
use urd_system::logging;

/// The exit code if the configuration is invalid.
const INVALID_FLAGS: u8 = 2;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if proxy::is_subcommand(&arguments) {
        abort_on_panic();
        return proxy::run(&arguments);
    }
    if manual::is_subcommand(&arguments) {
        return manual::run(command(), &arguments);
    }
    // A carrier spawns this binary again, and that child then becomes etcd.
    if let Err(error) = carrier::become_etcd_if_child() {
        output::complain(format_args!("urd: {error}"));
        return ExitCode::FAILURE;
    }
    match Config::load(arguments.clone(), std::env::vars_os()) {
        Ok(LoadedCommand::Run { config, warnings }) => {
            run(&config, &warnings, Carrier::of(&config, None))
        }
        Ok(LoadedCommand::Help(text) | LoadedCommand::Version(text)) => {
            let Err(error) = output::print(text) else { return ExitCode::SUCCESS };
            output::complain(format_args!("urd: cannot write the result: {error}"));
            ExitCode::FAILURE
        }
        Err(failure) => {
            // A carried etcd may accept the flags that Urd refuses.
            if let Some(config) = Config::load_essential(arguments, std::env::vars_os())
                && let Some(carrier) = Carrier::of(&config, Some(failure.to_string()))
            {
                return run(&config, &[], Some(carrier));
            }
            output::complain(format_args!("urd: {failure}"));
            ExitCode::from(INVALID_FLAGS)
        }
    }
}

/// The command line of the binary, for its manual pages and completion scripts.
fn command() -> clap::Command {
    manual::ManualCommand::add_to(urd_config::command().subcommands(proxy::commands()))
}

/// Sets up logging and runs the member until it exits. `warnings` come from the configuration.
fn run(config: &Config, warnings: &[String], carrier: Option<Carrier>) -> ExitCode {
    // Dropping the guard flushes the queued log lines.
    let _log = match logging::init(&config.log) {
        Ok(guard) => guard,
        Err(error) => {
            output::complain(format_args!("urd: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let data_dir =
        std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    tracing::info!(version = env!("CARGO_PKG_VERSION"), name = config.name, "data-dir" = %data_dir.display(), "starting Urd");
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    abort_on_panic();
    let ended = match carrier {
        Some(carrier) => carrier.run(&serve),
        None => urd_start::run(config, &serve)
            .map(|()| ExitCode::SUCCESS)
            .map_err(carrier::CarrierError::from),
    };
    ended.unwrap_or_else(|error| {
        tracing::error!(target: logging::FATAL, "{error}");
        match error {
            carrier::CarrierError::Flags(_) => ExitCode::from(INVALID_FLAGS),
            _ => ExitCode::FAILURE,
        }
    })
}

/// Aborts the process on a panic in any thread, in every build profile. A panic means that an
/// invariant is broken, so the other threads must stop too.
fn abort_on_panic() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default(panic);
        std::process::abort();
    }));
}
