//! Checks the key changes that a migration copies. The parts of a revision that spans several
//! entries are *staged* in a table until the last one arrives, so that readers see whole revisions.

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, Engine};

use super::{Change, Changes, MigrationRecord, checked_revision};
use crate::failure::RequestFailure;
use crate::keys;
use crate::state::StoreState;
use crate::value::ValueForm;

/// Validates the changes, records the progress, and returns the changes that are ready to write.
pub(super) fn accept_changes(
    engine: &mut Engine,
    state: &mut StoreState,
    migration: &mut MigrationRecord,
    request: &Changes,
) -> Result<Vec<Change>, RequestFailure> {
    // The changes must directly follow the last copied revision. That rejects a request that was
    // proposed twice, or after a lost one. The copy may have passed a gap since the proposal.
    let copied = Revision(migration.revision);
    let follows = Revision(request.after) == copied
        || Revision(request.after) == state.gaps.count_back(copied, 0);
    if !follows || !are_valid_changes(copied, &request.changes) {
        return Err(Rejected::MigrationMismatch.into());
    }
    // A first part begins the revision anew, so drop the parts that an interrupted attempt has
    // stored.
    if request.part == 0 {
        drop_staged_parts(engine, migration)?;
    }
    if request.part != migration.staged {
        return Err(Rejected::MigrationMismatch.into());
    }
    if request.has_more {
        let key = keys::staged_part(migration.staged);
        engine.insert(&key, &request.encode_to_vec())?;
        migration.staged += 1;
        return Ok(Vec::new());
    }
    let changes = match migration.staged {
        0 => request.changes.clone(),
        _ => join_staged_parts(engine, migration, request)?,
    };
    drop_staged_parts(engine, migration)?;
    if let Some(last) = changes.last() {
        migration.revision = last.revision;
        state.meta.revision = state.meta.revision.max(Revision(last.revision));
    }
    migration.source_revision = request.source_revision.max(migration.revision);
    Ok(changes)
}

/// Reassembles a staged revision. `last_part` has no `piece`, because the leader puts pieces only
/// into parts that another one follows.
fn join_staged_parts(
    engine: &Engine,
    migration: &MigrationRecord,
    last_part: &Changes,
) -> Result<Vec<Change>, RequestFailure> {
    let mut changes = Vec::new();
    let mut pieces = Vec::new();
    for part_number in 0..migration.staged {
        let record = engine.get(&keys::staged_part(part_number))?.map(Bytes::copy_from_slice);
        let record = record.expect("invariant: each staged part has its record");
        let part = Changes::decode(record).expect("invariant: it was written here");
        changes.extend(part.changes);
        pieces.extend_from_slice(&part.piece);
    }
    changes.extend_from_slice(&last_part.changes);
    // A change that is too large for one entry came as pieces of an encoded `Changes`, with
    // uncompressed values.
    if !pieces.is_empty() {
        let large_changes = Changes::decode(Bytes::from(pieces)).ok().map(|it| it.changes);
        let is_plain = |change: &Change| change.form == ValueForm::Plain as u32;
        let large_changes = large_changes.filter(|it| it.iter().all(is_plain));
        changes.extend(large_changes.ok_or(Rejected::MigrationMismatch)?);
        changes.sort_by_key(Change::id);
    }
    if are_valid_changes(Revision(migration.revision), &changes) {
        Ok(changes)
    } else {
        Err(Rejected::MigrationMismatch.into())
    }
}

pub(super) fn drop_staged_parts(
    engine: &mut Engine,
    migration: &mut MigrationRecord,
) -> Checked<()> {
    for part in 0..std::mem::take(&mut migration.staged) {
        engine.remove(&keys::staged_part(part))?;
    }
    Ok(())
}

/// Whether the changes are valid, in order, and later than `after`.
fn are_valid_changes(after: Revision, changes: &[Change]) -> bool {
    let ids = std::iter::once(ChangeId::last_of(after)).chain(changes.iter().map(Change::id));
    checked_revision(after.0).is_some()
        && ids.is_sorted_by(|earlier, later| earlier < later)
        && changes.iter().all(Change::is_valid)
}
