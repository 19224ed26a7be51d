//! The flags of the archive for point-in-time restores.

use std::path::PathBuf;
use std::time::Duration;

use super::failure::Failure;
use super::settings::Settings;
use super::values;

/// Minimum of `--archive-interval`: each file needs a flush of the disk.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Settings of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    /// `--archive-dir`.
    pub directory: PathBuf,
    /// `--archive-interval`.
    pub interval: Duration,
    /// `--archive-retention`; zero means no limit.
    pub retention: Duration,
}

impl Archive {
    /// The archive, as `urdutl` takes it.
    pub fn place(&self) -> String {
        self.directory.display().to_string()
    }
}

pub(super) fn build(
    settings: &Settings,
    warnings: &mut Vec<String>,
) -> Result<Option<Archive>, Failure> {
    let interval =
        settings.read("archive-interval", |text| match values::duration_with_days(text)? {
            interval if interval >= INTERVAL_MIN => Ok(interval),
            _ => Err("must be at least 100ms".to_owned()),
        })?;
    let retention = settings.read("archive-retention", values::duration_with_days)?;
    let Some(directory) = settings.path("archive-dir") else {
        for name in ["archive-interval", "archive-retention"] {
            settings.warn_without(name, "archive-dir", warnings);
        }
        return Ok(None);
    };
    Ok(Some(Archive { directory, interval, retention }))
}
