//! The v2 command line: the commands, output and exit codes of etcdctl 3.4 with `ETCDCTL_API=2`.
//!
//! [`keys`] and [`watch`] are for keys, [`members`] for the cluster, [`users`] and [`roles`] for
//! authentication. [`client`] tries endpoints, [`node`] reads and prints responses about keys.
//!
//! There is no `backup`, which copies etcd's own files.

mod client;
mod global;
mod keys;
mod members;
mod node;
mod roles;
mod users;
mod watch;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Parser, Subcommand};

use self::global::Global;
use self::keys::Existence;
use crate::failure::Failure;
use crate::options;

/// A command-line client for etcd's v2 API, with etcdctl's commands and output.
///
/// Exit codes are those of etcdctl: 0, success; 1, wrong arguments; 2, no endpoint could be
/// reached; 4, the server refused the request; 5, the cluster is not healthy.
#[derive(Debug, Parser)]
#[command(name = "urdctl", version, disable_version_flag = true)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    /// Print the health of all members
    ClusterHealth(members::HealthArgs),
    /// Create a key that must not exist
    Mk(keys::MkArgs),
    /// Create a directory that must not exist
    Mkdir(keys::DirArgs),
    /// Remove a key or a directory
    Rm(keys::RmArgs),
    /// Remove an empty directory or a key
    Rmdir(keys::KeyArgs),
    /// Print a key's value
    Get(keys::GetArgs),
    /// List a directory
    Ls(keys::LsArgs),
    /// Set a key
    Set(keys::SetArgs),
    /// Create a directory, or set its TTL
    Setdir(keys::DirArgs),
    /// Set a key that must exist
    Update(keys::UpdateArgs),
    /// Set the TTL of a directory that must exist
    Updatedir(keys::DirArgs),
    /// Wait for a change of a key
    Watch(watch::WatchArgs),
    /// Run a program for each change of a key
    ExecWatch(watch::ExecWatchArgs),
    /// List, add, remove and update members
    #[command(subcommand)]
    Member(members::MemberCommand),
    /// Add, change and list users
    #[command(subcommand)]
    User(users::UserCommand),
    /// Add, change and list roles
    #[command(subcommand)]
    Role(roles::RoleCommand),
    /// Enable and disable authentication
    #[command(subcommand)]
    Auth(users::AuthCommand),
}

/// `arguments` begins with the program's name.
pub(crate) fn run(arguments: Vec<OsString>) -> Result<(), Failure> {
    let asks_for_version = arguments.get(1).is_some_and(|word| word == "--version" || word == "-v");
    if asks_for_version {
        println!("urdctl version: {}\nAPI version: 2", env!("CARGO_PKG_VERSION"));
        return Ok(());
    }
    match options::parse::<Cli>(arguments) {
        Ok(cli) => dispatch(&cli.global, cli.command),
        Err(error) => {
            let exit_code = if error.kind() == ErrorKind::InvalidSubcommand { 3 } else { 1 };
            options::help_or_failure(&error, exit_code)
        }
    }
}

fn dispatch(global: &Global, command: Commands) -> Result<(), Failure> {
    match command {
        Commands::ClusterHealth(args) => members::health(global, &args),
        Commands::Mk(args) => keys::make(global, &args),
        Commands::Mkdir(args) => keys::put_directory(global, &args, Existence::Forbidden),
        Commands::Rm(args) => keys::remove(global, &args),
        Commands::Rmdir(args) => keys::remove_directory(global, &args),
        Commands::Get(args) => keys::get(global, &args),
        Commands::Ls(args) => keys::list(global, &args),
        Commands::Set(args) => keys::set(global, &args),
        Commands::Setdir(args) => keys::put_directory(global, &args, Existence::Ignored),
        Commands::Update(args) => keys::update(global, &args),
        Commands::Updatedir(args) => keys::put_directory(global, &args, Existence::Required),
        Commands::Watch(args) => watch::watch(global, &args),
        Commands::ExecWatch(args) => watch::exec_watch(global, args),
        Commands::Member(command) => members::run(global, &command),
        Commands::User(command) => users::run(global, &command),
        Commands::Role(command) => roles::run(global, &command),
        Commands::Auth(command) => users::auth(global, &command),
    }
}
