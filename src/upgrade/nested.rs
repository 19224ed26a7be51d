//! Moves the files of release 0.2.0, which lie in `member/urd`, to `member/snap` and `member/wal`,
//! and back.
//!
//! 1. The link `member/snap/db` gets its new target. It dangles until step 2, which release 0.2.0
//!    accepts.
//! 2. `member/urd` is renamed to `member/snap/urd`. Now `db` leads to a checkpoint that release
//!    0.2.0 does not know, so that release refuses the directory.
//! 3. The log is [moved](super::log_move::move_out_of_state_dir) to `member/wal`. Each start does
//!    that if it is still to do.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use urd_base::files::parent;
use urd_config::{MEMBER, engine_dir, log_dir, state_dir};

use super::error::{DataDirError, io_error};
use super::files::{link, remove, rename};
use super::{etcd_paths, log_end, log_move, log_owner};

/// The state directory of release 0.2.0.
pub(crate) fn state_dir_of_0_2(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBER).join("urd")
}

/// The state directory of release 0.2.0, its store or its log, if that is a mount point. A rename
/// would take the mount along, but the next boot would mount it at the old path.
pub(crate) fn find_mount_point(data_dir: &Path) -> Option<PathBuf> {
    let state = state_dir_of_0_2(data_dir);
    let mut parts = vec![engine_dir(&state), log_move::inner_log_dir(&state), state];
    // A link may lead to other directories within the state directory, which move too.
    if let Ok(member) = fs::canonicalize(data_dir.join(MEMBER)) {
        let targets: Vec<_> = parts.iter().flat_map(fs::canonicalize).collect();
        let ancestors = targets.iter().flat_map(|target| target.ancestors());
        parts.extend(ancestors.filter(|it| it.starts_with(member.join("urd"))).map(Path::to_owned));
    }
    parts.into_iter().find(|path| is_mount_point(path))
}

fn is_mount_point(path: &Path) -> bool {
    let device_of = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    // Kernels before 5.8 lack `MOUNT_ROOT`. The device numbers still show all but bind mounts.
    let status = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    match status {
        Ok(status) if status.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
            status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        }
        _ => {
            !path.is_symlink()
                && path.exists()
                && device_of(path) != path.parent().and_then(device_of)
        }
    }
}

/// Renames `member/urd` of release 0.2.0, including its log, to the state directory
/// `member/snap/urd`. That must be missing, or have no member.
pub(super) fn move_files(data_dir: &Path) -> Result<(), DataDirError> {
    let from = state_dir_of_0_2(data_dir);
    let to = state_dir(data_dir);
    // Either directory may be a relative link, which would break one level deeper.
    make_absolute(&engine_dir(&from))?;
    make_absolute(&from)?;
    retarget_if_inside(&engine_dir(&from), &from)?;
    retarget_if_inside(&log_move::inner_log_dir(&from), &from)?;
    // The link comes first, so that release 0.2.0 refuses the directory after the rename instead of
    // starting empty.
    etcd_paths::link_database(data_dir)?;
    remove(&to)?;
    rename(&from, &to)
}

/// Gives a relative symbolic link an absolute target, so that it can move to another depth.
fn make_absolute(path: &Path) -> Result<(), DataDirError> {
    if !fs::read_link(path).is_ok_and(|target| target.is_relative()) {
        return Ok(());
    }
    let target = fs::canonicalize(path).map_err(|source| io_error("follow", path, source))?;
    link(&target, path)
}

/// If `path` is a symbolic link that leads back into its own `directory`, gives it a target that
/// does not name that directory. The link then stays valid when the directory is renamed.
fn retarget_if_inside(path: &Path, directory: &Path) -> Result<(), DataDirError> {
    if path.is_symlink()
        && let Ok(real_directory) = fs::canonicalize(directory)
        && let Ok(target) = fs::canonicalize(path)
        && let Ok(inner_path) = target.strip_prefix(real_directory)
    {
        // If `directory` is a link itself, then only that link moves, and the files stay on their
        // disk.
        let relative_target = Path::new(".").join(inner_path);
        link(if directory.is_symlink() { &target } else { &relative_target }, path)?;
    }
    Ok(())
}

/// Moves the member's files to `member/urd`, where release 0.2.0 finds them. Until the last rename,
/// that release refuses them.
pub(super) fn move_back(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
    let state = state_dir(data_dir);
    let default_log = log_dir(data_dir, None);
    let inner_log = log_move::inner_log_dir(&state);
    let has_inner_log = inner_log.symlink_metadata().is_ok();
    // Release 0.2.0 does not know the token files.
    log_owner::unpair(&state, if has_inner_log { &inner_log } else { &default_log })?;
    wal_dir.map_or(Ok(()), |log| log_owner::unpair(&state, log))?;
    log_end::write_for_0_2(&state)?;
    // Release 0.2.0 expects the log inside its state directory. A log that cannot move there is
    // linked.
    if !has_inner_log && default_log.exists() {
        if log_move::is_wal_dir(&default_log, wal_dir)
            || default_log.is_symlink()
            || is_mount_point(&default_log)
        {
            link(Path::new("../wal"), &inner_log)?;
        } else {
            rename(&default_log, &inner_log)?;
        }
    }
    let to = state_dir_of_0_2(data_dir);
    // The member is in `state`, so anything at `to` is a leftover.
    remove(&to)?;
    rename(&state, &to)
}

/// Sets the links that release 0.2.0 has in place of etcd's paths, after the member's files have
/// moved back to `member/urd`: `member/wal` to the log, and `member/snap/db` to the checkpoint.
pub(super) fn link_back(data_dir: &Path) -> Result<(), DataDirError> {
    let member_wal = log_dir(data_dir, None);
    let member_urd_wal = log_move::inner_log_dir(&state_dir_of_0_2(data_dir));
    // Create the link only if its path is free, and its target exists. A log that could not move
    // still has that path.
    if member_wal.symlink_metadata().is_err() && member_urd_wal.is_dir() {
        link(Path::new("urd/wal"), &member_wal)?;
    }
    // A regular file there is not Urd's, and stays.
    let database = etcd_paths::database(data_dir);
    if database.is_symlink() || !database.exists() && parent(&database).is_dir() {
        link(Path::new("../urd/tree/checkpoint"), &database)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_that_lead_back_into_the_state_directory_survive_the_move() {
        for prefix in ["", "../urd", "ABSOLUTE"] {
            let directory = tempfile::tempdir().unwrap();
            let data_dir = directory.path();
            let old_state = state_dir_of_0_2(data_dir);
            let prefix = if prefix == "ABSOLUTE" { &old_state } else { Path::new(prefix) };
            let segment = urd_wal::salvage::file_name(urd_wal::SegmentId(1));
            for (name, file) in [("wal", &*segment), ("tree", "checkpoint")] {
                let real_name = format!("{name}.real");
                fs::create_dir_all(old_state.join(&real_name)).unwrap();
                fs::write(old_state.join(&real_name).join(file), "data").unwrap();
                link(&prefix.join(real_name), &old_state.join(name)).unwrap();
            }
            move_files(data_dir).unwrap();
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
            link(&disk, &state_dir_of_0_2(data_dir)).unwrap();
            link(&real_log, &log_dir(data_dir, None)).unwrap();
            let target = if is_relative { Path::new("wal.real") } else { &real_log };
            link(target, &disk.join("wal")).unwrap();
            move_files(data_dir).unwrap();
            log_move::move_out_of_state_dir(data_dir, None).unwrap();
            assert!(log_dir(data_dir, None).is_symlink());
            assert!(log_dir(data_dir, None).join(segment).exists());
        }
    }
}
