//! Makes the stream of a snapshot, for a member of this release or an earlier one.

use bytes::Bytes;
use urd_base::coverage::RarePath;
use urd_base::version::{Feature, Version};
use urd_engine::{Checked, Damage, EngineError};
use urd_wal::disk::Disk;

use crate::tree;
use crate::view::View;

/// Produces the chunks of a snapshot for another member.
pub struct SnapshotExport(Exporter);

enum Exporter {
    Files(Box<urd_engine::EngineExport>),
    Tree(Box<tree::Export>),
}

impl SnapshotExport {
    /// A snapshot in the format of this release.
    pub fn of(view: &View) -> Self {
        Self(Exporter::Files(Box::new(view.export())))
    }

    /// Whether a snapshot for a member that understands `version` must be converted first, which
    /// reads and writes all data.
    pub fn needs_conversion(version: Version) -> bool {
        !version.has(Feature::FileSnapshots)
    }

    /// A snapshot for a member that understands `version`. A conversion writes a temporary file to
    /// `disk`, and unlinks it. `file_number` is part of the file's name, so concurrent calls need
    /// different numbers.
    pub async fn for_version<D: Disk>(
        disk: &D,
        view: &View,
        version: Version,
        file_number: u64,
    ) -> Result<Self, EngineError> {
        if version.has(Feature::SnapshotOffers) {
            return Ok(Self(Exporter::Files(Box::new(view.export().with_offer()))));
        }
        if !Self::needs_conversion(version) {
            return Ok(Self::of(view));
        }
        Ok(Self(Exporter::Tree(Box::new(tree::export(disk, view, file_number).await?))))
    }

    /// Lowers the size of the chunks in which the snapshot is sent to about `bytes`.
    #[must_use]
    pub fn in_chunks_of(self, bytes: usize) -> Self {
        Self(match self.0 {
            Exporter::Files(export) => Exporter::Files(Box::new(export.in_chunks_of(bytes))),
            Exporter::Tree(export) => Exporter::Tree(Box::new(export.in_chunks_of(bytes))),
        })
    }

    /// Takes the receiver's reply to the last chunk.
    pub fn take_reply(&mut self, reply: &[u8]) {
        if let Exporter::Files(export) = &mut self.0 {
            export.take_reply(reply);
        }
    }

    /// The bytes that were sent or skipped, and the estimated size of the snapshot.
    pub fn progress(&self) -> (u64, u64) {
        match &self.0 {
            Exporter::Files(export) => {
                ((export.progress() * export.bytes() as f64).round() as u64, export.bytes())
            }
            Exporter::Tree(export) => export.progress(),
        }
    }

    /// The snapshot's next chunk, or `None` after the last one. This method may wait for the disk,
    /// so do not call it on a shard.
    ///
    /// # Errors
    /// A file of this member is damaged.
    pub fn next_chunk(&mut self) -> Checked<Option<Bytes>> {
        match &mut self.0 {
            Exporter::Files(export) => {
                let chunk = export.next_chunk();
                RarePath::DamageInSnapshot.mark_test_coverage_if(chunk.is_err());
                Ok(chunk?.map(Bytes::from))
            }
            Exporter::Tree(export) => export
                .next_chunk()
                .map_err(|damage| Damage::at("the converted snapshot", 0, &damage.to_string())),
        }
    }
}
