//! The flags of the archive for point-in-time restores.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use urd_archive_settings::{BucketAddress, Recipients, RestoreTarget, UtcTime};
use urd_base::ids::Revision;
use urd_settings::values;

use super::failure::ConfigFailure;
use super::settings::FlagValues;

/// Minimum of `--archive-interval`, since the archive file written in each interval costs a disk
/// flush.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    pub destination: Destination,
    /// `--archive-interval`: how often log entries are written to the archive.
    pub interval: Duration,
    /// `--archive-retention`: how far back the archive can restore; zero means no limit.
    pub retention: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// `--archive-dir`.
    Directory(PathBuf),
    /// `--archive-url`, encrypted to the public keys in `--archive-recipient`, if any.
    Bucket(BucketAddress, Recipients),
}

/// Writes the directory or the URL, in the form that `urdutl` accepts.
impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Bucket(address, _) => address.fmt(f),
        }
    }
}

/// The backup from which a first start takes its data (`--restore-from`), and its private key
/// (`--restore-identity`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// An archive's directory or URL, or a snapshot file.
    pub location: String,
    pub identity: Option<PathBuf>,
    /// `--restore-timeline`: the name of the timeline to restore. `None` for the archive's default.
    pub timeline: Option<String>,
    pub target: RestoreTarget,
}

pub(super) fn read_restore(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Option<Restore>, ConfigFailure> {
    let has_discovery = settings.is_set_and_not_empty("discovery-srv")
        || settings.is_set_and_not_empty("discovery-token");
    let backup_location = settings.read_optional("restore-from", |text| match text {
        _ if has_discovery => {
            Err("it needs --initial-cluster, and cannot be used with discovery".to_owned())
        }
        _ if BucketAddress::is_url(text) => BucketAddress::parse(text).map(|url| url.to_string()),
        _ => Ok(text.to_owned()),
    })?;
    if backup_location.is_none() {
        settings.warn_no_effect_without(
            &["restore-identity", "restore-timeline", "restore-to"],
            "restore-from",
            warnings,
        );
    }
    let timeline = settings.read_optional("restore-timeline", |text| Ok(text.to_owned()))?;
    let target = settings
        .read_optional("restore-to", parse_restore_target)?
        .unwrap_or(RestoreTarget::Newest);
    let identity = settings.path("restore-identity");
    Ok(backup_location.map(|location| Restore { location, identity, timeline, target }))
}

fn parse_restore_target(text: &str) -> Result<RestoreTarget, String> {
    if let Ok(revision @ 1..) = text.parse() {
        return Ok(RestoreTarget::Revision(Revision(revision)));
    }
    let time = UtcTime::parse(text).map(RestoreTarget::Time);
    time.map_err(|_| "write a revision, or a time like 2026-03-01T12:00:00Z".to_owned())
}

pub(super) fn build(
    settings: &FlagValues,
    warnings: &mut Vec<String>,
) -> Result<Option<Archive>, ConfigFailure> {
    let interval =
        settings.read("archive-interval", |text| match values::duration_with_days(text)? {
            interval if interval >= INTERVAL_MIN => Ok(interval),
            _ => Err("must be at least 100ms".to_owned()),
        })?;
    let retention = settings.read("archive-retention", values::duration_with_days)?;
    let directory = settings.path("archive-dir");
    let bucket = settings.read_optional("archive-url", |text| match directory {
        Some(_) => Err("a member can have only one archive: remove --archive-dir".to_owned()),
        None => BucketAddress::parse(text),
    })?;
    let recipients = settings.read("archive-recipient", |text| {
        match Recipients::parse(&values::list(text))? {
            public_keys if public_keys.is_empty() || directory.is_none() => Ok(public_keys),
            _ => Err("only the archive of --archive-url can be encrypted".to_owned()),
        }
    })?;
    let destination = match (bucket, directory) {
        (Some(bucket), _) => {
            if recipients.is_empty() {
                warnings.push(
                    "the archive is not encrypted: --archive-recipient takes a public key"
                        .to_owned(),
                );
            }
            Destination::Bucket(bucket, recipients)
        }
        (None, Some(directory)) => Destination::Directory(directory),
        (None, None) => {
            settings.warn_no_effect_without(
                &["archive-interval", "archive-retention"],
                "archive-dir",
                warnings,
            );
            return Ok(None);
        }
    };
    Ok(Some(Archive { destination, interval, retention }))
}
