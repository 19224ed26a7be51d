//! Tells which release has laid out a data directory.

use std::path::{Path, PathBuf};

use urd_config::{engine_dir, state_dir};
use urd_store::storage::CHECKPOINT_FILE;

use super::error::DataDirError;
use super::files::{MEMBERS, has_log, names};
use super::identity::IDENTITY;
use super::{flat, log_move, nested};

/// Where a data directory has the files of its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirLayout {
    /// In `member/snap` and `member/wal`, or there is no member yet.
    Current,
    /// In `member/urd`, as release 0.2.0 has them.
    Nested,
    /// Directly in the data directory, as release 0.1.0 has them.
    Flat,
    /// The move of the files of release 0.1.0 was interrupted.
    Moving,
}

impl DataDirLayout {
    pub(super) fn of(data_dir: &Path) -> Result<Self, DataDirError> {
        Ok(if flat::is_moving(data_dir) {
            Self::Moving
        } else if flat::has_member(data_dir)? {
            Self::Flat
        } else if has_member(&nested::state_dir_of_0_2(data_dir)) {
            Self::Nested
        } else {
            Self::Current
        })
    }

    /// For `Moving`, this is the directory that the files are leaving.
    pub(super) fn state_dir(self, data_dir: &Path) -> PathBuf {
        match self {
            Self::Current => state_dir(data_dir),
            Self::Nested => nested::state_dir_of_0_2(data_dir),
            Self::Flat | Self::Moving => data_dir.to_owned(),
        }
    }
}

/// Whether a state directory has a member's identity or data. Until it has, a start there is a
/// first one. The log lies inside it in earlier releases, and after a restore until it is moved to
/// `member/wal`.
pub fn has_member(state_dir: &Path) -> bool {
    let files = [
        state_dir.join(IDENTITY),
        state_dir.join(MEMBERS),
        engine_dir(state_dir).join(CHECKPOINT_FILE),
    ];
    files.iter().any(|file| file.exists())
        || has_log(&log_move::inner_log_dir(state_dir))
        || names(&engine_dir(state_dir)).any(|name| name.ends_with(".history"))
}
