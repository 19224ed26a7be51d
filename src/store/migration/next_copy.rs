//! Replaces a complete copy without a time at which the cluster has none.
//!
//! The steps of the new copy are first *staged*: stored in a table, while the old copy stays
//! readable and can take over. The entry that stages the last step also removes the old copy. From
//! then on any leader can *install* the steps, without the source or a download.

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_engine::{Checked, Engine};

use super::{MigrationRecord, MigrationRequest, Phase, StagedStep, Step};
use crate::failure::RequestFailure;
use crate::keys;

/// Stores a step. Returns true if it was the last one.
pub(super) fn stage(
    engine: &mut Engine,
    migration: &mut MigrationRecord,
    staged: &StagedStep,
) -> Result<bool, RequestFailure> {
    let request = staged.request.as_deref().ok_or(Rejected::MigrationMismatch)?;
    let is_last = match request.step {
        Some(Step::Users(_) | Step::Snapshot(_) | Step::Leases(_) | Step::Changes(_)) => false,
        Some(Step::Copied(_)) => true,
        _ => return Err(Rejected::MigrationMismatch.into()),
    };
    // The proposer has saved the copy at `replaces`, and has checked that its download is newer.
    let is_for_this_copy =
        migration.phase() == Phase::Following && staged.replaces == migration.revision;
    if !is_for_this_copy || ![0, migration.staged_steps].contains(&staged.number) {
        return Err(Rejected::MigrationMismatch.into());
    }
    if staged.number == 0 {
        discard(engine, migration)?;
    }
    engine.insert(&keys::staged_step(staged.number), &request.encode_to_vec())?;
    migration.staged_steps += 1;
    Ok(is_last)
}

/// Removes the step with this `number`, which must be the next to install, and returns it.
pub(super) fn take(
    engine: &mut Engine,
    migration: &mut MigrationRecord,
    number: u32,
) -> Result<MigrationRequest, RequestFailure> {
    if migration.steps_to_install().next() != Some(number) {
        return Err(Rejected::MigrationMismatch.into());
    }
    let key = keys::staged_step(number);
    let record = engine.get(&key)?.map(Bytes::copy_from_slice);
    let record = record.expect("invariant: each staged step has its record");
    engine.remove(&key)?;
    migration.installed_steps += 1;
    if migration.installed_steps == migration.staged_steps {
        discard(engine, migration)?;
    }
    Ok(MigrationRequest::decode(record).expect("invariant: it was written here"))
}

pub(super) fn discard(engine: &mut Engine, migration: &mut MigrationRecord) -> Checked<()> {
    for number in migration.installed_steps..migration.staged_steps {
        engine.remove(&keys::staged_step(number))?;
    }
    (migration.installed_steps, migration.staged_steps) = (0, 0);
    Ok(())
}
