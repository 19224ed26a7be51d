//! The files that the storage had at the last listings, and those that this member has added since.

use std::collections::BTreeMap;

use super::storage::{ArchiveStorage, ListingScope};
use crate::archive::catalogue::Catalogue;
use crate::archive::file::Error;
use crate::archive::piece::{ArchiveFile, SeriesId};
use crate::archive::series::{FileOrder, order};

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) catalogue: Catalogue,
    sizes: BTreeMap<(SeriesId, FileOrder), u64>,
}

impl Inventory {
    /// Replaces what is known about the files in `scope`.
    pub(super) fn list(
        &mut self,
        storage: &mut dyn ArchiveStorage,
        scope: ListingScope,
    ) -> Result<(), Error> {
        let mut listed = storage.list(scope)?;
        match scope {
            ListingScope::All => *self = Self::default(),
            ListingScope::From(series, index) => {
                self.remove(series, |piece| piece.end.index >= index)
            }
        }
        listed.sort_unstable_by_key(|(piece, _)| order(piece));
        for (piece, bytes) in listed {
            self.add(piece, bytes);
        }
        Ok(())
    }

    pub(super) fn add(&mut self, piece: ArchiveFile, bytes: u64) {
        self.catalogue.add(piece);
        self.sizes.insert((piece.series, order(&piece)), bytes);
    }

    pub(super) fn remove(&mut self, series: SeriesId, is_gone: impl Fn(&ArchiveFile) -> bool) {
        self.catalogue.retain(series, |piece| {
            let is_gone = is_gone(piece);
            if is_gone {
                self.sizes.remove(&(series, order(piece)));
            }
            !is_gone
        });
    }

    pub(super) fn bytes(&self, piece: &ArchiveFile) -> u64 {
        self.sizes.get(&(piece.series, order(piece))).copied().unwrap_or(0)
    }

    /// The base and the logs that restore `piece`, which is at the end of its series. `None` if one is missing.
    pub(super) fn files_of(&self, piece: &ArchiveFile) -> Option<(ArchiveFile, Vec<ArchiveFile>)> {
        let spans = self.catalogue.get(piece.series)?.spans();
        let span = spans.iter().find(|span| span.newest().link == piece.link)?;
        Some(span.files_from(|_| true))
    }
}
