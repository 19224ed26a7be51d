//! Commands for files that etcdctl had up to 3.5: `snapshot status`, `snapshot restore` and `defrag --data-dir`. Runbooks still
//! have them, so they are passed on to `urdutl`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process;

use clap::{Arg, ArgAction, Command};
use urd_base::command_line::{commands_first, is_called, takes_next_word};

use crate::failure::Failure;

/// The flags that take a value in `snapshot restore` and `defrag`, which are passed on to `urdutl`.
const FLAGS: [&str; 7] = [
    "data-dir",
    "wal-dir",
    "name",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "bump-revision",
];

/// Replaces this process by `urdutl` if `line` has a command that works on files. `program` is `urdctl`'s clap command.
pub(crate) fn pass_on(program: &Command, line: &[OsString]) -> Result<(), Failure> {
    let Some(arguments) = arguments(program, line) else { return Ok(()) };
    let own = std::env::current_exe().unwrap_or_default();
    let beside = ["urdutl", "etcdutl"].map(|name| own.with_file_name(name));
    let tool = beside.into_iter().find(|path| path.is_file()).unwrap_or(PathBuf::from("urdutl"));
    let name = if is_called("etcdctl") { "etcdutl" } else { "urdutl" };
    let mut command = process::Command::new(&tool);
    // Pass `ETCDCTL_WRITE_OUT` to `urdutl` as its first flag, so that a `--write-out` of the user overrides it.
    let format = std::env::var("ETCDCTL_WRITE_OUT").ok().filter(|format| !format.is_empty());
    command.arg0(name).args(format.map(|format| format!("--write-out={format}")));
    let error = command.args(arguments).exec();
    Err(Failure::error(format!("this command needs urdutl: start {}: {error}", tool.display())))
}

/// The arguments for `urdutl`: those of `line` without the flags for connections. `None` if `urdctl` runs the command itself.
fn arguments(program: &Command, line: &[OsString]) -> Option<Vec<OsString>> {
    let flags = FLAGS.map(|name| Arg::new(name).long(name).action(ArgAction::Set));
    let snapshot = |snapshot: Command| {
        snapshot.subcommands([Command::new("status"), Command::new("restore").args(flags)])
    };
    let program = program.clone().mut_subcommand("snapshot", snapshot);
    let line = commands_first(&program, line.to_vec());
    let has_data_dir = line.iter().any(|word| word.to_string_lossy().starts_with("--data-dir"));
    let is_meant = match line.get(1..)? {
        [first, ..] if first == "defrag" => has_data_dir,
        [first, second, ..] => first == "snapshot" && (second == "status" || second == "restore"),
        _ => false,
    };
    if !is_meant {
        return None;
    }
    let mut words = line.into_iter().skip(1);
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        let value = if takes_next_word(&program, &text) { words.next() } else { None };
        let long = text.strip_prefix("--").and_then(|flag| flag.split('=').next());
        let is_global = long.is_some() && program.get_arguments().any(|arg| arg.get_long() == long);
        if !is_global || long == Some("write-out") {
            kept.extend([word].into_iter().chain(value));
        }
    }
    Some(kept)
}
