//! Builds a store from a database piece by piece, while etcd goes on changing that database.
//!
//! The bucket `key` has all changes in the order of revisions. etcd appends to it, and only a compaction removes from it. So a
//! conversion reads on after its last change. It may keep changes that etcd has removed since, because the store compacts them
//! too. But it must not miss a deletion that a compaction has removed, or the key would stay. So it is *outdated* if a compaction
//! runs beyond the revisions that it has.
//!
//! Leases, users and the other small tables are read at the end, from the database of the stopped etcd.

use urd_base::ids::Revision;
use urd_engine::Engine;
use urd_store::Store;
use urd_store::load::{ImportedTables, Loader, Orphans};

use super::bolt::read::Database;
use super::buckets::{self, meta};
use super::{Error, restore};

/// A store that has the first changes of a database.
#[derive(Debug)]
pub struct Conversion {
    loader: Loader,
    /// The key of the last added change in the bucket `key`. Empty before the first.
    last: Vec<u8>,
    /// The revision up to which all changes are added.
    complete: Revision,
    /// The database's compacted revision when the first piece was read. `None` before that.
    first_compacted: Option<Revision>,
    compacted: Revision,
}

/// Consecutive changes, copied from one state of a database.
#[derive(Debug)]
pub struct CopiedChanges {
    /// The keys and values of the bucket `key`, one after the other.
    bytes: Vec<u8>,
    /// The lengths of each key and its value.
    lengths: Vec<[usize; 2]>,
    /// Whether the database has no further changes.
    pub is_last: bool,
    /// The database's newest revision.
    revision: Revision,
    /// The revision of the last compaction that has begun, or -1.
    compacted: Revision,
    is_compacting: bool,
}

/// Why a conversion cannot go on.
#[derive(Debug)]
pub enum ConversionFailure {
    /// A new conversion has to begin, with these orphans.
    Outdated(Orphans),
    Invalid(Error),
}

impl From<Error> for ConversionFailure {
    fn from(error: Error) -> Self {
        Self::Invalid(error)
    }
}

impl Conversion {
    pub fn new(orphans: Orphans) -> Self {
        Self {
            loader: Loader::new(Engine::new(), orphans),
            last: Vec::new(),
            complete: Revision(0),
            first_compacted: None,
            compacted: Revision(-1),
        }
    }

    /// The engine, so that the caller can run its jobs.
    pub fn engine(&mut self) -> &mut Engine {
        self.loader.engine()
    }

    /// The revision up to which all changes are added.
    pub fn complete(&self) -> Revision {
        self.complete
    }

    /// The revision up to which the engine may compact, if there is one.
    pub fn compactable(&self) -> Option<u64> {
        if self.compacted > self.complete {
            return None;
        }
        u64::try_from(self.compacted.0).ok()
    }

    /// Copies the next changes: at least one, and otherwise about `bytes`.
    pub fn read(&self, database: &Database, bytes: usize) -> Result<CopiedChanges, Error> {
        let position = restore::position(database, 0)?;
        let finished = restore::compaction(database, meta::FINISHED_COMPACTION)?;
        let mut piece = CopiedChanges {
            bytes: Vec::new(),
            lengths: Vec::new(),
            is_last: true,
            revision: position.revision,
            compacted: position.compacted.unwrap_or(Revision(-1)),
            is_compacting: finished != position.compacted,
        };
        let Some(bucket) = database.bucket(buckets::KEY.as_bytes())? else { return Ok(piece) };
        for entry in bucket.entries_from(&self.last) {
            let (key, value) = entry?;
            if key == self.last {
                continue;
            }
            if !piece.bytes.is_empty() && piece.bytes.len() >= bytes {
                piece.is_last = false;
                break;
            }
            piece.bytes.extend_from_slice(key);
            piece.bytes.extend_from_slice(value);
            piece.lengths.push([key.len(), value.len()]);
        }
        Ok(piece)
    }

    /// Adds the changes that `Conversion::read` has returned last. Fails as `Outdated` if etcd's revision has gone back, or if a
    /// compaction has run beyond the added revisions: it may have removed a deletion, whose key would then stay.
    pub fn add(&mut self, piece: &CopiedChanges) -> Result<(), ConversionFailure> {
        let first_compacted = *self.first_compacted.get_or_insert(piece.compacted);
        let is_unchanged = piece.compacted == first_compacted && !piece.is_compacting;
        let is_intact = piece.compacted <= self.complete || is_unchanged;
        if !is_intact || piece.revision < self.complete {
            return Err(ConversionFailure::Outdated(self.loader.orphans().clone()));
        }
        self.compacted = piece.compacted;
        let mut rest = &piece.bytes[..];
        for &[key_bytes, value_bytes] in &piece.lengths {
            let (record, later) = rest.split_at(key_bytes + value_bytes);
            let (key, value) = record.split_at(key_bytes);
            rest = later;
            key.clone_into(&mut self.last);
            let Some(change) = restore::change(key, value)? else { continue };
            self.loader.add::<Error>(&change).map_err(Error::from)?;
            // This revision may have further changes, so only the one before is complete.
            self.complete = self.complete.max(Revision(change.revision.0 - 1));
        }
        if piece.is_last {
            self.complete = piece.revision;
        }
        Ok(())
    }

    /// Checks that each live key has its lease. `contents` must come from the same state of the database as the last piece.
    pub fn check_leases(&self, contents: &ImportedTables) -> Result<(), ConversionFailure> {
        let orphans = self.loader.find_orphans(contents).map_err(Error::from)?;
        orphans.map_or(Ok(()), |it| Err(ConversionFailure::Outdated(it)))
    }

    /// Adds the remaining changes and the small tables of a database that does not change any more.
    pub fn finish(mut self, database: &Database) -> Result<Store, ConversionFailure> {
        let piece = self.read(database, usize::MAX)?;
        self.add(&piece)?;
        let contents = restore::contents(database)?;
        self.check_leases(&contents)?;
        let position = restore::position(database, 0)?;
        Ok(self.loader.finish(&contents, &position).map_err(Error::from)?)
    }
}
