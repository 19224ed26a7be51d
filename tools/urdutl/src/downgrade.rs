//! `urdutl downgrade`: a step of rollback scripts, which has nothing to do.

use std::io::Write;

use crate::failure::Failure;
use crate::member::{Directories, OfflineMember};

/// Prepare a stopped member's data for the previous release of Urd
///
/// The previous release reads the files as they are, so this changes nothing.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let shown_dir = args.directories.data_dir.display();
    if OfflineMember::open(&args.directories)?.identity()?.is_none() {
        return Err(Failure::Unusable(format!("{shown_dir} has no Urd member")));
    }
    Ok(writeln!(out, "{shown_dir} needs no conversion for the previous release")?)
}
