//! Pairs a member's log with its other files, so that a start detects files of two members,
//! timelines or times.
//!
//! Both directories have a random token in the name of a file: `paired-TOKEN` in the state
//! directory, and `urd-TOKEN.wal` beside the log. The ids cannot serve as the token: a restored
//! member may have the former ones. Each start renames both files to a new token. So two copies of
//! a member that have run separately do not match, and `--force-new-cluster` needs no separate
//! step.
//!
//! The token is in the names because a copy that is laid over a directory replaces contents, and
//! removes no name. Then the directory has two tokens. Besides, a rename needs no free space.
//!
//! The file beside the log has the path of the data directory. Its suffix makes etcd see a log
//! there: an etcd that finds none deletes the directory.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::files::{names, sync_path};
use urd_base::random;
use urd_wal::{OWNER_PREFIX, OWNER_SUFFIX, is_owner_file};

use super::error::{DataDirError, io_error};
use super::files::{LEFTOVERS, has_log, sync};

/// The state directory's file is `paired-TOKEN`, and `paired-OLD-NEW` while the log's file is
/// renamed.
const STATE_TOKEN_PREFIX: &str = "paired-";

fn log_token_files(log: &Path) -> Vec<PathBuf> {
    sorted_files(log, is_owner_file)
}

fn state_token_files(state_dir: &Path) -> Vec<PathBuf> {
    sorted_files(state_dir, |name| name.starts_with(STATE_TOKEN_PREFIX))
}

fn sorted_files(directory: &Path, is_wanted: fn(&str) -> bool) -> Vec<PathBuf> {
    let wanted = names(directory).filter(|name| is_wanted(name));
    let mut found: Vec<PathBuf> = wanted.map(|name| directory.join(name)).collect();
    found.sort_unstable();
    found
}

/// During a renewal, the state directory's token is `OLD-NEW`.
fn token_of(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let log_token = name.strip_prefix(OWNER_PREFIX).and_then(|it| it.strip_suffix(OWNER_SUFFIX));
    log_token.or(name.strip_prefix(STATE_TOKEN_PREFIX)).unwrap_or_default().to_owned()
}

/// The last line of a log's token file, which names the log's data directory: a line feed and the
/// absolute path of `data_dir`.
fn path_line(data_dir: &Path) -> Vec<u8> {
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    // Collect the components to drop a trailing slash, so that `dir` and `dir/` compare equal.
    let path = path.components().collect::<PathBuf>().into_os_string();
    [b"\n", path.as_encoded_bytes()].concat()
}

/// Gives both directories a new token. They still match after a crash at any step.
pub fn renew_token(state_dir: &Path, log: &Path, data_dir: &Path) -> Result<(), DataDirError> {
    let failed = |source| io_error("get a random number for", state_dir, source);
    let new_token = format!("{:016x}", random::unpredictable().map_err(failed)?);
    let old_log_file = log_token_files(log).pop();
    let old_token = old_log_file.as_deref().map(token_of).unwrap_or_default();

    // While the log's file is renamed, the state directory's file has both tokens.
    let transitional_file = state_dir.join(format!("{STATE_TOKEN_PREFIX}{old_token}-{new_token}"));
    rename_or_create(state_token_files(state_dir).pop(), &transitional_file)?;
    let new_log_file = log.join(format!("{OWNER_PREFIX}{new_token}{OWNER_SUFFIX}"));
    rename_or_create(old_log_file, &new_log_file)?;
    rename_or_create(
        Some(transitional_file),
        &state_dir.join(format!("{STATE_TOKEN_PREFIX}{new_token}")),
    )?;

    // The log's file names the data directory, so that a start recognizes the log after the state
    // directory is lost.
    let contents = [b"Urd's log, of the data directory", &path_line(data_dir)[..]].concat();
    if fs::read(&new_log_file).is_ok_and(|found| found == contents) {
        return Ok(());
    }
    let written = fs::write(&new_log_file, contents).and_then(|()| sync_path(&new_log_file));
    written.map_err(|source| io_error("write", &new_log_file, source))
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

/// How the tokens of a state directory and of a log's directory relate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pairing {
    /// The member has had no log yet, or its files are older than the tokens.
    NoTokens,
    /// The log is missing, or the operator has moved only its segments.
    OnlyMember,
    Matching,
    /// The log's token file is of another member, restore or start.
    Foreign(PathBuf),
    /// Both directories have the tokens of the same starts. These files are all but one pair.
    WholeCopies(Vec<PathBuf>),
    /// One directory has several tokens, and this one has no partner in the other.
    PartialCopy(PathBuf),
}

