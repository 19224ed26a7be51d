//! Moves the files of release 0.2.0 from `member/urd` to `member/snap/urd`, by one rename.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use crate::error::{UpgradeError, io_error};
use crate::files::{create_private_dir, link, remove, rename};
use crate::paths::{MEMBER, engine_dir, inner_log_dir, nested_dir, snap_dir, state_dir};

/// The state directory of release 0.2.0, its store or its log, if that is a mount point. A rename
/// would take the mount along, but the next boot would mount it at the old path.
pub(crate) fn find_mount_point(data_dir: &Path) -> Option<PathBuf> {
    let state = nested_dir(data_dir);
    let mut parts = vec![engine_dir(&state), inner_log_dir(&state), state];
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
pub(crate) fn move_files(data_dir: &Path) -> Result<(), UpgradeError> {
    let from = nested_dir(data_dir);
    let to = state_dir(data_dir);
    // Either directory may be a relative link, which would break one level deeper.
    make_absolute(&engine_dir(&from))?;
    make_absolute(&from)?;
    retarget_if_inside(&engine_dir(&from), &from)?;
    retarget_if_inside(&inner_log_dir(&from), &from)?;
    create_private_dir(&snap_dir(data_dir))?;
    remove(&to)?;
    rename(&from, &to)
}

/// Gives a relative symbolic link an absolute target, so that it can move to another depth.
fn make_absolute(path: &Path) -> Result<(), UpgradeError> {
    if !fs::read_link(path).is_ok_and(|target| target.is_relative()) {
        return Ok(());
    }
    let target = fs::canonicalize(path).map_err(|source| io_error("follow", path, source))?;
    link(&target, path)
}

/// If `path` is a symbolic link that leads back into its own `directory`, gives it a target that
/// does not name that directory. The link then stays valid when the directory is renamed.
fn retarget_if_inside(path: &Path, directory: &Path) -> Result<(), UpgradeError> {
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
