//! Pairs a member's log with its other files, so that a start detects files of two members, timelines or times.
//!
//! Both directories have a random token in the name of a file: `paired-TOKEN` in the state directory, and `urd-TOKEN.wal` beside
//! the log. The ids cannot serve as the token: a restored member may have the former ones. Each start renames both files to a new
//! token. So two copies of a member that have run separately do not match, and `--force-new-cluster` needs no separate step.
//!
//! The token is in the names because a copy that is laid over a directory replaces contents, and removes no name. Then the
//! directory has two tokens. Besides, a rename needs no free space.
//!
//! The file beside the log has the path of the data directory. Its suffix makes etcd see a log there: an etcd that finds none
//! deletes the directory.
//!
//! Release 0.2.0 has the token in the contents of `log-token` and `.owner`. The first renewal renames these files, too.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::files::sync_path;
use urd_base::random;
use urd_wal::{OWNER_PREFIX, OWNER_SUFFIX, is_owner_file};

use super::error::{DataDirError, io_error};
use super::files::{has_log, names, sync};

/// The state directory's file is `paired-TOKEN`, and `paired-OLD-NEW` while the log's file is renamed.
const PAIRED: &str = "paired-";
const TOKEN_OF_0_2: &str = "log-token";
const OWNER_OF_0_2: &str = ".owner";

/// Whether `name` is the file in a log's directory that has the token.
pub(crate) fn is_owner(name: &str) -> bool {
    is_owner_file(name) || name == OWNER_OF_0_2
}

/// The files with tokens in the directory `log`, sorted.
fn owners(log: &Path) -> Vec<PathBuf> {
    files(log, is_owner)
}

/// The files with tokens in the state directory, sorted.
fn pairings(state: &Path) -> Vec<PathBuf> {
    files(state, |name| name.starts_with(PAIRED) || name == TOKEN_OF_0_2)
}

fn files(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let wanted = names(directory).filter(|name| is_wanted(name));
    let mut found: Vec<PathBuf> = wanted.map(|name| directory.join(name)).collect();
    found.sort_unstable();
    found
}

/// The random token that pairs a log with its state directory, from a file of either: `OLD-NEW` during a renewal.
fn token(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let of_log = name.strip_prefix(OWNER_PREFIX).and_then(|it| it.strip_suffix(OWNER_SUFFIX));
    if let Some(token) = of_log.or(name.strip_prefix(PAIRED)) {
        return token.to_owned();
    }
    // Release 0.2.0 has the token in the file's contents, not in its name.
    let contents = fs::read(file).unwrap_or_default();
    let first_line = contents.iter().take_while(|byte| byte.is_ascii_hexdigit());
    first_line.take(16).copied().map(char::from).collect()
}

/// The end of the file beside the log: a line feed and the path of the data directory.
fn path_line(data_dir: &Path) -> Vec<u8> {
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    // Collect the components to drop a trailing slash, so that `dir` and `dir/` compare equal.
    let path = path.components().collect::<PathBuf>().into_os_string();
    [b"\n", path.as_encoded_bytes()].concat()
}

/// Gives the state directory and the directory `log` a new random token, by which a start sees that they belong together. The
/// token is in the name of a file in each. After a kill at any step, the two still match.
pub(crate) fn renew(state: &Path, log: &Path, data_dir: &Path) -> Result<(), DataDirError> {
    let failed = |source| io_error("get a random number for", state, source);
    let new = format!("{:016x}", random::unpredictable().map_err(failed)?);
    let old_owner = owners(log).pop();
    let old = old_owner.as_deref().map(token).unwrap_or_default();

    let both = state.join(format!("{PAIRED}{old}-{new}"));
    rename_or_create(pairings(state).pop(), &both)?;
    let owner = log.join(format!("{OWNER_PREFIX}{new}{OWNER_SUFFIX}"));
    rename_or_create(old_owner, &owner)?;
    rename_or_create(Some(both), &state.join(format!("{PAIRED}{new}")))?;

    let contents = [b"Urd's log, of the data directory", &path_line(data_dir)[..]].concat();
    if fs::read(&owner).is_ok_and(|found| found == contents) {
        return Ok(());
    }
    let written = fs::write(&owner, contents).and_then(|()| sync_path(&owner));
    written.map_err(|source| io_error("write", &owner, source))
}

/// Durably renames `old` to `new`, or creates an empty `new` if there is no `old`.
fn rename_or_create(old: Option<PathBuf>, new: &Path) -> Result<(), DataDirError> {
    let done = match old {
        Some(old) => fs::rename(old, new),
        None => fs::write(new, ""),
    };
    done.map_err(|source| io_error("create", new, source))?;
    new.parent().map_or(Ok(()), sync)
}

/// Removes the tokens that pair the state directory with its log, for a release that does not know them.
pub(super) fn unpair(state: &Path, log: &Path) -> Result<(), DataDirError> {
    // The log's file goes first: a log without a token fits any member, but a member without a token fits no log that has one.
    for (directory, files) in [(log, owners(log)), (state, pairings(state))] {
        for file in files {
            fs::remove_file(&file).map_err(|source| io_error("remove", &file, source))?;
            sync(directory)?;
        }
    }
    Ok(())
}

/// Whether the member in `state` has a token, and so has had a log.
pub(crate) fn has_had_log(state: &Path) -> bool {
    !pairings(state).is_empty()
}

/// Whether the directory `log` belongs to the member in `state`: each has one token file, and their tokens match. During a
/// renewal, the member's token is `OLD-NEW`, and either part matches.
pub(crate) fn is_paired(state: &Path, log: &Path) -> bool {
    match (&pairings(state)[..], &owners(log)[..]) {
        ([pairing], [owner]) => token(pairing).split('-').any(|it| it == token(owner)),
        _ => false,
    }
}

/// Whether the log in the directory `log` was last used with the data directory `data_dir`.
pub(crate) fn is_from(log: &Path, data_dir: &Path) -> bool {
    let line = path_line(data_dir);
    owners(log).iter().any(|owner| fs::read(owner).is_ok_and(|found| found.ends_with(&line)))
}

/// Checks that the directory `log` can take a new log: fails if it has one that was not last used with `data_dir`.
pub(crate) fn check_free(log: &Path, data_dir: &Path) -> Result<(), DataDirError> {
    if has_log(log) && !is_from(log, data_dir) {
        return Err(DataDirError::LogWithoutIdentity(log.to_owned()));
    }
    Ok(())
}

/// Checks that the log in the directory `log` belongs to the files in `state`. A log without a token is accepted: an earlier
/// release wrote it, or the operator moved its segments.
///
/// # Errors
/// The tokens differ, or one of the directories has several.
pub fn check(state: &Path, log: &Path) -> Result<(), DataDirError> {
    let mut owners = owners(log);
    for files in [&pairings(state), &owners] {
        if let [first, second, ..] = &files[..] {
            return Err(DataDirError::Overlaid { first: first.clone(), second: second.clone() });
        }
    }
    match owners.pop() {
        Some(owner) if has_log(log) && !is_paired(state, log) => {
            Err(DataDirError::OtherLog { owner, state: state.to_owned() })
        }
        _ => Ok(()),
    }
}
