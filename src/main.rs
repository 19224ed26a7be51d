//! The binary `urd`: starts a member, or a proxy if the first argument is `gateway` or `grpc-proxy`, as in etcd. It also
//! writes its manual pages and completion scripts.

use std::ffi::OsString;
use std::process::ExitCode;

use urd::{logging, proxy, server};
use urd_base::{manual, output};
use urd_config::{Config, Loaded};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if proxy::is_subcommand(&arguments) {
        end_on_panic();
        return proxy::run(&arguments);
    }
    if manual::is_subcommand(&arguments) {
        return manual::run(urd::command(), &arguments);
    }
    let (config, warnings) = match Config::load(arguments, std::env::vars_os()) {
        Ok(Loaded::Run { config, warnings }) => (config, warnings),
        Ok(Loaded::Help(text) | Loaded::Version(text)) => {
            let Err(error) = output::print(text) else { return ExitCode::SUCCESS };
            output::complain(format_args!("urd: cannot write the result: {error}"));
            return ExitCode::FAILURE;
        }
        Err(failure) => {
            output::complain(format_args!("urd: {failure}"));
            return ExitCode::from(2);
        }
    };
    // The guard lives until `main` returns: dropping it writes the queued log lines.
    let _log = match logging::init(&config.log) {
        Ok(guard) => guard,
        Err(error) => {
            output::complain(format_args!("urd: {error}"));
            return ExitCode::FAILURE;
        }
    };
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    end_on_panic();
    match server::run(&config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(target: logging::FATAL, "{error}");
            ExitCode::FAILURE
        }
    }
}

/// Makes a panic of any thread end the process, in every build profile. A panic means a broken invariant, so the other
/// threads must stop too.
fn end_on_panic() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default(panic);
        std::process::abort();
    }));
}
