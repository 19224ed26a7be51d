//! `--force-new-cluster` acts only at the first of consecutive starts that have the flag.
//!
//! A flag that was left in a unit file would otherwise discard the writes that the other members
//! have taken while this one was down. It would also split a restored cluster, so a restore of
//! several members creates their directories with the flag spent.

use std::path::Path;

use crate::data_dir::{self, DataDirError, io_error};

/// The marker in the state directory that says that the next start must ignore the flag.
const MARKER: &str = "forced";

/// Whether a start that has the flag must ignore it.
pub(crate) fn is_spent(state_dir: &Path) -> bool {
    let is_spent = state_dir.join(MARKER).exists();
    if is_spent {
        tracing::warn!(
            "ignoring --force-new-cluster, because the last startup had it too, or the data have \
             just been restored: remove the flag. To force the cluster, start this member once \
             without it, and then with it"
        );
    }
    is_spent
}

/// Call it once the flag has had its effect, and before the member runs raft.
pub fn spend(state_dir: &Path) -> Result<(), DataDirError> {
    if state_dir.join(MARKER).exists() { Ok(()) } else { data_dir::replace(state_dir, MARKER, b"") }
}

/// Call it at a start without the flag.
pub(crate) fn rearm(state_dir: &Path) -> Result<(), DataDirError> {
    let marker = state_dir.join(MARKER);
    if !marker.exists() {
        return Ok(());
    }
    std::fs::remove_file(&marker).map_err(|source| io_error("remove", &marker, source))?;
    data_dir::sync(state_dir)
}
