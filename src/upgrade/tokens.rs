//! The token that pairs a log with its member. Release 0.2.0 has it in the contents of `log-token`
//! and `.owner`, and later ones in the names `paired-TOKEN` and `urd-TOKEN.wal`. So a rename
//! converts either file.

use std::fs;
use std::path::{Path, PathBuf};

use urd_base::files::names;
use urd_wal::{OWNER_PREFIX, OWNER_SUFFIX};

use crate::error::UpgradeError;
use crate::files::rename;
use crate::paths::{default_log_dir, has_log, has_member, inner_log_dir, state_dir};

const STATE_TOKEN_FILE: &str = "log-token";
const LOG_TOKEN_FILE: &str = ".owner";

fn read_token(file: &Path) -> Option<String> {
    let contents = fs::read(file).ok()?;
    let hex_digits = contents.iter().take_while(|byte| byte.is_ascii_hexdigit());
    Some(hex_digits.take(16).copied().map(char::from).collect())
}

/// Whether `log` has an old token file with the token of `state_dir`. An interrupted start may have
/// renamed the latter already, also to `paired-OLD-NEW`.
pub(crate) fn is_pair(state_dir: &Path, log: &Path) -> bool {
    let Some(token) = read_token(&log.join(LOG_TOKEN_FILE)) else { return false };
    let has_token = |name: String| {
        name.strip_prefix("paired-").is_some_and(|it| it.split('-').any(|half| half == token))
    };
    read_token(&state_dir.join(STATE_TOKEN_FILE)).as_ref() == Some(&token)
        || names(state_dir).any(has_token)
}

/// Fails if `log` has segments, and an old token file of another member than that in `state_dir`.
pub fn check_log_owner(state_dir: &Path, log: &Path) -> Result<(), UpgradeError> {
    let owner = log.join(LOG_TOKEN_FILE);
    if owner.exists() && has_log(log) && !is_pair(state_dir, log) {
        return Err(UpgradeError::OtherLog { owner, state: state_dir.to_owned() });
    }
    Ok(())
}

/// Converts the token file in `log`, unless it marks the log of another data directory, whose
/// member may still need it.
pub fn convert_log_token(data_dir: &Path, log: &Path) -> Result<(), UpgradeError> {
    let file = log.join(LOG_TOKEN_FILE);
    let Some(token) = read_token(&file) else { return Ok(()) };
    if !has_log(log) || is_pair(&state_dir(data_dir), log) || names_data_dir(&file, data_dir) {
        rename(&file, &log.join(format!("{OWNER_PREFIX}{token}{OWNER_SUFFIX}")))?;
    }
    Ok(())
}

/// The last line of a log's token file is the absolute path of its data directory.
fn names_data_dir(file: &Path, data_dir: &Path) -> bool {
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let path = path.components().collect::<PathBuf>().into_os_string();
    let line = [b"\n", path.as_encoded_bytes()].concat();
    fs::read(file).is_ok_and(|found| found.ends_with(&line))
}

pub(crate) fn convert(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), UpgradeError> {
    let state = state_dir(data_dir);
    let (inner_log, default_log) = (inner_log_dir(&state), default_log_dir(data_dir));
    for log in [&*inner_log, &*default_log].into_iter().chain(wal_dir) {
        convert_log_token(data_dir, log)?;
    }
    let file = state.join(STATE_TOKEN_FILE);
    if let Some(token) = read_token(&file) {
        rename(&file, &state.join(format!("paired-{token}")))?;
    }
    if !has_member(&state) {
        return Ok(());
    }
    // The start would take a log that has kept its old token file for one without an owner.
    let own_log = if inner_log.exists() { &inner_log } else { &default_log };
    check_log_owner(&state, wal_dir.unwrap_or(own_log))
}
