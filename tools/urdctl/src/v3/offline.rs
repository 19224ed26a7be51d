//! Commands for files that etcdctl had up to 3.5: `snapshot status`, `snapshot restore` and
//! `defrag --data-dir`. Runbooks still have them, so they are passed on to `urdutl`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process;

use clap::{Arg, ArgAction, Command};
use urd_cli::command_line::{commands_first, is_invoked_as, takes_next_word};

use crate::failure::Failure;

/// The flags that take a value in `snapshot restore` and `defrag`, which are passed on to `urdutl`.
const URDUTL_VALUE_FLAGS: [&str; 7] = [
    "data-dir",
    "wal-dir",
    "name",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "bump-revision",
];

/// Prefers the binary in `urdctl`'s directory to one in `$PATH`.
pub(crate) fn urdutl_path() -> PathBuf {
    let urdctl_path = std::env::current_exe().unwrap_or_default();
    let sibling_paths = ["urdutl", "etcdutl"].map(|name| urdctl_path.with_file_name(name));
    sibling_paths.into_iter().find(|path| path.is_file()).unwrap_or(PathBuf::from("urdutl"))
}

/// Replaces this process by `urdutl` if `command_line` has a command that works on files. `cli` is
/// `urdctl`'s clap command.
pub(crate) fn exec_urdutl_if_needed(
    cli: &Command,
    command_line: &[OsString],
) -> Result<(), Failure> {
    let Some(arguments) = arguments_for_urdutl(cli, command_line) else { return Ok(()) };
    let tool = urdutl_path();
    let arg0 = if is_invoked_as("etcdctl") { "etcdutl" } else { "urdutl" };
    let mut command = process::Command::new(&tool);
    // Pass `ETCDCTL_WRITE_OUT` to `urdutl` as its first flag, so that a `--write-out` of the user
    // overrides it.
    let format = std::env::var("ETCDCTL_WRITE_OUT").ok().filter(|format| !format.is_empty());
    command.arg0(arg0).args(format.map(|format| format!("--write-out={format}")));
    let error = command.args(arguments).exec();
    Err(Failure::error(format!("this command needs urdutl: start {}: {error}", tool.display())))
}

/// The arguments for `urdutl`: those of `command_line` without `urdctl`'s global flags, except
/// `--write-out`. `None` if `urdctl` runs the command itself. `cli` is `urdctl`'s clap command.
fn arguments_for_urdutl(cli: &Command, command_line: &[OsString]) -> Option<Vec<OsString>> {
    // Declare urdutl's subcommands and flags, so that `commands_first` can tell a flag's value from
    // a command's name.
    let flags = URDUTL_VALUE_FLAGS.map(|name| Arg::new(name).long(name).action(ArgAction::Set));
    let add_file_commands = |snapshot: Command| {
        snapshot.subcommands([Command::new("status"), Command::new("restore").args(flags)])
    };
    let cli = cli.clone().mut_subcommand("snapshot", add_file_commands);
    let command_line = commands_first(&cli, command_line.to_vec());
    let has_data_dir =
        command_line.iter().any(|word| word.to_string_lossy().starts_with("--data-dir"));
    let is_for_urdutl = match command_line.get(1..)? {
        [first, ..] if first == "defrag" => has_data_dir,
        [first, second, ..] => first == "snapshot" && (second == "status" || second == "restore"),
        _ => false,
    };
    if !is_for_urdutl {
        return None;
    }
    let mut words = command_line.into_iter().skip(1);
    let mut urdutl_arguments = Vec::new();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let value = if takes_next_word(&cli, &text) { words.next() } else { None };
        let long_name = text.strip_prefix("--").and_then(|flag| flag.split('=').next());
        let is_global =
            long_name.is_some() && cli.get_arguments().any(|arg| arg.get_long() == long_name);
        if !is_global || long_name == Some("write-out") {
            urdutl_arguments.extend([word].into_iter().chain(value));
        }
    }
    Some(urdutl_arguments)
}