pub(crate) fn pairing(state_dir: &Path, log: &Path) -> Pairing {
    let state_files = state_token_files(state_dir);
    let log_files = log_token_files(log);
    let second_token = match (&state_files[..], &log_files[..]) {
        ([], []) => return Pairing::NoTokens,
        ([_], []) => return Pairing::OnlyMember,
        ([state_file], [log_file]) if are_pair(state_file, log_file) => return Pairing::Matching,
        ([] | [_], [log_file]) => return Pairing::Foreign(log_file.clone()),
        ([_, second, ..], _) | (_, [_, second, ..]) => second,
    };
    // An interrupted start may have moved one file of a pair aside already.
    let all_of_state =
        [state_token_files(&state_dir.join(LEFTOVERS)), state_files.clone()].concat();
    let all_of_log = [log_token_files(&log.join(LEFTOVERS)), log_files.clone()].concat();
    let unpaired = state_files
        .iter()
        .find(|own| !all_of_log.iter().any(|it| are_pair(own, it)))
        .or(log_files.iter().find(|own| !all_of_state.iter().any(|it| are_pair(it, own))));
    let kept_pair = state_files
        .iter()
        .find_map(|own| Some([own, log_files.iter().find(|it| are_pair(own, it))?]));
    // Among several whole copies, the token of an interrupted refresh is only another leftover. The
    // caller still checks that checkpoint and log fit together.
    let has_partner = |own: &PathBuf| all_of_state.iter().any(|it| are_pair(it, own));
    let are_logs_whole = log_files.len() > 1 && log_files.iter().all(has_partner);
    match kept_pair {
        Some(kept) if unpaired.is_none() || are_logs_whole => {
            let surplus = state_files.iter().chain(&log_files).filter(|it| !kept.contains(it));
            Pairing::WholeCopies(surplus.cloned().collect())
        }
        _ => Pairing::PartialCopy(unpaired.unwrap_or(second_token).clone()),
    }
}

/// A renewal cannot be atomic, so either half of `OLD-NEW` counts.
fn are_pair(state_file: &Path, log_file: &Path) -> bool {
    token_of(state_file).split('-').any(|it| it == token_of(log_file))
}

pub(crate) fn is_log_of_member(state_dir: &Path, log: &Path) -> bool {
    pairing(state_dir, log) == Pairing::Matching
}

/// Whether the log in the directory `log` was last used with the data directory `data_dir`.
pub(crate) fn was_used_with(log: &Path, data_dir: &Path) -> bool {
    // The log's token file ends with that path. `line` begins with a line feed, so `/data` does not
    // match `/mnt/data`.
    let line = path_line(data_dir);
    log_token_files(log)
        .iter()
        .any(|owner| fs::read(owner).is_ok_and(|found| found.ends_with(&line)))
}

/// Checks that the directory `log` can take a new log: fails if it has one that was not last used
/// with `data_dir`.
pub(crate) fn check_no_foreign_log(log: &Path, data_dir: &Path) -> Result<(), DataDirError> {
    if has_log(log) && !was_used_with(log, data_dir) {
        return Err(DataDirError::LogWithoutIdentity(log.to_owned()));
    }
    Ok(())
}
