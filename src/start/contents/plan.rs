//! Decides what startup does to a data directory, without I/O.

use std::path::PathBuf;

use urd_member::repair::marker::Marker;

use super::inventory::{IdentityFile, Inventory, LogPlace, Remnant};
use crate::data_dir::log_owner::Pairing;
use crate::data_dir::{DataDirError, IDENTITY};
use crate::repair::known_members::KnownMembers;

/// A change of the directory. Each can be repeated after a crash.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    RestoreIdentity(KnownMembers),
    MoveLogOutOfStateDir,
    SetAside(Vec<PathBuf>),
    RequestRepair,
}

/// `None` if the directory is ready: it has one whole member, one that its peers will repair, or no
/// part of any. `gets_data` says whether a first start takes its data from a cluster or an archive.
pub(super) fn next_step(found: &Inventory, gets_data: bool) -> Result<Option<Step>, DataDirError> {
    check_identity(found)?;
    match (&found.identity, found.other_data.clone(), found.log_place) {
        (IdentityFile::Missing, _, _) => check_first_start(found, gets_data).map(|()| None),
        (_, Some(other), _) => {
            Err(DataDirError::BesideMember { state: found.log.state_dir.clone(), other })
        }
        (IdentityFile::Restorable(copy), None, _) => Ok(Some(Step::RestoreIdentity(copy.clone()))),
        (_, None, LogPlace::InStateDir) => Ok(Some(Step::MoveLogOutOfStateDir)),
        (_, None, LogPlace::AsRestored) => check_place_for_log(found).map(|()| None),
        (_, None, LogPlace::Final) => step_for_log(found),
    }
}

/// Fails if the identity is damaged, and has no copy.
pub(super) fn check_identity(found: &Inventory) -> Result<(), DataDirError> {
    let IdentityFile::Damaged(what) = &found.identity else { return Ok(()) };
    Err(DataDirError::Identity { path: found.log.state_dir.join(IDENTITY), what: what.clone() })
}

/// The former log in `--wal-dir` may be set aside only if the member gets data. Otherwise a lost
/// `member` would become an empty cluster.
pub(super) fn check_first_start(found: &Inventory, gets_data: bool) -> Result<(), DataDirError> {
    match found.remnant.clone() {
        _ if found.identity != IdentityFile::Missing => {
            Err(DataDirError::LogWithoutIdentity(found.log.state_dir.clone()))
        }
        Some(Remnant::Data(path)) => Err(DataDirError::LogWithoutIdentity(path)),
        Some(Remnant::Link(path)) => Err(DataDirError::OnlyLink(path)),
        Some(Remnant::Unknown { directory, names }) => {
            Err(DataDirError::NotEmpty { directory, names })
        }
        None if found.log.has_segments && !(gets_data && found.was_log_used_here) => {
            Err(DataDirError::LogWithoutIdentity(found.log.directory.clone()))
        }
        None => Ok(()),
    }
}

/// A log with the member's token is what an interrupted move has copied.
fn check_place_for_log(found: &Inventory) -> Result<(), DataDirError> {
    if found.log.has_segments && !found.was_log_used_here && found.log.pairing != Pairing::Matching
    {
        return Err(DataDirError::LogWithoutIdentity(found.log.directory.clone()));
    }
    Ok(())
}

/// Fails if the member's log is missing or another member's, and plans no remedy.
pub(super) fn check_log(found: &Inventory) -> Result<(), DataDirError> {
    let has_failed_before_its_log = !found.has_served && !found.log.has_segments;
    if has_failed_before_its_log {
        return Ok(());
    }
    found.log.check()?;
    check_segments(found)
}

fn step_for_log(found: &Inventory) -> Result<Option<Step>, DataDirError> {
    let log = &found.log;
    let mut leftovers: Vec<PathBuf> =
        log.check()?.iter().map(|name| log.directory.join(name)).collect();
    // The tokens go last, because they make the next start look for the rest.
    if let Pairing::WholeCopies(surplus_tokens) = &log.pairing {
        leftovers.extend_from_slice(surplus_tokens);
    }
    match check_segments(found) {
        // The directory is the right one, and has lost its segments.
        Err(_) if found.has_peers && log.pairing == Pairing::Matching => {
            Ok(found.repair.is_none().then_some(Step::RequestRepair))
        }
        Err(error) => Err(error),
        Ok(()) => Ok((!leftovers.is_empty()).then_some(Step::SetAside(leftovers))),
    }
}

/// A repair that replaces all files may have been interrupted without a log.
fn check_segments(found: &Inventory) -> Result<(), DataDirError> {
    if found.has_served && found.repair != Some(Marker::Replace) {
        return found.log.check_segments();
    }
    Ok(())
}

#[cfg(test)]
mod tests;
