//! The flags that let a supervisor such as Kubernetes recover members without an operator.

use std::path::PathBuf;

use urd_settings::values;

use super::failure::ConfigFailure;
use super::settings::FlagValues;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unattended {
    /// `--reset-when-removed`: a removed member moves its data aside, so that it can be added
    /// again.
    pub resets_when_removed: bool,
    /// `--survivor-file`: a file that may name the member which forces a new cluster.
    pub survivor_file: Option<PathBuf>,
    /// `--require-empty-archive`: refuse to bootstrap an empty cluster while the archive has a
    /// backup.
    pub requires_empty_archive: bool,
}

pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Unattended, ConfigFailure> {
    Ok(Unattended {
        resets_when_removed: resets_when_removed(settings, warnings)?,
        survivor_file: settings.path("survivor-file"),
        requires_empty_archive: settings.read("require-empty-archive", values::boolean)?,
    })
}

/// A reset only clears `--data-dir`, so the flag is ignored with `--wal-dir`.
fn resets_when_removed(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<bool, ConfigFailure> {
    let has_auto_rejoin = settings.read("auto-rejoin", values::boolean)?;
    let resets = settings.read("reset-when-removed", |text| match values::boolean(text)? {
        true if !has_auto_rejoin => {
            Err("it needs --auto-rejoin, so that the empty member waits to be added".to_owned())
        }
        resets => Ok(resets),
    })?;
    if resets && settings.path("wal-dir").is_some() {
        warnings.push("--reset-when-removed has no effect with --wal-dir".to_owned());
        return Ok(false);
    }
    Ok(resets)
}
