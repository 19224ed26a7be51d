//! Ties a log in `--wal-dir` to its member, so that removing or exchanging `member` also counts for that log.
//!
//! The member has a random token in `member/urd/log-token`. The file `.owner` in the log's directory has the same token, a line
//! feed, and the path of the data directory. The ids cannot serve as the token: a restored member may have the former ones.
//!
//! A log is set aside if its member is gone and the same data directory needs the place. It is never deleted, since `member`
//! may only seem to be gone, on a disk that is not mounted.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use urd_base::random;
use urd_config::log_dir;

use super::error::{DataDirError, io_error};
use super::files::{has_log, is_of_log, make_private, names, replace, sync};

const TOKEN: &str = "log-token";
/// The file in a WAL directory that records which member owns it. A dot file, so that no release warns of it as an unknown file.
const OWNER: &str = ".owner";

/// The content of a WAL directory's file `.owner`: a random token that identifies the owning member, and its data directory.
#[derive(PartialEq, Eq)]
struct Owner {
    token: Vec<u8>,
    data_dir: Vec<u8>,
}

fn owner(log: &Path) -> Option<Owner> {
    let bytes = fs::read(log.join(OWNER)).ok()?;
    let mut lines = bytes.splitn(2, |byte| *byte == b'\n').map(<[u8]>::to_vec);
    Some(Owner { token: lines.next()?, data_dir: lines.next()? })
}

fn token(state: &Path) -> Option<Vec<u8>> {
    fs::read(state.join(TOKEN)).ok()
}

fn absolute(data_dir: &Path) -> Vec<u8> {
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    // Collect the components to drop a trailing slash, so that `dir` and `dir/` compare equal.
    path.components().collect::<PathBuf>().into_os_string().into_encoded_bytes()
}

/// Marks the WAL directory `log` as owned by the member whose files are now in `state`, and whose `--data-dir` is `data_dir`.
pub(in crate::server) fn bind(
    state: &Path,
    log: &Path,
    data_dir: &Path,
) -> Result<(), DataDirError> {
    let token = match token(state) {
        Some(token) => token,
        None => {
            let failed = |source| io_error("get a random number for", state, source);
            let token = format!("{:016x}", random::unpredictable().map_err(failed)?).into_bytes();
            replace(state, TOKEN, &token)?;
            token
        }
    };
    let new = Owner { token, data_dir: absolute(data_dir) };
    if owner(log).is_some_and(|old| old == new) {
        return Ok(());
    }
    replace(log, OWNER, &[new.token, new.data_dir].join(&b'\n'))
}

/// Whether the file `.owner` in the WAL directory `log` names `data_dir` as its member's data directory.
pub(in crate::server) fn is_from(log: &Path, data_dir: &Path) -> bool {
    owner(log).is_some_and(|owner| owner.data_dir == absolute(data_dir))
}

/// Checks that the WAL directory `log` can take a new log: fails if it has one that is not marked as belonging to `data_dir`.
pub(in crate::server) fn check_free(log: &Path, data_dir: &Path) -> Result<(), DataDirError> {
    if has_log(log) && !is_from(log, data_dir) {
        return Err(DataDirError::LogWithoutIdentity(log.to_owned()));
    }
    Ok(())
}

/// Fails if the WAL directory `log` belongs to a member other than the one whose files are in `state`. A log without the file
/// `.owner` is accepted: an earlier release wrote it, or the operator moved it.
pub(in crate::server) fn check(state: &Path, log: &Path) -> Result<(), DataDirError> {
    match owner(log) {
        Some(owner) if has_log(log) && token(state).as_ref() != Some(&owner.token) => {
            Err(DataDirError::OtherLog { owner: log.join(OWNER), state: state.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Checks for an offline tool that the directory `log` has the write-ahead log of the member whose files are in `state`.
///
/// # Errors
/// The directory has no log, or another member's log.
pub fn check_given(state: &Path, log: &Path) -> Result<(), DataDirError> {
    let (directory, default) = (log.to_owned(), log_dir(state, None));
    if token(state).is_some() && !has_log(&directory) {
        return Err(DataDirError::NoLog { directory, other: has_log(&default).then_some(default) });
    }
    check(state, &directory)
}

/// Moves the log files in `log`, if there are any, to its subdirectory `.replaced-TIME`.
pub(in crate::server) fn set_aside(log: &Path) -> Result<(), DataDirError> {
    let files: Vec<String> = names(log).filter(|name| is_of_log(name)).collect();
    if files.is_empty() {
        return Ok(());
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let aside = log.join(format!(".replaced-{}", now.as_millis()));
    make_private(&aside)?;
    // Move `.owner` last: if the process is killed midway, the next start reads from it whose log files are left.
    let last = Some(OWNER).filter(|name| log.join(name).exists());
    for name in files.iter().map(String::as_str).chain(last) {
        let from = log.join(name);
        fs::rename(&from, aside.join(name)).map_err(|source| io_error("move", &from, source))?;
    }
    sync(&aside)?;
    sync(log)?;
    tracing::warn!(
        ?aside,
        "the directory `member` was removed or exchanged: set its log aside, which can be deleted"
    );
    Ok(())
}

/// Whether the member in `state` was restored without `--wal-dir`, and has not been started yet.
pub(in crate::server) fn brings_log(state: &Path) -> bool {
    let own = log_dir(state, None);
    !own.is_symlink() && owner(&own).is_some() && has_log(&own)
}

/// Records that the restored member in the directory `state` has started. Only its first start may move its log to `--wal-dir`.
pub(in crate::server) fn mark_started(state: &Path) -> Result<(), DataDirError> {
    let own = log_dir(state, None);
    if owner(&own).is_none() {
        return Ok(());
    }
    fs::remove_file(own.join(OWNER)).map_err(|source| io_error("write to", &own, source))?;
    sync(&own)
}

/// Moves a restored member's log from its data directory to `log`, its `--wal-dir`. The next start repeats an interrupted move.
pub(in crate::server) fn adopt(
    state: &Path,
    log: &Path,
    data_dir: &Path,
) -> Result<(), DataDirError> {
    let own = log_dir(state, None);
    set_aside(log)?;
    bind(state, log, data_dir)?;
    for name in names(&own).filter(|name| is_of_log(name)) {
        let to = log.join(&name);
        let copied = fs::copy(own.join(&name), &to).and_then(|_| fs::File::open(&to)?.sync_all());
        copied.map_err(|source| io_error("copy the log to", &to, source))?;
    }
    sync(log)?;
    mark_started(state)?;
    remove(&own);
    Ok(())
}

/// Removes a log's files, the file `.owner` last. Errors are ignored.
pub(in crate::server) fn remove(log: &Path) {
    for name in names(log).filter(|name| is_of_log(name)).chain([OWNER.to_owned()]) {
        fs::remove_file(log.join(name)).ok();
    }
}
