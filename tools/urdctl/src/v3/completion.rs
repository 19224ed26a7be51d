//! `completion`: scripts for shells that complete urdctl's command lines.

use clap::{Arg, Args, Command};
use clap_complete::Shell;
use urd_cli::command_line::is_invoked_as;

use crate::failure::Failure;
use crate::output::print;

/// Print a completion script for a shell
///
/// For the current shell, run `source <(urdctl completion bash)`. To keep it, write it to the
/// shell's directory for such scripts.
#[derive(Debug, Args)]
pub(crate) struct CompletionArgs {
    shell: Shell,
}

/// The commands check these themselves, so that the errors are etcdctl's.
const FLAG_VALUES: [(&str, &[&str]); 4] = [
    ("write-out", &["fields", "json", "protobuf", "simple", "table"]),
    ("consistency", &["l", "s"]),
    ("order", &["ASCEND", "DESCEND"]),
    ("sort-by", &["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
];

fn with_flag_values(command: Command) -> Command {
    let with_values = |flag: Arg| match FLAG_VALUES.iter().find(|it| flag.get_long() == Some(it.0))
    {
        Some((_, values)) => flag.default_value(None).value_parser(values.to_vec()),
        None => flag,
    };
    command.mut_args(with_values).mut_subcommands(with_flag_values)
}

pub(crate) fn run(args: &CompletionArgs, command: Command) -> Result<(), Failure> {
    let (mut command, mut script) = (with_flag_values(command), Vec::new());
    let name = if is_invoked_as("etcdctl") { "etcdctl" } else { "urdctl" };
    clap_complete::generate(args.shell, &mut command, name, &mut script);
    print(&script)
}
