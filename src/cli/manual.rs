//! Manual pages and completion scripts, made from clap's table of a program's commands and flags.
//!
//! Every program has the commands `manual DIRECTORY` and `completion SHELL`, which packages are
//! built with.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Command, FromArgMatches, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::command_line::is_invoked_as;
use crate::output;

/// The commands for manual pages and completion scripts.
#[derive(Debug, Subcommand)]
pub enum ManualCommand {
    /// Print a completion script for a shell
    Completion {
        /// The shell for which to print the completion script
        shell: Shell,
    },
    /// Write the manual pages to a directory
    Manual {
        /// The directory for the manual pages. It is created if it is missing
        directory: PathBuf,
    },
}

impl ManualCommand {
    #[must_use]
    pub fn add_to(program: Command) -> Command {
        // `augment_subcommands` also sets its argument's description to this enum's comment, so it
        // must not get `program`.
        let parent_command = Self::augment_subcommands(Command::default());
        program.subcommands(parent_command.get_subcommands().cloned())
    }

    /// Prints the completion script, or writes the manual pages, for the command line that
    /// `program` defines.
    #[must_use]
    pub fn serve(&self, program: Command) -> ExitCode {
        let name = program.get_name().to_owned();
        match self.generate(program) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                output::complain(format_args!("{name}: {error}"));
                ExitCode::FAILURE
            }
        }
    }

    fn generate(&self, mut program: Command) -> io::Result<()> {
        match self {
            ManualCommand::Completion { shell } => {
                let own_name = program.get_name();
                let mut script = Vec::new();
                // Under etcd's name, as through a link `etcdctl`, the script must complete that
                // name.
                let etcd_name = own_name.replace("urd", "etcd");
                let name = if is_invoked_as(&etcd_name) { etcd_name } else { own_name.to_owned() };
                clap_complete::generate(*shell, &mut program, name, &mut script);
                output::print(script)
            }
            ManualCommand::Manual { directory } => {
                let mut program = program.disable_help_subcommand(true);
                program.build();
                let created = fs::create_dir_all(directory);
                created.and_then(|()| write_pages(&program, directory)).map_err(|error| {
                    io::Error::new(error.kind(), format!("{}: {error}", directory.display()))
                })
            }
        }
    }
}

/// Writes a page for the command and one for each of its subcommands: `urdctl-lease-grant.1`.
fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        write_pages(subcommand, directory)?;
    }
    let source = concat!("Urd ", env!("CARGO_PKG_VERSION"));
    Man::new(command.clone()).source(source).manual("Urd").generate_to(directory)?;
    Ok(())
}

/// Whether the first of the arguments after a program's name is `completion` or `manual`.
#[must_use]
pub fn is_subcommand(arguments: &[OsString]) -> bool {
    arguments.first().is_some_and(|first| first == "completion" || first == "manual")
}

/// Runs the command `completion` or `manual` for `program`. `arguments` begin after the program's
/// name.
#[must_use]
pub fn run(program: Command, arguments: &[OsString]) -> ExitCode {
    let name = program.get_name().to_owned();
    let parser = ManualCommand::augment_subcommands(Command::new(name.clone()));
    let command_line = [OsString::from(&name)].into_iter().chain(arguments.iter().cloned());
    let matches = parser.try_get_matches_from(command_line);
    match matches.and_then(|matches| ManualCommand::from_arg_matches(&matches)) {
        Ok(command) => command.serve(program),
        Err(error) => error.exit(),
    }
}
