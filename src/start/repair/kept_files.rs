//! Keeps a member's files for inspection before other data replace them.

use std::path::Path;
use std::{fs, io};

use urd_base::files;
use urd_config::Config;
use urd_engine::CHECKPOINT_FILE;
use urd_member::repair::marker::Marker;

use crate::data_dir::{self, IDENTITY};

/// Makes `kept_dir` a data directory without `--wal-dir`, which `urdutl` reads. A running member
/// reuses its log segments, so they are copied then. All else is hard-linked.
pub fn keep(config: &Config, kept_dir: &Path, is_running: bool) -> io::Result<()> {
    files::if_present(fs::remove_dir_all(kept_dir))?;
    let kept_state = urd_config::state_dir(kept_dir);
    let checkpoint = || files::if_present(fs::read(config.engine_dir().join(CHECKPOINT_FILE)));
    let before = checkpoint()?;
    duplicate(&config.engine_dir(), &urd_config::engine_dir(&kept_state), true)?;
    duplicate(&config.log_dir(), &urd_config::log_dir(kept_dir, None), !is_running)?;
    if checkpoint()? != before {
        return Err(io::Error::other("a checkpoint has changed the files meanwhile"));
    }
    let identity = kept_state.join(IDENTITY);
    fs::copy(config.state_dir().join(IDENTITY), &identity)?;
    let parent = files::parent(kept_dir);
    identity.ancestors().take_while(|it| it.starts_with(parent)).try_for_each(files::sync_path)
}

fn duplicate(from: &Path, to: &Path, may_link: bool) -> io::Result<()> {
    fs::create_dir_all(to)?;
    // Skip the repair marker, the spare segments (which have no entries) and the log's token file.
    let is_data = |name: &String| {
        name != Marker::Differs.file_name()
            && !name.ends_with(".spare")
            && !urd_wal::is_owner_file(name)
    };
    for name in data_dir::names(from).filter(is_data) {
        let (from, to) = (from.join(&name), to.join(&name));
        // A link fails if the log is on another file system.
        if !may_link || fs::hard_link(&from, &to).is_err() {
            fs::copy(&from, &to)?;
            files::sync_path(&to)?;
        }
    }
    files::sync_path(to)
}
