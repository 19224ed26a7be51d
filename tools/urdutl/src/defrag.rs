//! `urdutl defrag`: replaces the checkpoint by a copy without free pages, as a member does when it installs a snapshot.

use crate::complain;
use crate::failure::Failure;
use crate::member::Member;
use futures_lite::future::block_on;
use std::error::Error;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use urd::config::MEMBER;
use urd::etcd::bolt::read::Database;
use urd::server::CHECKPOINT_FILE;
use urd::server::data_dir::DataDir;
use urd::tree::export::Export;
use urd::tree::import::Import;
use urd_wal::disk::plain::PlainDisk;

/// Give the free pages of a stopped member's checkpoint back to the file system
///
/// Needs space for a copy of the data. An interruption leaves the checkpoint as it was.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The data directory, as the server's --data-dir
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let place = args.data_dir.display();
    let member = Member::of(DataDir::open_existing(&args.data_dir)?, None);
    if member.identity()?.is_none() {
        let database = args.data_dir.join(MEMBER).join("snap/db");
        Database::open(&database).map_err(|error| crate::backup::failure(&database, error))?;
        complain(&format!(
            "warning: {place} has data of etcd, and is unchanged: Urd copies them without free pages when it starts on them"
        ));
        return Ok(());
    }
    if member.checkpoint()?.checkpoint.is_none() {
        return Ok(());
    }
    let export = member.store()?.view().export();
    block_on(replace(&member.tree_dir, export))
        .map_err(|error| Failure::Unusable(format!("defragment {place}: {error}")))
}

async fn replace(directory: &Path, mut export: Export) -> Result<(), Box<dyn Error>> {
    let path = directory.join(CHECKPOINT_FILE);
    let old = fs::metadata(&path)?;
    let mut import = Import::begin(PlainDisk::open(directory)?, CHECKPOINT_FILE).await?;
    while let Some(chunk) = export.next_chunk()? {
        import = import.write(&chunk).await?;
    }
    import.finish().await?.install().await?;
    // The server's user may be another one than this program's.
    Ok(chown(&path, Some(old.uid()), Some(old.gid()))?)
}
