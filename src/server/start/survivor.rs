//! `--survivor-file`: `--force-new-cluster` for members that all have the same flags, and that a supervisor restarts.
//!
//! A member that the file names ends if it has no leader, and its next start forces a new cluster. The name counts once. As soon
//! as the member has a leader, it records that the name is spent, until the file names it no longer. So a name that stays in the
//! file cannot split the cluster at a later fault.

use std::fs;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use urd_api::shard::Publication;
use urd_base::files::if_present;
use urd_config::Config;
use urd_system::stop::Stop;

use crate::data_dir;

/// The file in the state directory that records that the name is spent.
const SPENT: &str = "survived";
const INTERVAL: Duration = Duration::from_secs(1);
/// A named member ends after so many looks in a row without a leader. An election takes less.
const LOOKS_WITHOUT_LEADER: u32 = 5;

/// Whether the file names this member. `None` if it cannot be read.
fn is_named(config: &Config) -> Option<bool> {
    let text = if_present(fs::read_to_string(config.unattended.survivor_file.as_ref()?)).ok()?;
    Some(text.is_some_and(|text| text.trim() == config.name))
}

/// Whether a start must force a new cluster.
pub(super) fn is_due(config: &Config) -> bool {
    is_named(config) == Some(true) && !config.state_dir().join(SPENT).exists()
}

/// Records that `--survivor-file` has had its one effect, so that a name which stays in it cannot split the cluster later.
pub(super) fn spend(config: &Config) {
    match data_dir::replace(&config.state_dir(), SPENT, b"") {
        Ok(()) => tracing::warn!(
            "--survivor-file names this member, and the cluster has a leader: the name has no further effect"
        ),
        Err(error) => {
            tracing::error!("{error}: remove the name of this member from --survivor-file")
        }
    }
}

/// Starts a thread that reads `--survivor-file`. If the file names this member and there is no leader for some seconds, the
/// thread stops the member, whose next start forces a new cluster. Once there is a leader, the name is spent: it has no effect.
pub(super) fn watch(
    config: &Config,
    publication: &Arc<Publication>,
    stop: &Stop,
) -> io::Result<()> {
    let Some(file) = &config.unattended.survivor_file else { return Ok(()) };
    if is_named(config).is_none() {
        tracing::warn!(?file, "cannot read --survivor-file");
    }
    let config = config.clone();
    let publication = Arc::clone(publication);
    let stop = stop.clone();
    let watch = move || {
        let mut looks = 0;
        // A start that forces a new cluster may take long to open its data.
        let mut is_forcing = config.force_new_cluster;
        while !stop.is_set() {
            thread::sleep(INTERVAL);
            if is_named(&config) == Some(false) {
                // The file is usually missing.
                fs::remove_file(config.state_dir().join(SPENT)).ok();
            }
            looks = if is_due(&config) { looks + 1 } else { 0 };
            if looks > 0 && publication.load().leader.is_some() {
                spend(&config);
                looks = 0;
                is_forcing = false;
            } else if looks >= LOOKS_WITHOUT_LEADER && !is_forcing {
                stop.request();
            }
        }
    };
    urd_base::thread::spawn("urd-survivor", watch).map(drop)
}
