//! `--survivor-file`: `--force-new-cluster` for members that all have the same flags, and that a supervisor restarts.
//!
//! A member that the file names ends if it has no leader, and its next start forces a new cluster. The name counts once. As soon
//! as the member has forced a cluster or has a leader, it records that the name is spent, until the file names it no longer. So a
//! name that stays in the file cannot split the cluster at a later fault.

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
const NAME_USED_FILE: &str = "survived";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A named member ends after so many checks in a row without a leader. An election takes less.
const CHECKS_WITHOUT_LEADER_MAX: u32 = 5;

/// Whether an operator has written this member's name into `--survivor-file`, to let it continue the cluster alone. `None`
/// without that flag, or if the file exists and cannot be read.
fn file_names_this_member(config: &Config) -> Option<bool> {
    let text = if_present(fs::read_to_string(config.unattended.survivor_file.as_ref()?)).ok()?;
    Some(text.is_some_and(|text| text.trim() == config.name))
}

/// Whether a start must force a new cluster: `--survivor-file` is readable and names this member. The name counts only until the
/// cluster has a majority again, which `NAME_USED_FILE` records.
pub fn must_force_new_cluster(config: &Config) -> bool {
    file_names_this_member(config) == Some(true)
        && !config.state_dir().join(NAME_USED_FILE).exists()
}

/// Records that this member's name in `--survivor-file` must not force a new cluster any more. Otherwise, in a later partition,
/// this member would go on alone beside the majority.
pub fn mark_name_used(config: &Config) {
    match data_dir::replace(&config.state_dir(), NAME_USED_FILE, b"") {
        Ok(()) => tracing::warn!(
            "the name of this member in --survivor-file has no further effect, until it is removed and written again"
        ),
        Err(error) => {
            tracing::error!("{error}: remove the name of this member from --survivor-file")
        }
    }
}

/// Starts a thread that reads `--survivor-file`. If the file names this member and there is no leader for some seconds, the
/// thread stops the member, whose next start forces a new cluster. Once there is a leader, the name is spent: it has no effect. A
/// start that already forces a new cluster is not stopped before its first leader.
pub(crate) fn watch(
    config: &Config,
    publication: &Arc<Publication>,
    stop: &Stop,
) -> io::Result<()> {
    let Some(file) = &config.unattended.survivor_file else { return Ok(()) };
    if let Err(error) = if_present(fs::read_to_string(file)) {
        tracing::warn!(file = %file.display(), %error, "cannot read --survivor-file");
    }
    let config = config.clone();
    let publication = Arc::clone(publication);
    let stop = stop.clone();
    let watch = move || {
        let mut checks = Checks { named_without_leader: 0, is_forcing: config.force_new_cluster };
        while !stop.must_stop() {
            thread::sleep(CHECK_INTERVAL);
            if checks.run(&config, publication.load().leader.is_some()) {
                stop.request();
            }
        }
    };
    urd_base::thread::spawn("urd-survivor", watch).map(drop)
}

/// The state of the periodic checks of `--survivor-file`.
struct Checks {
    /// The checks in a row at which the file has named this member, and there was no leader.
    named_without_leader: u32,
    /// This start forces a new cluster, and has had no leader yet.
    is_forcing: bool,
}

impl Checks {
    /// Reads `--survivor-file`, and returns whether the member must stop, so that its next start forces a new cluster. If the
    /// file names a member that has a leader, a marker file makes the name ineffective until it is removed.
    fn run(&mut self, config: &Config, has_leader: bool) -> bool {
        if file_names_this_member(config) == Some(false) {
            // Usually there is no marker to remove.
            fs::remove_file(config.state_dir().join(NAME_USED_FILE)).ok();
        }
        let is_named = must_force_new_cluster(config);
        if is_named && has_leader {
            mark_name_used(config);
        }
        self.named_without_leader =
            if is_named && !has_leader { self.named_without_leader + 1 } else { 0 };
        // A start that forces a new cluster may take long to open its data, so it is not stopped before its first leader.
        self.is_forcing &= !has_leader;
        self.named_without_leader >= CHECKS_WITHOUT_LEADER_MAX && !self.is_forcing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forced_start_obeys_the_file_once_it_has_had_a_leader() {
        for had_leader in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("survivor");
            let mut config = Config { data_dir: directory.path().to_owned(), ..Config::default() };
            config.unattended.survivor_file = Some(file.clone());
            let mut checks = Checks { named_without_leader: 0, is_forcing: true };
            assert!(!checks.run(&config, had_leader));
            fs::write(file, &config.name).unwrap();
            let stops = (0..CHECKS_WITHOUT_LEADER_MAX).any(|_| checks.run(&config, false));
            assert_eq!(stops, had_leader);
        }
    }
}
