//! Look-ups that were done in advance, possibly in a snapshot on another thread.
//!
//! With them, the writer searches only the runs that have newer changes, which are small and in the
//! CPU's cache.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use urd_base::ids::Revision;

use crate::damage::Checked;
use crate::run::filter::KeyHash;
use crate::run::{IndexEntry, Residence, Run, descend};

const ESTIMATED_PAYLOAD_BYTES: usize = 16;

/// The newest index entries of a few dozen keys, looked up in advance.
pub struct CachedLookUps {
    pub(super) index_identity: Arc<()>,
    /// Changes from this revision on may be missing, so the index must still be searched for them.
    pub(super) stale_from: Revision,
    hashes: Vec<KeyHash>,
    keys: Vec<CachedKey>,
    /// The looked-up keys, concatenated, each followed by the payload of its index entry.
    keys_and_payloads: Vec<u8>,
}

struct CachedKey {
    key_range: Range<usize>,
    payload_end: usize,
    /// The key's newest entry, without its key and payload. `None` for an unknown key.
    entry: Option<IndexEntry<'static>>,
}

/// The cached look-up of one key. The default says nothing about the key, so all runs must be
/// searched.
#[derive(Default)]
pub(super) struct CachedEntry<'a> {
    /// Runs with changes from this revision on may have a newer entry.
    pub(super) stale_from: Revision,
    /// The key's newest entry at the look-up. `None` if it had no entry.
    pub(super) entry: Option<IndexEntry<'a>>,
}

impl fmt::Debug for CachedLookUps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CachedLookUps")
            .field("stale_from", &self.stale_from)
            .finish_non_exhaustive()
    }
}

impl CachedLookUps {
    /// `None` if `key` was not looked up.
    #[inline]
    pub(super) fn get(&self, key: &[u8], hash: KeyHash) -> Option<CachedEntry<'_>> {
        let cached = &self.keys[self.hashes.iter().position(|other| *other == hash)?];
        let cached_key = &self.keys_and_payloads[cached.key_range.clone()];
        // Another key may have the same hash.
        if cached_key != key {
            return None;
        }
        let payload = &self.keys_and_payloads[cached.key_range.end..cached.payload_end];
        let entry = cached.entry.map(|entry| IndexEntry { key: cached_key, payload, ..entry });
        Some(CachedEntry { stale_from: self.stale_from, entry })
    }

    pub(crate) fn new<'a>(
        runs: &[Arc<Run>],
        index_identity: &Arc<()>,
        keys: impl Iterator<Item = &'a [u8]>,
        residence: Residence,
    ) -> Checked<Self> {
        let descents = descend(runs, keys, residence)?;
        // The result outlives `runs`, so it needs copies.
        let mut keys_and_payloads = Vec::with_capacity(
            descents.iter().map(|it| it.key.len() + ESTIMATED_PAYLOAD_BYTES).sum(),
        );
        let mut keys = Vec::with_capacity(descents.len());
        for descent in &descents {
            let key = descent.key;
            let entry = descent.newest_entry()?;
            let begin = keys_and_payloads.len();
            keys_and_payloads.extend_from_slice(key);
            let key_range = begin..keys_and_payloads.len();
            keys_and_payloads.extend_from_slice(entry.map_or(&[], |entry| entry.payload));
            let entry = entry.map(|IndexEntry { id, is_live, was_live, .. }| IndexEntry {
                key: &[],
                id,
                is_live,
                was_live,
                payload: &[],
            });
            keys.push(CachedKey { key_range, payload_end: keys_and_payloads.len(), entry });
        }
        Ok(Self {
            index_identity: Arc::clone(index_identity),
            stale_from: runs.last().map_or(Revision(0), |run| run.footer.newest_revision),
            hashes: descents.iter().map(|it| it.probe.hash).collect(),
            keys,
            keys_and_payloads,
        })
    }
}
