//! The v3 command line: all commands of etcdctl 3.7, and Urd's own, such as `doctor`.
//!
//! Each command or group has a file with its arguments, calls and output. Errors have the words and
//! exit codes of etcdctl. [`client`] is the connection, [`methods`] has the calls, [`mod@print`]
//! the output formats, [`session`] a lease that is kept alive (for `lock` and `elect`),
//! [`resuming_watch`] a watch that continues after the loss of its connection (for `watch`,
//! `history`, `elect` and `make-mirror`).
//!
//! All tasks run in one thread. Blocking work (standard input, other programs) has its own threads.

mod alarm;
mod arguments;
mod auth;
mod check;
mod client;
mod compaction;
mod completion;
mod datascale;
mod defrag;
mod doctor;
mod downgrade;
mod du;
mod elect;
mod endpoint;
mod global;
mod history;
mod interrupts;
mod kv;
mod lease;
mod load;
mod lock;
mod make_mirror;
mod member;
mod methods;
mod migrate;
mod move_leader;
mod offline;
mod print;
mod progress;
mod queue;
mod repair;
mod resuming_watch;
mod role;
mod scale;
mod scale_lock;
mod scrub;
mod session;
mod silence;
mod snapshot;
mod takeover;
mod top;
mod txn;
mod txn_text;
mod user;
mod watch;

use std::ffi::OsString;

use clap::{Args, Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use global::Global;
use urd_base::error::Rejected;
use urd_base::version::ETCD_VERSION;
use urd_cli::command_line::{commands_first, is_invoked_as};

use crate::failure::Failure;
use crate::options;
use crate::output::print;

/// A command-line client for etcd's v3 API, with etcdctl's commands and output.
///
/// Exit codes are those of etcdctl: 0, success; 1, a general error, such as an unreachable cluster;
/// 2, a login, or reading or renewing a lease, failed; 3, invalid standard input; 4, invalid value
/// of a flag; 5, interrupted; 128, wrong arguments. `member scale` exits with 6 if a later run has
/// taken over, and `doctor` has its own codes.
#[derive(Debug, Parser)]
#[command(name = "urdctl", disable_version_flag = true, infer_subcommands = true)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Get(kv::GetArgs),
    Put(kv::PutArgs),
    Del(kv::DelArgs),
    #[command(alias = "t")]
    Txn(txn::TxnArgs),
    Compaction(compaction::CompactionArgs),
    Watch(watch::WatchArgs),
    History(history::HistoryArgs),
    Undo(repair::undo::UndoArgs),
    Revert(repair::revert::RevertArgs),
    Export(repair::export::ExportArgs),
    Import(repair::import::ImportArgs),
    Diff(repair::diff::DiffArgs),
    /// Grant, revoke, list and renew leases
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// List and disarm alarms
    #[command(subcommand)]
    Alarm(alarm::AlarmCommand),
    Defrag(defrag::DefragArgs),
    Doctor(doctor::DoctorArgs),
    Du(du::DuArgs),
    Top(top::TopArgs),
    Scrub(scrub::ScrubArgs),
    Progress(progress::ProgressArgs),
    /// Print the health, the status, or a hash of the data of each endpoint
    Endpoint(endpoint::EndpointArgs),
    MoveLeader(move_leader::MoveLeaderArgs),
    /// List, add, remove, update and promote members
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Save a member's data as a file. `snapshot status` and `snapshot restore` run urdutl
    #[command(subcommand, alias = "s")]
    Snapshot(snapshot::SnapshotCommand),
    /// Prepare a downgrade to an older version
    #[command(subcommand, alias = "do")]
    Downgrade(downgrade::DowngradeCommand),
    MakeMirror(make_mirror::MakeMirrorArgs),
    /// Manage a live migration from a running etcd
    #[command(subcommand)]
    Migrate(migrate::MigrateCommand),
    Takeover(takeover::Args),
    Lock(lock::LockArgs),
    Elect(elect::ElectArgs),
    /// Enable and disable authentication
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Add, change and list users
    #[command(subcommand, alias = "u")]
    User(user::UserCommand),
    /// Add, change and list roles
    #[command(subcommand, alias = "r")]
    Role(role::RoleCommand),
    /// Measure the speed and memory use of a cluster
    #[command(subcommand)]
    Check(check::CheckCommand),
    Completion(completion::CompletionArgs),
    /// Print the global options
    Options,
    /// Print the version of urdctl
    Version,
}

