//! `urdutl archive log`: the changes of keys in an archive, with their revisions and times.

use std::ffi::OsString;
use std::fs::Permissions;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures_lite::future::block_on;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use tempfile::TempDir;
use urd_base::go::quote;
use urd_base::ids::Revision;
use urd_formats::archive::catalogue::{NotArchived, RestorableSpan};
use urd_formats::archive::changes::{ChangeWindow, for_each_change};
use urd_formats::archive::restore::check_files;
use urd_formats::archive::{ArchiveSource, UtcTime};
use urd_store::StoredVersion;
use urd_wal::disk::plain::PlainDisk;

use crate::archive_location::{ArchiveArgs, warn_of_skipped};
use crate::failure::{Failure, complain};
use crate::output::Format;

/// Print the changes of keys in an archive, oldest first
///
/// Each line has the time, the revision, PUT or DELETE, and the key. With --write-out=json it is an
/// object, with the key and any value in base64. The command replays the archive in a temporary
/// directory, which needs space for a copy of the data; set TMPDIR to choose its location. The exit
/// code is 1 if a file is damaged or missing.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    location: ArchiveArgs,
    /// Print only the changes of this key [default: all keys]
    key: Option<OsString>,
    /// Print the changes of all keys that begin with KEY
    #[arg(long, requires = "key")]
    prefix: bool,
    /// The first revision to print
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    from_revision: Option<i64>,
    /// The last revision to print
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// Print only changes at or after this time, like 2026-03-01T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = UtcTime::parse)]
    from_time: Option<UtcTime>,
    /// Print only changes at or before this time
    #[arg(long, value_name = "TIME", value_parser = UtcTime::parse)]
    to_time: Option<UtcTime>,
    /// Print each value instead of its size
    #[arg(long)]
    values: bool,
}

pub(crate) fn run(args: &Args, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let window = args.requested_window()?;
    let archive = args.location.open()?;
    let spans = match archive.choice() {
        Err(NotArchived::Nothing) => Vec::new(),
        choice => choice.map_err(Failure::unusable)?.spans(),
    };
    warn_of_skipped(&archive);
    if spans.is_empty() {
        return Err(Failure::Unusable(format!(
            "{}: {}",
            args.location.archive.display(),
            NotArchived::Nothing
        )));
    }
    let scratch = create_scratch().map_err(scratch_failure)?;
    let mut previous_span = None::<&RestorableSpan>;
    for span in spans.iter().filter(|span| window.overlaps(span)) {
        let begin_revision = span.begin().revision;
        // Only the changes after a range's first snapshot are replayed, so earlier ones cannot be
        // printed.
        if previous_span.is_none()
            && begin_revision > Revision(1)
            && !window.begins_after(span.begin())
        {
            complain(&format!(
                "warning: the archive lacks the changes up to revision {begin_revision}"
            ));
        }
        if let Some(previous_span) = previous_span.replace(span) {
            out.flush()?;
            let end_revision = previous_span.end().revision;
            complain(&format!(
                "warning: the archive has a gap: it stops at revision {end_revision}, and resumes after revision {begin_revision}"
            ));
        }
        let directory = tempfile::tempdir_in(&scratch).map_err(scratch_failure)?;
        print_span(args, &archive, span, &window, directory.path(), format, out)?;
    }
    if previous_span.is_none() {
        complain("warning: the archive has no change in that range: see `urdutl archive list`");
    }
    Ok(check_files(&archive)?)
}

/// Creates a directory that is removed when it is dropped, and when a signal ends the program.
pub(crate) fn create_scratch() -> io::Result<TempDir> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    // Only the owner may enter the temporary directory, because the restored data may have secrets.
    let private = Permissions::from_mode(0o700);
    let scratch = tempfile::Builder::new().prefix("urdutl-log-").permissions(private).tempdir()?;
    let path = scratch.path().to_owned();
    std::thread::Builder::new().spawn(move || {
        if let Some(signal) = signals.forever().next() {
            // Try three times to remove the temporary directory: another thread may still be
            // replaying the archive into it.
            (0..3).any(|_| std::fs::remove_dir_all(&path).is_ok());
            emulate_default_handler(signal).ok();
        }
    })?;
    Ok(scratch)
}

pub(crate) fn scratch_failure(error: io::Error) -> Failure {
    let temp_dir = std::env::temp_dir();
    Failure::Unusable(format!("create a directory in {}: {error}; set TMPDIR", temp_dir.display()))
}

/// Replays `span` in the directory `scratch`, and prints the selected changes.
fn print_span(
    args: &Args,
    archive: &ArchiveSource,
    span: &RestorableSpan,
    window: &ChangeWindow,
    scratch: &Path,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let disk = PlainDisk::open(scratch).map_err(scratch_failure)?;
    let print = |time, change: StoredVersion<'_>| {
        if !args.selects_key(&change.key) {
            return ControlFlow::Continue(());
        }
        let line = if format == Format::Json {
            change_as_json(time, &change, args.values)
        } else {
            change_as_text(time, &change, args.values)
        };
        writeln!(out, "{line}").map_or_else(ControlFlow::Break, ControlFlow::Continue)
    };
    let write_error = block_on(for_each_change(archive, span, window, disk, print))?;
    write_error.map_or(Ok(()), |error| Err(error.into()))
}

impl Args {
    fn requested_window(&self) -> Result<ChangeWindow, Failure> {
        let first = self.from_revision.unwrap_or(1);
        let last = self.to_revision.unwrap_or(i64::MAX);
        let times = self.from_time.unwrap_or_default()..=self.to_time.unwrap_or(UtcTime(u64::MAX));
        for (name, is_empty) in [("revision", first > last), ("time", times.is_empty())] {
            if is_empty {
                return Err(Failure::Arguments(format!("--from-{name} is after --to-{name}")));
            }
        }
        Ok(ChangeWindow { revisions: Revision(first)..=Revision(last), times })
    }

    fn selects_key(&self, key: &[u8]) -> bool {
        let wanted = self.key.as_ref().map(|wanted| wanted.as_encoded_bytes());
        wanted
            .is_none_or(|wanted| if self.prefix { key.starts_with(wanted) } else { key == wanted })
    }
}

fn change_as_text(time: UtcTime, change: &StoredVersion<'_>, shows_values: bool) -> String {
    let revision = change.mod_revision;
    let key = quote(&change.key);
    match change.value.map(|record| record.value) {
        None => format!("{time} {revision} DELETE {key}"),
        Some(value) if shows_values => format!("{time} {revision} PUT {key} {}", value.with(quote)),
        Some(value) => format!("{time} {revision} PUT {key} ({} bytes)", value.len()),
    }
}

fn change_as_json(time: UtcTime, change: &StoredVersion<'_>, shows_values: bool) -> String {
    let mut object = json!({
        "time": time.to_string(),
        "revision": change.mod_revision.0,
        "type": if change.value.is_some() { "PUT" } else { "DELETE" },
        "key": BASE64_STANDARD.encode(&change.key),
    });
    if let Some(record) = change.value {
        object["bytes"] = record.value.len().into();
        object["lease"] = record.lease.0.into();
        if shows_values {
            object["value"] = record.value.with(|value| BASE64_STANDARD.encode(value)).into();
        }
    }
    object.to_string()
}
