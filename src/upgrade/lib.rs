//! The one door for old data: converts what old releases have stored, and never writes it.
//!
//! A start calls [`directory`] as soon as it holds the directory's locks, and [`convert_store`]
//! once it answers probes, because that can take minutes. Both do nothing to current data, and each
//! of their steps can be repeated after a power cut. All later code sees only current files.
//!
//! | what | written by | module |
//! |---|---|---|
//! | a member's files directly in the data directory | 0.1.0 | `flat` |
//! | a member's files in `member/urd` | 0.2.0 | `nested` |
//! | `identity.json` of format 1 | builds before 0.1.0 | `identity` |
//! | `log-end` of format 1 | 0.2.0 | `log_end` |
//! | `log-token` and `.owner` | 0.2.0 | `tokens` |
//! | links at etcd's paths | 0.2.0 to 0.5.0 | `links` |
//! | a B+tree as the checkpoint, or as an archive's base | 0.1.0 | `tree`, `store`, `base_import` |
//!
//! Tools that only read must leave an old directory as it is. They find its files through
//! [`OldLayout`], and convert them in memory, for example with [`read_store`].
//!
//! This crate spells out the names and formats that it converts to. If one of them changes, it
//! needs another step, rather than a different result of an existing one.

mod base_import;
mod error;
mod files;
mod flat;
mod identity;
mod layout;
mod links;
mod log_end;
mod nested;
mod paths;
mod store;
mod tokens;
mod tree;

#[cfg(test)]
mod tests;

use std::path::Path;

pub use self::base_import::BaseImport;
pub use self::error::UpgradeError;
pub use self::flat::is_left_by_move;
pub use self::identity::{OwnFlags, convert_identity};
pub use self::layout::{OldLayout, find_old_data, old_state_dirs};
pub use self::links::{find_old_link, is_old_checkpoint};
pub use self::log_end::read_old_log_end;
pub use self::store::{CheckpointFile, convert_store, read_checkpoint_file, read_store};
pub use self::tokens::{check_log_owner, convert_log_token};
pub use self::tree::has_tree_format;

/// Converts a data directory, except for its store. The caller must hold its locks, and must have
/// called [`OldLayout::check`] if it has an old layout.
///
/// A log that was inside the old state directory is then inside the new one, like the log of a
/// restored member.
pub fn directory(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    own: OwnFlags<'_>,
) -> Result<(), UpgradeError> {
    if let Some(layout) = OldLayout::find(data_dir)? {
        layout.move_files(wal_dir)?;
    }
    let state = paths::state_dir(data_dir);
    if paths::has_member(&state) {
        links::remove_placeholder(data_dir)?;
    }
    links::relink_log(data_dir, wal_dir)?;
    tokens::convert(data_dir, wal_dir)?;
    log_end::convert(&state)?;
    identity::convert(&state, own)
}
