//! Finds the files that earlier copies have left in a directory that was refreshed in place, as by
//! `rsync` without `--delete`.
//!
//! The copy that was laid last has replaced the checkpoint and `log-end`. So it consists of the files
//! that the checkpoint lists, and of the chain of segments that ends at `log-end`.

use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use urd_base::files::parent;
use urd_config::engine_dir;
use urd_store::Store;
use urd_wal::chain::unchained;
use urd_wal::disk::read_only::ReadOnlyDisk;
use urd_wal::salvage::file_name;

use super::error::DataDirError;
use super::files::{LEFTOVERS, create_private_dir, rename};
use super::log_end;

/// The files beside a complete copy of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leftovers {
    /// The names of the segments before the copy's log. Its checkpoint makes them unnecessary.
    pub(crate) earlier_segments: Vec<String>,
    /// Whether damage may be what has cut these segments off.
    pub(crate) has_damage: bool,
    /// The names of the segments after the copy's log.
    pub(crate) later_segments: Vec<String>,
}

impl Leftovers {
    /// Reads the whole log. `None` if there is no complete copy, which opening the files explains.
    pub(super) fn find(state_dir: &Path, log: &Path) -> Option<Self> {
        let last = log_end::read(state_dir).ok()?.position.segment;
        let found = block_on(unchained(&ReadOnlyDisk::new(log), last)).ok()??;
        if !found.earlier.is_empty() {
            let engine =
                block_on(urd_engine::read(&ReadOnlyDisk::new(engine_dir(state_dir)))).ok()?;
            // The log of a new cluster begins after index 1, without a checkpoint.
            if Store::open(engine).ok()?.applied().0.max(1) < found.base_index {
                return None;
            }
        }
        Some(Self {
            earlier_segments: found.earlier.into_iter().map(file_name).collect(),
            has_damage: found.has_damage,
            later_segments: found.later.into_iter().map(file_name).collect(),
        })
    }
}

/// Moves the store's unlisted files, and then `files`, to a subdirectory of where they are.
pub(crate) fn set_aside(state_dir: &Path, files: &[PathBuf]) -> Result<(), DataDirError> {
    let store = engine_dir(state_dir);
    let unlisted =
        block_on(urd_engine::unlisted_files(&ReadOnlyDisk::new(&store))).unwrap_or_default();
    for file in unlisted.iter().map(|name| store.join(name)).chain(files.iter().cloned()) {
        let aside = parent(&file).join(LEFTOVERS);
        create_private_dir(&aside)?;
        rename(&file, &aside.join(file.file_name().unwrap_or_default()))?;
    }
    tracing::warn!(
        "this data directory was copied over an earlier copy: using the newer one. The other files are in the subdirectories \
         {LEFTOVERS}, which you may delete"
    );
    Ok(())
}
