//! Tells which release has laid out a data directory, and whether its files can move.

use std::path::{Path, PathBuf};

use urd_base::files::names;

use crate::error::UpgradeError;
use crate::paths::{LOG_END, default_log_dir, has_member, inner_log_dir, nested_dir, state_dir};
use crate::{flat, nested, tokens};

/// A data directory whose member is not in `member/snap` and `member/wal` yet.
#[derive(Clone, Debug)]
pub struct OldLayout {
    data_dir: PathBuf,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Directly in the data directory, as release 0.1.0 has the files.
    Flat,
    /// The move of the files of release 0.1.0 was interrupted.
    Moving,
    /// In `member/urd`, as release 0.2.0 has them.
    Nested,
}

impl OldLayout {
    /// `None` if the directory has the current layout, or no member.
    pub fn find(data_dir: &Path) -> Result<Option<Self>, UpgradeError> {
        let kind = if flat::is_moving(data_dir) {
            Kind::Moving
        } else if flat::has_member(data_dir)? {
            Kind::Flat
        } else if has_member(&nested_dir(data_dir)) {
            Kind::Nested
        } else {
            return Ok(None);
        };
        Ok(Some(Self { data_dir: data_dir.to_owned(), kind }))
    }

    /// The directory with the member's identity, its store and by default its log.
    pub fn state_dir(&self) -> PathBuf {
        match self.kind {
            Kind::Flat | Kind::Moving => self.data_dir.clone(),
            Kind::Nested => nested_dir(&self.data_dir),
        }
    }

    /// Fails if an interrupted move has left the files in two places, so that nobody can read them.
    pub fn check_whole(&self) -> Result<(), UpgradeError> {
        match self.kind {
            Kind::Moving => Err(UpgradeError::Moving(self.data_dir.clone())),
            Kind::Flat | Kind::Nested => Ok(()),
        }
    }

    /// Whether the member was restored and has never run. Its log is then in the state directory,
    /// whatever `--wal-dir` says now.
    pub fn is_as_restored(&self) -> bool {
        let state = self.state_dir();
        tokens::is_pair(&state, &inner_log_dir(&state)) && !state.join(LOG_END).exists()
    }

    /// Checks that the files can move, and that no other data are in their way. `foreign_data` is
    /// what the caller has found of etcd or of a misplaced restore, and `unknown_file` is anything
    /// else in `member`.
    pub fn check(
        &self,
        foreign_data: Option<PathBuf>,
        unknown_file: Option<PathBuf>,
    ) -> Result<(), UpgradeError> {
        let data_dir = &self.data_dir;
        let member_in = |state: PathBuf| Some(state).filter(|state| has_member(state));
        let other = foreign_data.or(member_in(state_dir(data_dir)));
        if self.kind != Kind::Nested {
            return match other.or(member_in(nested_dir(data_dir))).or(unknown_file) {
                Some(other) => Err(UpgradeError::BesideFlat { data_dir: data_dir.clone(), other }),
                None => Ok(()),
            };
        }
        // Only later releases put a token file (`urd-TOKEN.wal`) beside a log.
        let later_log = Some(default_log_dir(data_dir))
            .filter(|log| names(log).any(|name| urd_wal::is_owner_file(&name)));
        if let Some(other) = other.or(later_log) {
            return Err(UpgradeError::BesideMember { state: self.state_dir(), other });
        }
        nested::find_mount_point(data_dir).map_or(Ok(()), |it| Err(UpgradeError::MountPoint(it)))
    }

    /// A flat directory first becomes a nested one.
    pub(crate) fn move_files(self, wal_dir: Option<&Path>) -> Result<(), UpgradeError> {
        let data_dir = &self.data_dir;
        if self.kind != Kind::Nested {
            flat::move_files(data_dir, wal_dir)?;
        }
        flat::remove_old_links(data_dir)?;
        nested::move_files(data_dir)?;
        let to = state_dir(data_dir);
        tracing::info!(to = %to.display(), "moved the files of an earlier release");
        Ok(())
    }
}

/// The directories in which a server of an old release that still runs has locked a file `LOCK`.
pub fn old_state_dirs(data_dir: &Path) -> [PathBuf; 2] {
    [data_dir.to_owned(), nested_dir(data_dir)]
}

/// Finds a member's data in an old place, even without its identity. A new member must not begin
/// beside them.
pub fn find_old_data(
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> Result<Option<PathBuf>, UpgradeError> {
    let member = OldLayout::find(data_dir)?.map(|layout| layout.state_dir());
    // The move leaves a mount point in its place.
    Ok(member.or_else(|| flat::find_data(data_dir, wal_dir).filter(|_| !flat::was_moved(data_dir))))
}
