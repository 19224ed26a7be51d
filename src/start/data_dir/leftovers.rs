//! Finds the files that earlier copies have left in a directory that was refreshed in place, as by
//! `rsync` without `--delete`.
//!
//! The copy that was laid last has replaced the checkpoint and `log-end`. So it consists of the files
//! that the checkpoint lists, and of the chain of segments that ends at `log-end`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures_lite::future::block_on;
use urd_base::files::parent;
use urd_base::limits::SEGMENT_BYTES;
use urd_config::engine_dir;
use urd_engine::CHECKPOINT_FILE;
use urd_member::raft::Fatal;
use urd_member::raft::replay::for_each_entry;
use urd_store::Store;
use urd_store::command::nonce_of;
use urd_wal::chain::unchained;
use urd_wal::disk::read_only::ReadOnlyDisk;
use urd_wal::salvage::file_name;
use urd_wal::{Offline, SegmentId};

use super::error::DataDirError;
use super::files::{LEFTOVERS, create_private_dir, rename};
use super::log_end;
use crate::admission_io::disk_file;

/// The files beside a complete copy of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leftovers {
    /// The names of the segments before the copy's log, which its checkpoint makes unnecessary, and
    /// of those from a history that has branched off it, as in a drill.
    pub(crate) earlier_segments: Vec<String>,
    /// Whether damage may be what has cut these segments off.
    pub(crate) has_damage: bool,
    /// The names of the segments that may continue the copy's log.
    pub(crate) later_segments: Vec<String>,
}

impl Leftovers {
    /// Reads the whole log. `None` if there is no complete copy, which opening the files explains.
    pub(super) fn find(state_dir: &Path, log: &Path, has_several_tokens: bool) -> Option<Self> {
        let end = log_end::read(state_dir).ok()?;
        let last = end.position.segment;
        let mut found = block_on(unchained(&ReadOnlyDisk::new(log), end)).ok()??;
        // A running member may have begun its next segment during the copy. A later start would have
        // begun a small one.
        let next = SegmentId(last.0.saturating_add(1));
        let next_bytes = fs::metadata(log.join(file_name(next))).map_or(0, |it| it.len());
        if end.is_of_live_copy && found.later == [next] && next_bytes == u64::from(SEGMENT_BYTES) {
            found.later.clear();
        }
        // The segment with the proof of the fork comes last, in case the move is interrupted.
        if has_several_tokens && found.has_fork {
            found.earlier.append(&mut found.later);
        }
        let leftovers = Self {
            earlier_segments: found.earlier.into_iter().map(file_name).collect(),
            has_damage: found.has_damage,
            later_segments: found.later.into_iter().map(file_name).collect(),
        };
        let is_single_copy = !has_several_tokens && leftovers.earlier_segments.is_empty();
        (is_single_copy || leftovers.is_checkpoint_of_log(state_dir, log)?).then_some(leftovers)
    }

    /// A tool that skips unchanged files can leave the checkpoint of another history, with equal
    /// indexes and terms. Only its log id and its term nonces give it away.
    fn is_checkpoint_of_log(&self, state_dir: &Path, log: &Path) -> Option<bool> {
        let engine = block_on(urd_engine::read(&ReadOnlyDisk::new(engine_dir(state_dir)))).ok()?;
        let store = Store::open(engine).ok()?;
        // A restore has no `log-end`, so the one that it was laid over says nothing about it.
        let record = disk_file::read(state_dir).ok()?.filter(|it| it.restored_from.is_none())?;
        if store.members().log().is_some_and(|it| Some(it) != record.log) {
            return Some(false);
        }
        let known_end = log_end::read(state_dir).ok()?;
        let others = [&self.earlier_segments[..], &self.later_segments].concat();
        let log =
            block_on(Offline::open_reaching(ReadOnlyDisk::new(log).without(others), known_end))
                .ok()?;
        let entries = log.entries();
        let mut logged = Vec::new();
        for_each_entry(&entries, entries.first(), store.applied().0.min(entries.last()), |entry| {
            logged.extend(nonce_of(&entry.data));
            Ok::<_, Fatal>(())
        })
        .ok()?;
        let newest =
            store.members().recorded().nonces.last().filter(|it| it.index >= entries.first());
        // A forced cluster has forgotten the nonces from before its branch.
        let is_forced = store.members().recorded().nonces.is_empty();
        // The log of a new cluster begins after index 1, without a checkpoint.
        let has_gap = store.applied().0.max(1) + 1 < entries.first();
        Some(!has_gap && (newest == logged.last() || is_forced))
    }
}

/// Makes tools that go by modification times copy the checkpoint along with the log of this start.
pub(crate) fn touch_checkpoint(state_dir: &Path) {
    let checkpoint = File::open(engine_dir(state_dir).join(CHECKPOINT_FILE));
    checkpoint.and_then(|file| file.set_modified(SystemTime::now())).ok();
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
        "this data directory was copied over another copy: using the one on top. The other files are in the subdirectories \
         {LEFTOVERS}: keep them until you have checked the data"
    );
    Ok(())
}
