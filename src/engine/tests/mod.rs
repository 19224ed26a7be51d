//! Tests against a model, with faults of the disk, and of the bytes.

mod edge_cases;
mod faults;
mod formats;
mod job_choice;
mod model;
mod patches;
mod trees;
mod waste;

use futures_lite::future::block_on;
use urd_wal::disk::Disk;

use crate::{Engine, EngineError, EngineSizes};

fn small_engine() -> Engine {
    let mut engine = Engine::new().with_sizes(EngineSizes::SMALL);
    engine.use_block_checksums();
    engine
}

fn open_small(disk: &impl Disk) -> Result<Engine, EngineError> {
    Ok(block_on(crate::open(disk))?.with_sizes(EngineSizes::SMALL))
}

/// Cursors can be iterators here, because these tests read undamaged files.
impl<'a> Iterator for crate::KeyCursor<'a> {
    type Item = (&'a [u8], Option<crate::IndexEntry<'a>>);

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next(None).unwrap()
    }
}

impl<'a> Iterator for crate::TableCursor<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().unwrap()
    }
}

impl<'a> Iterator for crate::HistoryCursor<'a> {
    type Item = crate::HistoryChange<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        self.try_next().unwrap()
    }
}
