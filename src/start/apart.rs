//! Keeps a member stopped once its carrier has found the majority on copies from before a switch.
//!
//! If it kept running, a later loss of quorum could bring both histories under one program.

use std::path::PathBuf;

use urd_base::files::remove_if_present;
use urd_config::{Config, snap_dir};

use crate::data_dir::replace;
use crate::error::RunError;

/// In `member/snap`, so that it goes away with the data.
const MARKER: &str = ".apart";

fn marker(config: &Config) -> PathBuf {
    snap_dir(&config.data_dir).join(MARKER)
}

pub(super) fn record(config: &Config) {
    if let Err(error) = replace(&snap_dir(&config.data_dir), MARKER, &[]) {
        tracing::warn!("{error}");
    }
}

pub(super) fn refusal(config: &Config) -> RunError {
    RunError::Apart(marker(config))
}

/// Fails if the member is marked, unless the operator forces a cluster with its data.
pub(super) fn check(config: &Config) -> Result<(), RunError> {
    let is_apart = marker(config).exists() && !config.force_new_cluster;
    if is_apart { Err(refusal(config)) } else { Ok(()) }
}

/// Call this once nothing can refuse `--force-new-cluster` any more.
pub(super) fn clear(config: &Config) {
    remove_if_present(&marker(config)).ok();
}
