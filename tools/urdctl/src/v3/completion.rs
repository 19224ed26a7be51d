//! `completion`: scripts for shells that complete urdctl's command lines.

use clap::{Args, Command};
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

pub(crate) fn run(args: &CompletionArgs, mut command: Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    let name = if is_invoked_as("etcdctl") { "etcdctl" } else { "urdctl" };
    clap_complete::generate(args.shell, &mut command, name, &mut script);
    print(&script)
}
