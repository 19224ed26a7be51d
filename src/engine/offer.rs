//! Lets a snapshot use the files that a failed transfer has completed.
//!
//! The sender first offers its files by length and fingerprint. The receiver names each complete
//! file after these, so its directory shows what it has, even after a restart. Kept files are checked
//! with all the others before a snapshot is installed.

use std::collections::BTreeSet;

use urd_base::numbers::ByteReader;
use urd_wal::disk::Disk;

use crate::directory::{self, EngineError};
use crate::manifest::Manifest;

/// Earlier releases take these files for temporary manifests, and remove them at startup.
pub(crate) const RECEIVED_PREFIX: &str = "checkpoint.received-";
/// As many as fit in a chunk. Further files are always sent.
const FILES_MAX: usize = 32_000;

pub(crate) fn encode(manifest: &Manifest) -> Vec<u8> {
    let mut bytes = Vec::new();
    for file in manifest.files.iter().take(FILES_MAX) {
        bytes.extend((file.role as u32).to_le_bytes());
        bytes.extend(file.id.fingerprint.to_le_bytes());
        bytes.extend(file.id.bytes.to_le_bytes());
    }
    bytes
}

pub(crate) struct OfferedFile {
    /// `None` if it cannot be kept, because it is still in the sender's memory or equals another.
    pub(crate) kept_as: Option<String>,
    pub(crate) bytes: u64,
    pub(crate) is_present: bool,
}

/// Finds the offered files that the directory has, and frees the space of other kept ones.
pub(crate) async fn accept(
    disk: &impl Disk,
    offer: &[u8],
) -> Result<Vec<OfferedFile>, EngineError> {
    let listed: BTreeSet<_> =
        directory::list(disk).await?.into_iter().map(|it| (it.name, it.bytes)).collect();
    let mut input = ByteReader { unread: offer };
    let mut names = BTreeSet::new();
    let mut files = Vec::new();
    while let (Some(role), Some(fingerprint), Some(bytes)) = (input.u32(), input.u32(), input.u64())
    {
        let name = format!("{RECEIVED_PREFIX}{role}-{fingerprint:08x}-{bytes}");
        let kept_as = (bytes > 0 && names.insert(name.clone())).then_some(name);
        let is_present = kept_as.clone().is_some_and(|name| listed.contains(&(name, bytes)));
        files.push(OfferedFile { kept_as, bytes, is_present });
    }
    directory::remove_if(disk, |it| it.starts_with(RECEIVED_PREFIX) && !names.contains(it)).await?;
    Ok(files)
}

/// Removes the files of failed transfers. No import may be running. After an error, a later call
/// removes the rest.
pub async fn remove_received_files(disk: &impl Disk) {
    directory::remove_if(disk, |name| name.starts_with(RECEIVED_PREFIX)).await.ok();
}
