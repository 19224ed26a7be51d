//! `urdutl`: reads a member's data directory that no server uses, and creates one from a backup. It
//! has the commands and the grammar of etcdutl, and under that name also its exit codes.
//!
//! Each command has a file with its name, such as [`status`] and [`wal_dump`]; `restore` and
//! `archive list` are in [`archive`]. [`member`] and [`backup`] open the data, [`failure`] has the
//! exit codes, [`show`] prints requests, [`output`] prints documents. Commands that create a
//! directory get its flags from [`target`].
//!
//! Only `defrag` and `revert` change existing data. A directory is locked against a
//! server while a command runs. A server ends when it reads a damaged page. This program must not,
//! so it verifies all pages of a checkpoint before it reads one.

mod archive;
mod archive_list;
mod archive_location;
mod archive_log;
mod archive_verify;
mod backup;
mod check;
mod defrag;
mod downgrade;
mod du;
mod export;
mod failure;
mod hashkv;
mod import;
mod keys;
mod member;
mod output;
mod revert;
mod show;
mod snapshot;
mod status;
mod target;
mod tree_dump;
mod wal_dump;

use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::{ExitCode, exit};
use std::time::{Duration, Instant};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use failure::{Failure, complain, is_etcdutl};
use output::Format;
use urd_base::version::ETCD_VERSION;
use urd_cli::command_line::{accept_go_flags, commands_first};
use urd_cli::output::UntilClosed;
use urd_settings::url_credentials;
use urd_tools::flags;

/// The default of `--timeout` in etcdutl.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY: Duration = Duration::from_millis(50);

/// Inspects the data directory of a stopped Urd member, and restores backups.
///
/// Only defrag and revert change existing data. Exit codes: 0, success; 1, data is
/// damaged; 2, the command line is wrong, or the directory cannot be read (it is missing, or a
/// server uses it). Under the name etcdutl they are those of etcdutl.
#[derive(Debug, Parser)]
#[command(name = "urdutl", version, infer_subcommands = true)]
struct Cli {
    /// Output format. Only `snapshot status` and `hashkv FILE` support the formats `table` and
    /// `fields`
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    write_out: Format,
    /// How long to wait for data that a server has locked; 0 means forever [default: do not wait;
    /// 10s under the name etcdutl]
    #[arg(long, global = true, value_name = "TIME", value_parser = flags::duration)]
    timeout: Option<Duration>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Status(status::Args),
    Check(check::Args),
    Defrag(defrag::Args),
    Downgrade(downgrade::Args),
    Du(du::Args),
    Export(export::Args),
    Hashkv(hashkv::Args),
    Import(import::Args),
    Keys(keys::Args),
    Revert(revert::Args),
    /// Print the status of a backup, or restore it
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    Restore(archive::RestoreArgs),
    /// List, print and verify the content of an archive
    #[command(subcommand)]
    Archive(archive::Command),
    /// Print the write-ahead log
    #[command(subcommand)]
    Wal(WalCommand),
    /// Print the checkpoint
    #[command(subcommand)]
    Tree(TreeCommand),
    Migrate(MigrateArgs),
    /// Print the version
    Version,
}

/// Always fails: Urd has no storage version of etcd to change. `export` creates a data directory
/// for any etcd from 3.4 on
#[derive(Debug, clap::Args)]
struct MigrateArgs {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The version of etcd to migrate to, like 3.6
    #[arg(long, value_name = "VERSION")]
    target_version: String,
    /// Ignored; accepted for compatibility with etcdutl
    #[arg(long = "force")]
    _force: bool,
}

#[derive(Debug, Subcommand)]
enum WalCommand {
    Dump(wal_dump::Args),
}

#[derive(Debug, Subcommand)]
enum TreeCommand {
    Dump(tree_dump::Args),
}

/// A restore frees and refills its buffers many times. The C library would return them to the kernel
/// each time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = parse_command_line();
    let mut out = BufWriter::new(io::stdout().lock());
    let outcome = run_when_unlocked(&cli, &mut out);
    // If only the end of the output meets a closed pipe, the work is done, and the exit code is its
    // result.
    match outcome.and_then(|()| Ok(UntilClosed(&mut out).flush()?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // Flush the output so far, so that it appears before the error.
            out.flush().ok();
            for line in failure.message_lines() {
                complain(line);
            }
            failure.exit_code()
        }
    }
}

