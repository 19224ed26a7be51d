//! Takes a data directory through [`urd_upgrade`], which converts what old releases have stored.

use futures_lite::future::block_on;
use urd_base::url;
use urd_config::{Config, MEMBER};
use urd_upgrade::{OldLayout, OwnFlags};
use urd_wal::disk::plain::PlainDisk;
use urd_wal::disk::read_only::ReadOnlyDisk;

use super::inventory::{Inventory, find_etcd_data_or_misplaced_restore, unknown_in_member};
use super::plan;
use crate::context::StartContext;
use crate::data_dir::{DataDir, DataDirError, free_bytes};
use crate::error::RunError;

/// Converts everything except the store. A refusal leaves the files in their old places.
pub(super) fn directory(config: &Config, data_dir: &mut DataDir) -> Result<(), DataDirError> {
    if let Some(layout) = data_dir.old_layout() {
        check(config, data_dir, layout)?;
    }
    let peer_urls = url::texts(&config.initial_advertise_peer_urls);
    let own = OwnFlags { name: &config.name, peer_urls: &peer_urls };
    data_dir.upgrade(config.wal_dir.as_deref(), own)
}

fn check(config: &Config, data_dir: &DataDir, layout: &OldLayout) -> Result<(), DataDirError> {
    let member = config.data_dir.join(MEMBER);
    let unknown_file = unknown_in_member(config)?.first().map(|name| member.join(name));
    layout.check(find_etcd_data_or_misplaced_restore(&config.data_dir), unknown_file)?;
    // The start that has begun to move the files has checked them.
    if layout.check_whole().is_err() {
        return Ok(());
    }
    let found = Inventory::read(config, data_dir)?;
    plan::check_identity(&found)?;
    if layout.is_as_restored() {
        return Ok(());
    }
    urd_upgrade::check_log_owner(&found.log.state_dir, &found.log.directory)?;
    plan::check_log(&found)
}

/// Converts the store if it has an old format. That can take minutes, so probes must be answered
/// by now. A signal abandons the conversion, and the next start repeats it.
pub(crate) fn store(config: &Config, start: StartContext<'_>) -> Result<(), RunError> {
    let path = config.engine_dir();
    // Opening the store reports a directory that cannot be read.
    if !block_on(urd_upgrade::has_tree_format(&ReadOnlyDisk::new(&path))).unwrap_or(false) {
        return Ok(());
    }
    let convert = move || async move {
        let directory = || path.display().to_string();
        let disk = PlainDisk::open(&path)
            .map_err(|source| RunError::EngineDir { directory: directory(), source })?;
        let converted = urd_upgrade::convert_store(&disk, free_bytes(&path)).await;
        converted.map_err(|source| RunError::OpenCheckpoint { directory: directory(), source })
    };
    start.run_on_executor("urd-upgrade", convert, || start.manager.starting("converting the data"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::Path;

    use urd_config::{engine_dir, log_dir, state_dir};

    use super::*;
    use crate::data_dir::log_move;

    #[test]
    fn links_that_lead_back_into_the_state_directory_survive_the_move() {
        for prefix in ["", "../urd", "ABSOLUTE"] {
            let directory = tempfile::tempdir().unwrap();
            let data_dir = directory.path();
            let old_state = data_dir.join("member/urd");
            let prefix = if prefix == "ABSOLUTE" { &old_state } else { Path::new(prefix) };
            let segment = urd_wal::salvage::file_name(urd_wal::SegmentId(1));
            for (name, file) in [("wal", &*segment), ("tree", "checkpoint")] {
                let real_name = format!("{name}.real");
                fs::create_dir_all(old_state.join(&real_name)).unwrap();
                fs::write(old_state.join(&real_name).join(file), "data").unwrap();
                symlink(prefix.join(real_name), old_state.join(name)).unwrap();
            }
            urd_upgrade::directory(data_dir, None, OwnFlags::default()).unwrap();
            log_move::move_out_of_state_dir(data_dir, None).unwrap();
            assert!(log_dir(data_dir, None).join(segment).exists(), "{prefix:?}");
            assert!(engine_dir(&state_dir(data_dir)).join("checkpoint").exists(), "{prefix:?}");
        }
    }

    #[test]
    fn a_log_behind_a_linked_state_directory_stays_on_its_disk() {
        for is_relative in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let data_dir = &directory.path().join("data");
            let disk = directory.path().join("disk");
            let real_log = disk.join("wal.real");
            let segment = urd_wal::salvage::file_name(urd_wal::SegmentId(1));
            fs::create_dir_all(data_dir.join(MEMBER)).unwrap();
            fs::create_dir_all(&real_log).unwrap();
            fs::write(real_log.join(&segment), "data").unwrap();
            symlink(&disk, data_dir.join("member/urd")).unwrap();
            symlink(&real_log, log_dir(data_dir, None)).unwrap();
            let target = if is_relative { Path::new("wal.real") } else { &real_log };
            symlink(target, disk.join("wal")).unwrap();
            urd_upgrade::directory(data_dir, None, OwnFlags::default()).unwrap();
            log_move::move_out_of_state_dir(data_dir, None).unwrap();
            assert!(log_dir(data_dir, None).is_symlink());
            assert!(log_dir(data_dir, None).join(segment).exists());
        }
    }
}
