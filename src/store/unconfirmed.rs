//! Moves the writes at the unconfirmed end of a survivor's log above the [gap](super::gaps).
//!
//! A recovery keeps the entries above the recorded commit index, because clients may have seen them
//! succeed. But if the survivor was a leader that had been cut off, the lost members have used the
//! same revisions for other writes, and nothing tells the two cases apart.
//!
//! The entries are applied with their original revisions, which gives them their original outcomes
//! and needs no clock. These revisions then count as lost, and the entry that closes the gap puts
//! the keys again. So no live key has a mod revision that a client may know for another write.
//! Create revisions stay, because the holders of locks and their waiters rely on them.

use std::collections::BTreeMap;

use bytes::Bytes;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, Engine};

use super::gaps::Confirmed;
use super::mvcc::{KeyWriter, Scratch};
use super::state::StoreState;
use super::store::Store;
use super::walk::find_newest;

impl Store {
    /// Call it before the first entry that is not known to be committed.
    pub fn confirmed(&self) -> Confirmed {
        self.gaps().confirmed().unwrap_or(self.state.position())
    }

    /// Records for the next gap that the writes after `confirmed` may not be committed. A standby
    /// needs no record, because it takes its revisions from its source.
    pub fn record_unconfirmed(&mut self, confirmed: Confirmed) -> Checked<()> {
        if confirmed == self.state.position() || self.migration_record().is_some() {
            return Ok(());
        }
        let gaps = self.gaps().with_confirmed(Some(confirmed));
        gaps.replace(&mut self.state.gaps, &mut self.engine)
    }
}

/// Gives new revisions to the live keys that were written after `confirmed`.
pub(super) fn rewrite_keys(
    engine: &mut Engine,
    state: &mut StoreState,
    confirmed: Revision,
) -> Checked<()> {
    let mut scratch = Scratch::default();
    for keys in keys_written_after(engine, confirmed)?.into_values() {
        let mut writer = KeyWriter::new(engine, &mut scratch, state.meta.revision);
        for key in keys {
            writer.rewrite(&key)?;
        }
        state.meta.revision = writer.revision();
    }
    Ok(())
}

/// Groups the keys by revision. Only the newest versions count, since members remove the others at
/// different times.
fn keys_written_after(
    engine: &Engine,
    confirmed: Revision,
) -> Checked<BTreeMap<Revision, Vec<Bytes>>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    let mut changes = engine.changes(ChangeId::first_of(confirmed.next()))?;
    while let Some(change) = changes.try_next()? {
        if find_newest(engine, change.key)?.is_some_and(|live| live.id == change.id) {
            keys.entry(change.id.revision).or_default().push(Bytes::copy_from_slice(change.key));
        }
    }
    Ok(keys)
}