/// Parses the command line, or exits.
fn parse_command_line() -> Cli {
    // The argument of `--initial-cluster` would be stored, and clap's errors repeat any other.
    if std::env::args_os().any(|argument| url_credentials::are_in(&argument.to_string_lossy())) {
        eprintln!("Error: {}", url_credentials::REFUSAL);
        exit(1);
    }
    // Accept etcdutl's grammar: flags before a command's name, and Go's forms such as
    // `--flag=false`.
    let arguments = commands_first(&accept_go_flags(Cli::command()), std::env::args_os().collect());
    flags::try_parse(arguments.clone(), accept_go_flags).unwrap_or_else(|error| {
        // Let clap print and exit, except for errors under the name `etcdutl`, which get that
        // tool's exit codes.
        if !is_etcdutl() || !error.use_stderr() {
            error.exit();
        }
        // Under that name, a missing subcommand prints the help to standard output, and is no
        // error.
        if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            write!(io::stdout(), "{}", error.render()).ok();
            exit(0);
        }
        error.print().ok();
        exit(etcdutl_exit_code(&error, &arguments))
    })
}

/// etcdutl's exit code for an invalid command line.
fn etcdutl_exit_code(error: &clap::Error, arguments: &[OsString]) -> i32 {
    let invalid_argument = error.get(clap::error::ContextKind::InvalidArg).map(ToString::to_string);
    let invalid_argument = invalid_argument.unwrap_or_default();
    // The command may be abbreviated, and "sn" is the shortest form of `snapshot`.
    let is_snapshot =
        arguments.get(1).is_some_and(|word| word.as_encoded_bytes().starts_with(b"sn"));
    match error.kind() {
        ErrorKind::InvalidValue if invalid_argument.starts_with("--write-out") => 4,
        ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument
            if is_snapshot && !invalid_argument.starts_with('-') =>
        {
            128
        }
        _ => 1,
    }
}

/// Repeats the command while a server has its data locked, until `--timeout`. A timeout of 0 means
/// for ever.
fn run_when_unlocked(cli: &Cli, out: &mut impl Write) -> Result<(), Failure> {
    let timeout = match cli.timeout {
        None if is_etcdutl() => Some(LOCK_TIMEOUT),
        given => given,
    };
    let started_at = Instant::now();
    let may_wait = || timeout.is_some_and(|limit| limit.is_zero() || started_at.elapsed() < limit);
    loop {
        match run(&cli.command, cli.write_out, out) {
            Err(Failure::InUse(_)) if may_wait() => std::thread::sleep(LOCK_RETRY),
            outcome => return outcome,
        }
    }
}

fn run(command: &Command, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status::run(args, format.require_simple_or_json()?, out),
        Command::Check(args) => check::run(args, out),
        Command::Defrag(args) => defrag::run(args),
        Command::Downgrade(args) => downgrade::run(args, out),
        Command::Du(args) => du::run(args, format.require_simple_or_json()?, out),
        Command::Export(args) => export::run(args, out),
        Command::Hashkv(args) => hashkv::run(args, format, out),
        Command::Import(args) => import::run(args, out),
        Command::Keys(args) => keys::run(args, out),
        Command::Revert(args) => revert::run(args, out),
        Command::Snapshot(command) => snapshot::run(command, format, out),
        Command::Restore(args) => archive::run_restore(args, out),
        Command::Archive(command) => archive::run(command, format.require_simple_or_json()?, out),
        Command::Wal(WalCommand::Dump(args)) => wal_dump::run(args, out),
        Command::Tree(TreeCommand::Dump(args)) => tree_dump::run(args, out),
        Command::Migrate(MigrateArgs { data_dir, target_version, .. }) => {
            let shown_dir = data_dir.display();
            Err(Failure::Unusable(format!(
                "{shown_dir} is unchanged: Urd has no etcd storage version. For etcd {target_version}, create a data directory \
                 with `urdutl export --data-dir {shown_dir} --to NEW`. For etcd data, use etcd's own etcdutl"
            )))
        }
        Command::Version => {
            let (name, version) = if is_etcdutl() {
                ("etcdutl", ETCD_VERSION)
            } else {
                ("urdutl", env!("CARGO_PKG_VERSION"))
            };
            Ok(writeln!(out, "{name} version: {version}\nAPI version: 3.7")?)
        }
    }
}
