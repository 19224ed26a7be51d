//! Opens the files of a directory, and writes new ones.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use thiserror::Error;
use urd_base::coverage::RarePath;
use urd_base::files::if_present;
use urd_base::mutex::Mutex;
use urd_base::numbers::NUMBER_LIMIT;
use urd_base::version::NEWER;
use urd_wal::disk::{Disk, File, ReadDisk};

use crate::blob::{Blob, BlobStorage, PAGE_BYTES, parse_trailer};
use crate::blocks::FileFormat;
use crate::damage::{Checked, Damage, REMEDY};
use crate::manifest::{self, Manifest};
use crate::map::MappedFile;
use crate::output::{FileRole, OutputFile};
use crate::sizes::EngineSizes;

/// The name of the manifest.
pub const CHECKPOINT_FILE: &str = "checkpoint";

#[derive(Debug, Error)]
pub enum EngineError {
    /// The disk is full. Nothing is lost, and a later attempt may succeed.
    #[error("{action} {file}: {source}")]
    Full { action: &'static str, file: String, source: io::Error },
    #[error("{action} {file}: {source}")]
    Io { action: &'static str, file: String, source: io::Error },
    #[error("{0}; {REMEDY}")]
    Damaged(#[from] Box<Damage>),
    /// A later release has written the checkpoint.
    #[error(
        "{file}: checkpoint format {found}, this binary reads format {}: {NEWER}",
        FileFormat::NEWEST
    )]
    Newer { file: String, found: u32 },
    /// A received snapshot is damaged or incomplete.
    #[error("the incoming data are refused: {0}")]
    Refused(String),
    #[error("the job was canceled")]
    Canceled,
}

impl EngineError {
    /// Returns a function for `map_err` that adds the failed action and the file's path to an I/O
    /// error.
    pub fn of<D: ReadDisk>(
        disk: &D,
        action: &'static str,
        name: &str,
    ) -> impl Fn(io::Error) -> Self + use<D> {
        let file = disk.path(name);
        move |source| match (urd_wal::is_full(&source), file.clone()) {
            (true, file) => Self::Full { action, file, source },
            (false, file) => Self::Io { action, file, source },
        }
    }
}

pub(crate) fn parse_file_name(name: &str) -> Option<(FileRole, u64)> {
    let number =
        u64::from_str_radix(name.get(..16)?, 16).ok().filter(|number| *number < NUMBER_LIMIT)?;
    FileRole::ALL.into_iter().find(|role| role.file_name(number) == name).map(|role| (role, number))
}

pub(crate) fn file_number(name: &str) -> Option<u64> {
    parse_file_name(name).map(|(_, number)| number)
}

pub fn is_data_file(name: &str) -> bool {
    file_number(name).is_some()
}

pub fn has_trailer(file_end: &[u8]) -> bool {
    parse_trailer(file_end).is_some()
}

/// A checkpoint whose files are open, and not parsed yet.
pub(crate) struct CheckpointFiles {
    pub(crate) manifest_blob: Blob,
    pub(crate) manifest: Manifest,
    /// The result of opening each file that the manifest lists, in its order.
    pub(crate) blobs: Vec<Checked<Blob>>,
}

/// Opens the manifest `name` and the files that it lists. `None` if the manifest is missing or
/// empty.
pub(crate) async fn open_manifest_and_files<D: ReadDisk>(
    disk: &D,
    name: &str,
) -> Result<Option<CheckpointFiles>, EngineError> {
    let listed = disk.list().await.map_err(EngineError::of(disk, "find", name))?;
    let open_unless_empty = async |name: &str| match listed.iter().find(|file| file.name == name) {
        Some(file) if file.bytes > 0 => open_storage(disk, name, file.bytes).await.map(Some),
        _ => Ok(None),
    };
    let Some(manifest_file) = open_unless_empty(name).await? else { return Ok(None) };
    let newer_format =
        manifest::format(manifest_file.bytes()).filter(|found| *found > FileFormat::NEWEST);
    let manifest_file = Blob::of_manifest(disk.path(name), manifest_file);
    let is_first_page_damaged = |blob: &Blob| blob.read(0..1).is_err();
    // A higher format number comes from a later release, or from damage to the first page. An
    // unknown trailer proves no damage: a later release may have changed it.
    if let Some(found) = newer_format
        && !manifest_file.as_ref().is_ok_and(is_first_page_damaged)
    {
        return Err(EngineError::Newer { file: disk.path(name), found });
    }
    let manifest_blob = manifest_file?;
    let manifest = Manifest::decode(&manifest_blob)?;
    let mut blobs = Vec::new();
    for file in &manifest.files {
        // A missing or damaged data file is not an error here: a salvage can use the other files.
        let name = file.role.file_name(file.id.number);
        let what = "the checkpoint lists this file, which is missing or empty";
        let storage =
            open_unless_empty(&name).await?.ok_or_else(|| Damage::at(&disk.path(&name), 0, what));
        blobs.push(storage.and_then(|it| Blob::of_file(disk.path(&name), file.id.number, it)));
    }
    Ok(Some(CheckpointFiles { manifest_blob, manifest, blobs }))
}

/// Maps a real file. A file of a simulated disk is copied to the heap.
async fn open_storage<D: ReadDisk>(
    disk: &D,
    name: &str,
    bytes: u64,
) -> Result<BlobStorage, EngineError> {
    let storage = match disk.file_path(name) {
        Some(path) => disk.compute(move || MappedFile::open(&path)).await.map(BlobStorage::Mapped),
        None => disk.map(name, 0..bytes).map(|map| BlobStorage::Heap(map.as_ref().to_vec())),
    };
    storage.map_err(EngineError::of(disk, "map", name))
}

pub(crate) async fn remove_if<D: Disk>(
    disk: &D,
    should_remove: impl Fn(&str) -> bool,
) -> Result<(), EngineError> {
    for file in list(disk).await?.iter().filter(|file| should_remove(&file.name)) {
        remove(disk, &file.name).await?;
    }
    Ok(())
}

pub(crate) async fn create_if_missing<D: Disk>(disk: &D, name: &str) -> io::Result<()> {
    disk.open_cached(name).await?.close().await
}

/// Removes a file, if it exists.
pub async fn remove<D: Disk>(disk: &D, name: &str) -> Result<(), EngineError> {
    if_present(disk.remove(name).await).map(drop).map_err(EngineError::of(disk, "remove", name))
}

/// Removes a data file, if it exists. Its blocks are freed gradually, so that writes to the log do
/// not stall.
pub(crate) async fn remove_gradually<D: Disk>(disk: &D, name: &str) -> Result<(), EngineError> {
    if_present(disk.remove_gradually(name).await)
        .map(drop)
        .map_err(EngineError::of(disk, "remove", name))
}

/// Writes and syncs the file of `output`, but not its directory. An error removes the file.
pub(crate) async fn write<D: Disk>(
    disk: &D,
    output: OutputFile,
    sizes: &EngineSizes,
    is_canceled: &AtomicBool,
) -> Result<(OutputFile, Blob), EngineError> {
    let name = output.role.file_name(output.number);
    let file = disk.open_cached(&name).await.map_err(EngineError::of(disk, "create", &name))?;
    let written = write_contents(disk, &file, &name, output, sizes, is_canceled).await;
    let closed = file.close().await.map_err(EngineError::of(disk, "close", &name));
    let open_for_reading = async {
        let output = closed.and(written)?;
        let id = output.file_id().expect("invariant: the file is complete");
        let storage = open_storage(disk, &name, id.bytes).await?;
        Ok((output, Blob::of_file(disk.path(&name), id.number, storage)?))
    };
    let opened = open_for_reading.await;
    if opened.is_err() {
        remove(disk, &name).await?;
    }
    opened
}

async fn write_contents<D: Disk>(
    disk: &D,
    file: &D::File,
    name: &str,
    output: OutputFile,
    sizes: &EngineSizes,
    is_canceled: &AtomicBool,
) -> Result<OutputFile, EngineError> {
    let EngineSizes { write_bytes, sync_bytes, steps_per_cancel_check, .. } = *sizes;
    let io_error = EngineError::of(disk, "write", name);
    // Reserve the space first, so that a file that cannot fit fails before it takes the last free
    // space from the log.
    let reserved_bytes = output.estimated_bytes / PAGE_BYTES as u64 * PAGE_BYTES as u64;
    if reserved_bytes > write_bytes as u64 {
        file.allocate(reserved_bytes).await.map_err(&io_error)?;
    }
    let shared_output: Arc<Mutex<Checked<OutputFile>>> = Arc::new(Mutex::new(Ok(output)));
    while shared_output.lock().as_ref().is_ok_and(|output| !output.is_complete) {
        if is_canceled.load(Relaxed) {
            RarePath::CanceledJob.mark_test_coverage();
            return Err(EngineError::Canceled);
        }
        let shared_output = Arc::clone(&shared_output);
        // The iterator is lazy, so the file's contents are computed on the I/O thread that writes
        // them.
        let pieces = std::iter::from_fn(move || {
            let mut state = shared_output.lock();
            match state.as_mut().ok()?.next_piece(write_bytes) {
                Ok(piece) => piece,
                Err(damage) => {
                    *state = Err(damage);
                    None
                }
            }
        });
        // Each call of `next_piece` is one short step of work. Its piece is empty until
        // `write_bytes` have accumulated.
        let pieces =
            pieces.take(steps_per_cancel_check).filter(|(_offset, bytes)| !bytes.is_empty());
        file.write_pieces(pieces, sync_bytes).await.map_err(&io_error)?;
    }
    let output = Arc::into_inner(shared_output).expect("invariant: a write drops its pieces");
    let output = output.into_inner()?;
    // Give back the reserved space that the file has not used.
    if let Some(id) = output.file_id().filter(|id| id.bytes < reserved_bytes) {
        file.truncate(id.bytes).await.map_err(&io_error)?;
    }
    file.sync().await.map_err(&io_error)?;
    Ok(output)
}

/// Writes a manifest under a temporary name, and syncs it. Also syncs the directory, so that the
/// listed files survive a crash.
pub(crate) async fn write_temporary_manifest<D: Disk>(
    disk: &D,
    name: &str,
    manifest: Manifest,
) -> Result<(), EngineError> {
    // Remove a file that an earlier attempt has left: `open_cached` does not truncate.
    remove(disk, name).await?;
    let io_error = EngineError::of(disk, "write", name);
    let file = disk.open_cached(name).await.map_err(&io_error)?;
    let piece = std::iter::once_with(move || (0, manifest.encode()));
    // `usize::MAX`: do not sync on the way.
    file.write_pieces(piece, usize::MAX).await.map_err(&io_error)?;
    file.sync().await.map_err(&io_error)?;
    file.close().await.map_err(&io_error)?;
    disk.sync_directory().await.map_err(&io_error)
}

/// Durably renames `draft` to `name`. After an error, the next startup may find either manifest.
pub(crate) async fn commit_manifest<D: Disk>(
    disk: &D,
    draft: &str,
    name: &str,
) -> Result<(), EngineError> {
    let io_error = EngineError::of(disk, "replace", name);
    disk.rename(draft, name).await.map_err(&io_error)?;
    disk.sync_directory().await.map_err(&io_error)
}

/// Removes all index and history files. The caller must ensure that no manifest lists them.
pub async fn remove_files<D: Disk>(disk: &D) -> Result<(), EngineError> {
    remove_if(disk, is_data_file).await
}

pub(crate) async fn list<D: Disk>(
    disk: &D,
) -> Result<Vec<urd_wal::disk::DirectoryEntry>, EngineError> {
    disk.list().await.map_err(EngineError::of(disk, "list the files beside", CHECKPOINT_FILE))
}
