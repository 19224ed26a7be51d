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
use std::time::Duration;

use bytes::Bytes;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, Engine};

use super::gaps::{Confirmed, Gap};
use super::mvcc::{KeyWriter, Scratch};
use super::state::StoreState;
use super::v2;
use super::walk::find_newest;

impl StoreState {
    /// Closes the open gap, if any, by the Unix time `now` of a leader.
    pub(super) fn close_gap(&mut self, engine: &mut Engine, now: Duration) -> Checked<()> {
        if !self.gaps.is_open() {
            return Ok(());
        }
        let after = self.meta.revision;
        let Confirmed { revision, v2_index } = self.gaps.confirmed().unwrap_or(self.position());
        let gap =
            Gap { confirmed: revision.min(after), after, end: self.gaps.next_end(after, now) };
        self.gaps.closed_with(gap).replace(&mut self.gaps, engine)?;
        // The store must not stay at a lost revision.
        if let Some(gap) = self.gaps.losing(after) {
            self.pass_gap();
            rewrite_keys(engine, &mut self.meta.revision, gap.confirmed)?;
        }
        v2::skip_lost_indexes(engine, &mut self.v2, v2_index, now)
    }
}

/// Gives new revisions to the live keys that were written after `confirmed`, and raises the
/// store's `revision`.
fn rewrite_keys(engine: &mut Engine, revision: &mut Revision, confirmed: Revision) -> Checked<()> {
    let mut scratch = Scratch::default();
    for keys in keys_written_after(engine, confirmed)?.into_values() {
        let mut writer = KeyWriter::new(engine, &mut scratch, *revision);
        for key in keys {
            writer.rewrite(&key)?;
        }
        *revision = writer.revision();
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
