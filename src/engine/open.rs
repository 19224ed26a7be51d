//! Makes an engine from the newest checkpoint of a directory.

use std::collections::BTreeSet;

use urd_wal::disk::{Disk, ReadDisk};

use crate::blob::FileId;
use crate::damage::Checked;
use crate::directory::{
    CHECKPOINT_FILE, CheckpointFiles, EngineError, create_if_missing, file_number,
    open_manifest_and_files, parse_file_name, remove_if,
};
use crate::engine::Engine;
use crate::offer::RECEIVED_PREFIX;

/// Opens the newest checkpoint for writing, and deletes the files that it does not list. Without a
/// checkpoint, creates an empty manifest file and returns an empty engine.
pub async fn open<D: Disk>(disk: &D) -> Result<Engine, EngineError> {
    let io_error = EngineError::of(disk, "open", CHECKPOINT_FILE);
    create_if_missing(disk, CHECKPOINT_FILE).await.map_err(&io_error)?;
    // A killed process may not have synced the rename of its last manifest. Sync before deleting
    // the older manifest's files.
    disk.sync_directory().await.map_err(&io_error)?;
    let mut engine = read(disk).await?;
    if engine.plan.checkpoint_number == 0 {
        // Data files without a manifest show the caller that the manifest was lost, so keep them
        // until the next checkpoint.
        for file in disk.list().await.map_err(&io_error)? {
            if let Some((role, number)) = parse_file_name(&file.name) {
                // The file is only deleted, so its fingerprint does not matter.
                let id = FileId { number, bytes: file.bytes, fingerprint: 0 };
                engine.plan.obsolete_files.push((role, id));
                engine.plan.next_file_number = engine.plan.next_file_number.max(number + 1);
            }
        }
        return Ok(engine);
    }
    let obsolete = engine.plan.obsolete_files.iter().map(|(_, file)| *file);
    let listed: BTreeSet<u64> = engine.file_ids().chain(obsolete).map(|file| file.number).collect();
    // Remove the data files that the manifest does not list, and temporary manifests
    // (`checkpoint.*`).
    remove_if(disk, |name| {
        file_number(name).is_some_and(|number| !listed.contains(&number))
            || name.strip_prefix(CHECKPOINT_FILE).is_some_and(|rest| rest.starts_with('.'))
                && !name.starts_with(RECEIVED_PREFIX)
    })
    .await?;
    Ok(engine)
}

/// Reads the newest checkpoint and changes nothing. No process may delete files meanwhile.
pub async fn read<D: ReadDisk>(disk: &D) -> Result<Engine, EngineError> {
    read_named(disk, CHECKPOINT_FILE).await
}

/// The names of the data files that the newest checkpoint does not list.
pub async fn unlisted_files<D: ReadDisk>(disk: &D) -> Result<Vec<String>, EngineError> {
    let Some(CheckpointFiles { manifest, .. }) =
        open_manifest_and_files(disk, CHECKPOINT_FILE).await?
    else {
        return Ok(Vec::new());
    };
    let is_unlisted =
        |(role, number)| !manifest.files.iter().any(|it| it.role == role && it.id.number == number);
    let files = disk.list().await.map_err(EngineError::of(disk, "list", ""))?;
    let names = files.into_iter().map(|file| file.name);
    Ok(names.filter(|name| parse_file_name(name).is_some_and(is_unlisted)).collect())
}

/// Like `read`, for the manifest `name`. Without that manifest, the engine is empty.
pub(crate) async fn read_named<D: ReadDisk>(disk: &D, name: &str) -> Result<Engine, EngineError> {
    let Some(CheckpointFiles { manifest_blob, manifest, blobs }) =
        open_manifest_and_files(disk, name).await?
    else {
        return Ok(Engine::new());
    };
    let blobs = blobs.into_iter().collect::<Checked<_>>()?;
    let next_file_number = manifest.files.iter().map(|file| file.id.number + 1).max().unwrap_or(0);
    // Passing `Err` as the handler of damage makes any damaged file an error.
    let mut engine =
        Engine::from_data(manifest.assemble(&manifest_blob, blobs, Err)?, next_file_number);
    engine.plan.checkpoint_number = manifest.checkpoint_number;
    // Leave listed but unused files (empty runs) for the next checkpoint to delete: they must stay
    // while a manifest lists them.
    let used: BTreeSet<u64> = engine.file_ids().map(|it| it.number).collect();
    let unused = manifest.files.iter().filter(|file| !used.contains(&file.id.number));
    engine.plan.obsolete_files = unused.map(|file| (file.role, file.id)).collect();
    Ok(engine)
}
