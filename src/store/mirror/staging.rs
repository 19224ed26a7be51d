//! Checks the key changes that a migration copies. The parts of a revision that spans several entries are *staged* in a table
//! until the last one arrives, so that readers see whole revisions.

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_base::limits::NUMBER_MAX;
use urd_engine::{Checked, Engine};

use super::{Change, Changes, Mirror, revision};
use crate::change_id::ChangeId;
use crate::failure::RequestFailure;
use crate::keys;
use crate::meta::Meta;
use crate::value::ValueForm;

/// Validates key changes from a migration's source, records the progress, and returns the changes to write. Those of a
/// revision that spans several requests are kept back until its last request.
pub(super) fn take_changes(
    engine: &mut Engine,
    meta: &mut Meta,
    mirror: &mut Mirror,
    request: &Changes,
) -> Result<Vec<Change>, RequestFailure> {
    if request.after != mirror.revision || !is_valid(Revision(request.after), &request.changes) {
        return Err(Rejected::MirrorMismatch.into());
    }
    // A first part begins the revision anew, so drop the parts that an interrupted attempt has stored.
    if request.part == 0 {
        drop_staged(engine, mirror)?;
    }
    if request.part != mirror.staged {
        return Err(Rejected::MirrorMismatch.into());
    }
    if request.has_more {
        let key = keys::mirror_part(mirror.staged);
        engine.insert(&key, &request.encode_to_vec())?;
        mirror.staged += 1;
        return Ok(Vec::new());
    }
    let changes = match mirror.staged {
        0 => request.changes.clone(),
        _ => join_staged(engine, mirror, request)?,
    };
    drop_staged(engine, mirror)?;
    if let Some(last) = changes.last() {
        mirror.revision = last.revision;
        meta.revision = meta.revision.max(Revision(last.revision));
    }
    mirror.source_revision = request.source_revision.max(mirror.revision);
    Ok(changes)
}

/// Reassembles the copied changes of a revision that was split over several raft entries. `last` is the final part.
fn join_staged(
    engine: &Engine,
    mirror: &Mirror,
    last: &Changes,
) -> Result<Vec<Change>, RequestFailure> {
    let mut changes = Vec::new();
    let mut pieces = Vec::new();
    for part in 0..mirror.staged {
        let record = engine.get(&keys::mirror_part(part))?.map(Bytes::copy_from_slice);
        let record = record.expect("invariant: each staged part has its record");
        let part = Changes::decode(record).expect("invariant: it was written here");
        changes.extend(part.changes);
        pieces.extend_from_slice(&part.piece);
    }
    changes.extend_from_slice(&last.changes);
    // A change that is too large for one entry came as pieces of an encoded `Changes`, with uncompressed values.
    if !pieces.is_empty() {
        let large = Changes::decode(Bytes::from(pieces)).ok().map(|large| large.changes);
        let is_plain = |change: &Change| change.form == ValueForm::Plain as u32;
        let large = large.filter(|large| large.iter().all(is_plain));
        changes.extend(large.ok_or(Rejected::MirrorMismatch)?);
        changes.sort_by_key(|change| (change.revision, change.sub));
    }
    if is_valid(Revision(last.after), &changes) {
        Ok(changes)
    } else {
        Err(Rejected::MirrorMismatch.into())
    }
}

pub(super) fn drop_staged(engine: &mut Engine, mirror: &mut Mirror) -> Checked<()> {
    for part in 0..std::mem::take(&mut mirror.staged) {
        engine.remove(&keys::mirror_part(part))?;
    }
    Ok(())
}

/// Whether copied key changes are in order and later than revision `after`, and have valid keys, revisions and versions.
fn is_valid(after: Revision, changes: &[Change]) -> bool {
    if revision(after.0).is_none() {
        return false;
    }
    let mut last = ChangeId { main: after, sub: u32::MAX };
    changes.iter().all(|change| {
        let at = ChangeId { main: Revision(change.revision), sub: change.sub };
        let is_next = at > last;
        last = at;
        let is_put = (1..=change.revision).contains(&change.create_revision) && change.version >= 1;
        let is_in_range =
            revision(change.revision).is_some() && change.version as u64 <= NUMBER_MAX;
        is_next && is_in_range && !change.key.is_empty() && (is_put || change.version == 0)
    })
}
