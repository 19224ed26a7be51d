//! Empty files in the store's directory by which a member remembers that it needs a repair.

use urd_engine::EngineError;
use urd_wal::disk::{Disk, File, ReadDisk};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Marker {
    /// A file is damaged, so the next start reads and verifies all files.
    Check,
    /// The member's data must be replaced by a snapshot: they cannot be trusted, even if all
    /// checksums are right.
    Replace,
    /// The member's data differ from those of a majority. The next start keeps a copy of them, and
    /// renames this to `Replace`.
    Differs,
}

impl Marker {
    /// The markers that a repair acts on, the mildest first.
    const BY_SEVERITY: [Self; 2] = [Self::Check, Self::Replace];

    pub const fn file_name(self) -> &'static str {
        match self {
            Self::Check => "repair.check",
            Self::Replace => "repair.replace",
            Self::Differs => "repair.differs",
        }
    }

    /// The most severe marker in the store's directory, not counting `Differs`.
    pub async fn find(disk: &impl ReadDisk) -> Result<Option<Self>, EngineError> {
        let listed = disk.list().await.map_err(EngineError::of(disk, "list", ""))?;
        let is_set = |it: &Self| listed.iter().any(|file| file.name == it.file_name());
        Ok(Self::BY_SEVERITY.into_iter().rfind(is_set))
    }

    /// Durably creates this marker.
    pub async fn set(self, disk: &impl Disk) -> Result<(), EngineError> {
        let to_error = EngineError::of(disk, "create", self.file_name());
        disk.open_cached(self.file_name())
            .await
            .map_err(&to_error)?
            .close()
            .await
            .map_err(&to_error)?;
        disk.sync_directory().await.map_err(&to_error)
    }

    /// Durably removes the markers that a repair acts on.
    pub(super) async fn clear(disk: &impl Disk) -> Result<(), EngineError> {
        for marker in Self::BY_SEVERITY {
            urd_engine::remove(disk, marker.file_name()).await?;
        }
        disk.sync_directory().await.map_err(EngineError::of(disk, "sync", ""))
    }
}
