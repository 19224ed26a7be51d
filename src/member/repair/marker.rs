//! Empty files in the store's directory by which a member remembers that it needs a repair.

use urd_engine::EngineError;
use urd_wal::disk::{Disk, File, ReadDisk};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Marker {
    /// A file is damaged, so the next start reads and verifies all files.
    Check,
    /// The member's data must be replaced by a snapshot: they cannot be trusted, even if all checksums are right.
    Replace,
    /// The member's data differ from those of a majority. The next start keeps a copy of them, and renames this to `Replace`.
    Differs,
}

impl Marker {
    /// The markers that a repair acts on.
    const ALL: [Self; 2] = [Self::Check, Self::Replace];

    pub const fn file_name(self) -> &'static str {
        match self {
            Self::Check => "repair.check",
            Self::Replace => "repair.replace",
            Self::Differs => "repair.differs",
        }
    }

    pub async fn find(disk: &impl ReadDisk) -> Result<Option<Self>, EngineError> {
        let listed = disk.list().await.map_err(EngineError::of(disk, "list", ""))?;
        let is_set = |it: &Self| listed.iter().any(|file| file.name == it.file_name());
        Ok(Self::ALL.into_iter().rfind(is_set))
    }

    pub async fn set(self, disk: &impl Disk) -> Result<(), EngineError> {
        let io = EngineError::of(disk, "create", self.file_name());
        disk.open_cached(self.file_name()).await.map_err(&io)?.close().await.map_err(&io)?;
        disk.sync_directory().await.map_err(&io)
    }

    pub(super) async fn clear(disk: &impl Disk) -> Result<(), EngineError> {
        for marker in Self::ALL {
            urd_engine::remove(disk, marker.file_name()).await?;
        }
        disk.sync_directory().await.map_err(EngineError::of(disk, "sync", ""))
    }
}
