//! The places of a member's files, in old layouts and in the one that they are converted to.

use std::path::{Path, PathBuf};

use urd_base::files::names;
use urd_engine::CHECKPOINT_FILE;

pub(crate) const MEMBER: &str = "member";
pub(crate) const IDENTITY: &str = "identity.json";
pub(crate) const LOG_END: &str = "log-end";

pub(crate) fn snap_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap")
}

pub(crate) fn default_log_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member/wal")
}

pub(crate) fn state_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/urd")
}

/// The state directory of release 0.2.0. That of 0.1.0 is the data directory itself.
pub(crate) fn nested_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member/urd")
}

pub(crate) fn engine_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("tree")
}

/// Where releases up to 0.2.0 keep the log without `--wal-dir`.
pub(crate) fn inner_log_dir(state_dir: &Path) -> PathBuf {
    state_dir.join("wal")
}

pub(crate) fn has_log(directory: &Path) -> bool {
    names(directory).any(|name| [".segment", ".spare", ".fill"].iter().any(|it| name.ends_with(it)))
}

/// Whether a state directory has a member's identity or data.
pub(crate) fn has_member(state_dir: &Path) -> bool {
    let store = engine_dir(state_dir);
    let files = [state_dir.join(IDENTITY), state_dir.join("members"), store.join(CHECKPOINT_FILE)];
    files.iter().any(|file| file.exists())
        || has_log(&inner_log_dir(state_dir))
        || names(&store).any(|name| name.ends_with(".history"))
}
