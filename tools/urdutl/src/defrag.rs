//! `urdutl defrag`: lets the engine of a stopped member merge all its files.

use std::path::PathBuf;

use urd_config::MEMBER;
use urd_formats::etcd::bolt::read::Database;
use urd_start::data_dir::DataDir;
use urd_store::Store;

use crate::failure::{Failure, complain};
use crate::member::OfflineMember;

/// Return the space used by a stopped member's compacted data to the file system
///
/// Needs space for a copy of the data. It is safe to interrupt.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The data directory, as the server's --data-dir
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let data_dir = args.data_dir.display();
    let member = OfflineMember::from_locked_dir(DataDir::open_existing(&args.data_dir)?, None);
    if member.identity()?.is_none() {
        // No member of Urd is here. Fail unless the directory has a readable database of etcd.
        let database = args.data_dir.join(MEMBER).join("snap/db");
        Database::open(&database).map_err(|error| crate::backup::file_failure(&database, error))?;
        complain(&format!(
            "warning: {data_dir} contains etcd data, and is unchanged: Urd copies it without free pages when it starts"
        ));
        return Ok(());
    }
    // Verify the files first. A store without an applied entry has nothing to defragment.
    if member.checkpoint_store()?.applied().0 == 0 {
        return Ok(());
    }
    member.change_store(async |disk| {
        // `u64::MAX` as the free space skips the check of it.
        urd_upgrade::convert_store(disk, u64::MAX).await?;
        let mut store = Store::open(urd_engine::open(disk).await?)?;
        store.set_defragmenting(true);
        Ok(store.run_all_jobs(disk).await?)
    })
}