/// `arguments` begins with the program's name.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), Failure> {
    let variables = options::environment();
    let command = options::with_environment(command(), &variables);
    offline::exec_urdutl_if_needed(&command, &arguments)?;
    // Move the subcommands' names before all flags: etcdctl accepts a command's flags before its
    // name, and clap does not.
    let mut arguments = commands_first(&command, arguments);
    // `h` means `help`, although `history` begins with it too. clap's `help` takes no alias.
    if let Some(word) = arguments.get_mut(1).filter(|word| *word == "h") {
        *word = "help".into();
    }
    // For `doctor`, the usual exit codes would claim that the cluster is degraded or down.
    let is_doctor = arguments.get(1).is_some_and(|word| word == "doctor");
    let misuse = |failure| if is_doctor { doctor::unknown_health(failure) } else { failure };
    let matches = match command.clone().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => return options::help_or_failure(&error, 1).map_err(misuse),
    };
    options::check_environment(&command, &matches, &variables).map_err(misuse)?;
    let cli = match Cli::from_arg_matches(&matches) {
        Ok(cli) => cli,
        Err(error) => return options::help_or_failure(&error, 1).map_err(misuse),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("cannot start: {error}")))?;
    let result =
        tokio::task::LocalSet::new().block_on(&runtime, dispatch(&cli.global, cli.command));
    // Shut down without waiting, since a thread may still be blocked on standard input.
    runtime.shutdown_background();
    result
}

/// clap's definition of all v3 commands and flags.
pub(crate) fn command() -> Command {
    options::accept_go_flags(Cli::command())
}

async fn dispatch(global: &Global, command: Commands) -> Result<(), Failure> {
    match command {
        Commands::Get(args) => kv::get(global, args).await,
        Commands::Put(args) => kv::put(global, args).await,
        Commands::Del(args) => kv::delete(global, args).await,
        Commands::Txn(args) => txn::run(global, args).await,
        Commands::Compaction(args) => compaction::run(global, args).await,
        Commands::Watch(args) => watch::run(global, args).await,
        Commands::History(args) => history::run(global, args).await,
        Commands::Undo(args) => repair::undo::run(global, args).await,
        Commands::Revert(args) => repair::revert::run(global, args).await,
        Commands::Export(args) => repair::export::run(global, args).await,
        Commands::Import(args) => repair::import::run(global, args).await,
        Commands::Diff(args) => repair::diff::run(global, args).await,
        Commands::Lease(command) => lease::run(global, command).await,
        Commands::Alarm(command) => alarm::run(global, command).await,
        Commands::Doctor(args) => doctor::run(global, args).await,
        Commands::Du(args) => du::run(global, args).await,
        Commands::Top(args) => top::run(global, args).await.map_err(advise_root),
        Commands::Scrub(args) => scrub::run(global, args).await,
        Commands::Progress(_) => progress::run(global).await,
        Commands::Defrag(args) => defrag::run(global, args).await,
        Commands::Endpoint(args) => endpoint::run(global, args).await,
        Commands::MoveLeader(args) => move_leader::run(global, args).await,
        Commands::Member(command) => member::run(global, command).await,
        Commands::Snapshot(command) => snapshot::run(global, command).await,
        Commands::Downgrade(command) => downgrade::run(global, command).await,
        Commands::MakeMirror(args) => make_mirror::run(global, args).await,
        Commands::Migrate(command) => migrate::run(global, command).await.map_err(|failure| {
            advise_root(failure)
                .advise_on("unknown service", "point --endpoints at the Urd cluster, not at etcd")
        }),
        Commands::Takeover(args) => takeover::run(global, args).await.map_err(advise_root),
        Commands::Lock(args) => lock::run(global, args).await,
        Commands::Elect(args) => elect::run(global, args).await,
        Commands::Auth(command) => auth::run(global, command).await,
        Commands::User(command) => user::run(global, command).await,
        Commands::Role(command) => role::run(global, command).await,
        Commands::Check(command) => check::run(global, command).await,
        Commands::Completion(args) => completion::run(&args, self::command()),
        Commands::Options => print_options(),
        Commands::Version => print_version(),
    }
}

fn advise_root(failure: Failure) -> Failure {
    const ADVICE: &str = "this command needs a user with the root role (--user)";
    failure
        .advise_on(Rejected::PermissionDenied.text(), ADVICE)
        .advise_on(Rejected::UserNameEmpty.text(), ADVICE)
}

fn print_options() -> Result<(), Failure> {
    let globals = Global::augment_args(Command::new("urdctl").disable_help_flag(true));
    let mut command = options::accept_go_flags(globals).help_template("{all-args}\n");
    print(command.render_help().to_string())
}

fn print_version() -> Result<(), Failure> {
    let (name, version) = if is_invoked_as("etcdctl") {
        ("etcdctl", ETCD_VERSION)
    } else {
        ("urdctl", env!("CARGO_PKG_VERSION"))
    };
    print(format!("{name} version: {version}\nAPI version: 3.7\n"))
}
