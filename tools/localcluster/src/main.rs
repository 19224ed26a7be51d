//! `localcluster`: a cluster on this machine, to try out and to break.
//!
//! Members run in the background. `start` ends when the cluster is ready. Later commands find the
//! members in the files of the cluster's directory ([`cluster`]). [`process`] identifies a process
//! by its id and start time, so that no other process gets a signal after the id was reused.
//! [`launch`] starts members, [`status_requests`] requests their status. Each command has its own
//! file.
//!
//! Exit codes: 0, success; 1, failure; 2, the command line is wrong, or the command is invalid in
//! the current state of the cluster.
//!
//! To add and remove members, use `urdctl member` or `etcdctl member`.

mod clean;
mod cluster;
mod failure;
mod launch;
mod logs;
mod process;
mod restart;
mod signal;
mod start;
mod status;
mod status_requests;
mod stop;

use clap::{Parser, Subcommand};
use failure::Failure;
use process::SignalAction;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// Runs a cluster of several members on this machine.
///
/// Members are named infra1, infra2 and so on. Each has a data directory and a log file under
/// --dir, and keeps running after this program exits.
#[derive(Debug, Parser)]
#[command(name = "localcluster", version)]
struct Cli {
    /// Directory for the cluster's settings, and its members' data and logs
    #[arg(long, global = true, value_name = "DIR", default_value = "localcluster.urd")]
    dir: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Start(start::Args),
    Status(status::Args),
    /// Stop a member, or all members, with SIGTERM
    ///
    /// A paused member is resumed, so that it can exit.
    Stop(stop::Args),
    /// Restart a member, or all members one after the other
    ///
    /// Each must respond and know a leader before the next is stopped.
    Restart(stop::Args),
    /// Kill a member with SIGKILL, as in a crash
    Kill(signal::Args),
    /// Pause a member with SIGSTOP, as if its machine hung
    Pause(signal::Args),
    /// Resume a paused member with SIGCONT
    Resume(signal::Args),
    Logs(logs::Args),
    /// Remove the cluster with its data and logs; all members must be stopped
    Clean,
}

fn main() -> ExitCode {
    let cli = urd_tools::flags::parse::<Cli>();
    match run(&cli, &mut urd_tools::output::UntilClosed(io::stdout().lock())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // A failed write to stderr is ignored: the exit code still reports the failure.
            writeln!(io::stderr(), "localcluster: {failure}").ok();
            failure.exit_code()
        }
    }
}

fn run(cli: &Cli, out: &mut impl Write) -> Result<(), Failure> {
    match &cli.command {
        Command::Start(args) => start::run(&cli.dir, args, out),
        Command::Status(args) => status::run(&cli.dir, args, out),
        Command::Stop(args) => stop::run(&cli.dir, args, out),
        Command::Restart(args) => restart::run(&cli.dir, args, out),
        Command::Kill(args) => signal::run(&cli.dir, args, SignalAction::Kill, out),
        Command::Pause(args) => signal::run(&cli.dir, args, SignalAction::Pause, out),
        Command::Resume(args) => signal::run(&cli.dir, args, SignalAction::Resume, out),
        Command::Logs(args) => logs::run(&cli.dir, args, out),
        Command::Clean => clean::run(&cli.dir, out),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn command_is_well_formed() {
        Cli::command().debug_assert();
    }
}
