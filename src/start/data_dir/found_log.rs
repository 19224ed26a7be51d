//! What a log's directory holds, and whether that is the member's log.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::error::DataDirError;
use super::files::has_log;
use super::leftovers::Leftovers;
use super::log_end;
use super::log_owner::{self, Pairing};

#[derive(Clone, Debug)]
pub(crate) struct FoundLog {
    pub(crate) state_dir: PathBuf,
    pub(crate) directory: PathBuf,
    pub(crate) has_segments: bool,
    /// Opening the log will report why.
    pub(crate) is_unreadable: bool,
    /// The default directory, if that has segments.
    pub(crate) default_log: Option<PathBuf>,
    pub(crate) pairing: Pairing,
    pub(crate) leftovers: Option<Leftovers>,
}

impl FoundLog {
    pub(super) fn read(state_dir: &Path, directory: PathBuf, default_log: PathBuf) -> Self {
        let pairing = log_owner::pairing(state_dir, &directory);
        // Two copies of one run have the same token. A start after a crash skips the search, since
        // it has the longest log and the least time.
        let leftovers = match pairing {
            Pairing::Matching if !log_end::is_left_by_crash(state_dir) => {
                Leftovers::find(state_dir, &directory, false)
            }
            Pairing::WholeCopies(_) => Leftovers::find(state_dir, &directory, true),
            _ => None,
        };
        Self {
            has_segments: has_log(&directory),
            is_unreadable: fs::read_dir(&directory)
                .is_err_and(|it| it.kind() != io::ErrorKind::NotFound),
            default_log: Some(default_log).filter(|it| has_log(it)),
            leftovers,
            state_dir: state_dir.to_owned(),
            directory,
            pairing,
        }
    }

    /// Checks that the directory belongs to the member, and returns the names of the segments that
    /// do not. A directory with the member's token passes even if it has lost its segments.
    pub(crate) fn check(&self) -> Result<&[String], DataDirError> {
        match (&self.pairing, &self.leftovers) {
            (Pairing::NoTokens, _) => Ok(&[]),
            (Pairing::Foreign(owner), _) if self.has_segments => {
                Err(DataDirError::OtherLog { owner: owner.clone(), state: self.state_dir.clone() })
            }
            (Pairing::OnlyMember | Pairing::Foreign(_), _) => {
                self.check_segments().map(|()| &[][..])
            }
            (Pairing::Matching, Some(found)) if !found.has_damage => Ok(&found.earlier_segments),
            (Pairing::Matching, _) => Ok(&[]),
            (Pairing::WholeCopies(_), Some(found)) if found.later_segments.is_empty() => {
                Ok(&found.earlier_segments)
            }
            (Pairing::WholeCopies(_), Some(found)) => Err(DataDirError::OlderCopyOnTop {
                log: self.directory.clone(),
                later_segments: found.later_segments.clone(),
            }),
            (Pairing::WholeCopies(_), None) => Err(DataDirError::Overlaid(self.state_dir.clone())),
            (Pairing::PartialCopy(token), _) => Err(DataDirError::PartlyOverlaid(token.clone())),
        }
    }

    pub(crate) fn check_segments(&self) -> Result<(), DataDirError> {
        if self.has_segments || self.is_unreadable {
            return Ok(());
        }
        Err(DataDirError::NoLog {
            directory: self.directory.clone(),
            other: self.default_log.clone(),
        })
    }
}
