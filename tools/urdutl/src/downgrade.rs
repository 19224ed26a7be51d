//! `urdutl downgrade`: gives a member's files the places and the format that earlier releases need.

use std::io::Write;

use futures_lite::future::block_on;
use urd_base::version::{Feature, PREVIOUS_RELEASE};
use urd_server::data_dir::DataDir;
use urd_store::storage;
use urd_wal::disk::read_only::ReadOnlyDisk;

use crate::failure::Failure;
use crate::member::{Directories, OfflineMember, check_store};

/// Make a stopped member's data readable for an earlier release of Urd
///
/// The earlier release must understand the cluster version, which `status` prints. Below cluster version 11, this needs free
/// disk space of up to twice the data's size. An interruption loses nothing. The next start of this release converts the data
/// again.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let Directories { data_dir, wal_dir } = &args.directories;
    let place = data_dir.display();
    let member = OfflineMember::of(DataDir::open_existing(data_dir)?, wal_dir.as_deref());
    if member.identity()?.is_none() {
        return Err(Failure::Unusable(format!("{place} has no member of Urd")));
    }
    if block_on(storage::is_downgraded(&ReadOnlyDisk::new(&member.tree_dir)))? {
        // The store already has the earlier release's format. Remove newer-format files that an interrupted downgrade has left.
        member.change_store(async |disk| Ok(urd_engine::remove_files(disk).await?))?;
    } else {
        let version = member.replayed()?.members().version();
        if version > PREVIOUS_RELEASE {
            return Err(Failure::Unusable(format!(
                "{place} has cluster version {version}, which no earlier release understands. Nothing was changed. To go back, use \
                 a copy of the data from before the upgrade"
            )));
        }
        let store = member.store()?;
        check_store(&store)?;
        // Only release 0.1.0 needs its format, and only in place of a checkpoint. Without one, all data are in the log.
        if !version.has(Feature::FileSnapshots) && store.statistics().checkpoint > 0 {
            member.change_store(async |disk| Ok(storage::downgrade(disk, &store.view()).await?))?;
        }
    }
    member.move_back()?;
    Ok(writeln!(out, "{place} has the format of earlier releases")?)
}
