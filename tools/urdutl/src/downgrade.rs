//! `urdutl downgrade`: a step of rollback scripts, which has nothing to do.

use std::io::Write;

use urd_base::version::PREVIOUS_RELEASE;
use urd_store::Store;

use crate::failure::Failure;
use crate::member::{Directories, OfflineMember};
use crate::status::highest_cluster_version;

/// Prepare a stopped member's data for the previous release of Urd
///
/// The previous release reads the files as they are, so this changes nothing. It fails once the
/// cluster version has risen beyond that release.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let shown_dir = args.directories.data_dir.display();
    let member = OfflineMember::open(&args.directories)?;
    if member.identity()?.is_none() {
        return Err(Failure::Unusable(format!("{shown_dir} has no Urd member")));
    }
    let checkpoint = member.unverified_checkpoint()?;
    let has_new_files = checkpoint.has_block_checksums();
    let version = highest_cluster_version(&Store::open(checkpoint)?, &member.open_log()?)?;
    if version > PREVIOUS_RELEASE {
        return Err(Failure::Unusable(format!(
            "{shown_dir} has cluster version {version}, which the previous release cannot open: keep \
             this release, or restore a snapshot with that one"
        )));
    }
    if has_new_files {
        return Err(Failure::Unusable(format!(
            "{shown_dir} has files that the previous release cannot open: keep this release, or \
             restore a snapshot with that one"
        )));
    }
    Ok(writeln!(out, "{shown_dir} needs no conversion for the previous release")?)
}
