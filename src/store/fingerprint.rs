//! Identifies the data with which a cluster bootstraps, so that its bootstrap peers can compare
//! theirs.

use crc32c::crc32c_append;
use serde::{Deserialize, Serialize};
use urd_base::history::Origin;
use urd_base::ids::Revision;
use urd_engine::Checked;

use super::keys;
use super::view::View;

/// Describes restored data. Members with equal fingerprints were restored from the same backup, and
/// in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFingerprint {
    /// `None` if the backup is of etcd, or of an earlier release.
    pub origin: Option<Origin>,
    index: u64,
    term: u64,
    revision: Revision,
    compacted: Revision,
    /// The `HashKV` of the keys, and a CRC-32C of the other tables, which include the history and
    /// the members.
    hashes: [u32; 2],
}

impl DataFingerprint {
    /// The result does not depend on how many compacted changes have been removed.
    pub fn of(view: &View) -> Checked<Self> {
        let keys_hash =
            view.hash_kv(Revision(0))?.expect("invariant: the newest revision can be hashed");
        let mut tables_hash = 0;
        let mut records = view.snapshot().cursor_at(&[])?;
        while let Some((key, value)) = records.try_next()? {
            // Skip the meta record: it says how far this member has removed compacted changes,
            // which differs between members.
            if key != keys::META_KEY {
                tables_hash = crc32c_append(crc32c_append(tables_hash, key), value);
            }
        }
        Ok(Self {
            origin: view.members().history().map(|history| history.origin),
            index: view.applied().0,
            term: view.term().0,
            revision: keys_hash.revision,
            compacted: keys_hash.compact_revision,
            hashes: [keys_hash.hash, tables_hash],
        })
    }
}
