//! The commands of `urdutl archive`, and `urdutl restore`, which creates a data directory as of a
//! revision or a time.
//!
//! The member may continue to archive meanwhile: files with their final names are complete.

use std::io::Write;
use std::path::PathBuf;

use futures_lite::future::block_on;
use urd_base::ids::Revision;
use urd_formats::archive::catalogue;
use urd_formats::archive::restore::{plan, restore};
use urd_formats::archive::{ArchiveSource, UtcTime};
use urd_start::new_member::NewMember;
use urd_wal::disk::plain::PlainDisk;

use crate::archive_list::print_ranges;
use crate::archive_location::{ArchiveArgs, open_archive, warn_of_skipped};
use crate::failure::{Failure, complain};
use crate::output::Format;
use crate::target::NewMemberArgs;
use crate::{archive_log, archive_verify};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    List(ListArgs),
    Log(archive_log::Args),
    Verify(archive_verify::Args),
}

/// Print the revisions and times that can be restored from an archive
///
/// Each line is a range without a gap. A gap has missing entries, for example because the archive's
/// disk was full, or because the member was down and got a snapshot from the others. If the archive
/// has several timelines or a branch, a line before the ranges names each timeline. The exit code
/// is 1 if a file in a directory is truncated, or if the newest state cannot be restored because a
/// file is missing or in cold storage.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    location: ArchiveArgs,
}

/// Create a member's data directory from an archive, as of any revision or time
///
/// Run this once for each member of the new cluster, with the same archive, revision or time,
/// --initial-cluster and token. The members of the old cluster are removed. Revisions, leases,
/// users, roles and v2 keys are kept.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The archive: a member's --archive-dir or a copy of it, or the cluster's --archive-url
    #[arg(long, value_name = "DIR|URL")]
    archive: PathBuf,
    /// A file with the private key that decrypts the archive, in the format of the tool `age`
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// The timeline to restore, as `urdutl archive list` names it [default: the newest descendant]
    #[arg(long, value_name = "NAME")]
    timeline: Option<String>,
    /// Restore the state at this revision [default: the newest state]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// Restore the state at this time, like 2026-03-01T12:00:00Z [default: the newest state]
    #[arg(long, value_name = "TIME", value_parser = UtcTime::parse, conflicts_with = "to_revision")]
    to_time: Option<UtcTime>,
    /// Only print the revisions and times that can be restored
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    target: NewMemberArgs,
}

pub(crate) fn run(command: &Command, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    match command {
        Command::List(args) => print_ranges(&args.location.open()?, format, out),
        Command::Log(args) => archive_log::run(args, format, out),
        Command::Verify(args) => archive_verify::run(args, out),
    }
}

pub(crate) fn run_restore(args: &RestoreArgs, out: &mut impl Write) -> Result<(), Failure> {
    let archive =
        open_archive(&args.archive, args.identity.as_deref())?.with_timeline(args.timeline.clone());
    if args.list {
        return print_ranges(&archive, Format::Simple, out);
    }
    let restore_point = restore_target(&archive, args.to_revision, args.to_time)?;
    // Check that the archive has the revision or time before any directory is created.
    plan(&archive, restore_point)?;
    warn_of_skipped(&archive);
    let target = args.target.resolve()?;
    let data_dir = target.data_dir.display().to_string();
    // The directory is built in a temporary place, and `finish` moves it to `--data-dir`.
    let member = NewMember::begin(target)?;
    let engine_dir = member.engine_dir();
    let disk = PlainDisk::open(&engine_dir)
        .map_err(|error| Failure::Unusable(format!("open {}: {error}", engine_dir.display())))?;
    let restored = block_on(restore(&archive, restore_point, disk))?;
    let revision = restored.moment.revision;
    let time = restored.moment.time;
    let keys = restored.store.view().live_keys();
    member.finish(restored.store)?;
    Ok(writeln!(out, "restored revision {revision} of {time} with {keys} keys to {data_dir}")?)
}

pub(crate) fn restore_target(
    archive: &ArchiveSource,
    revision: Option<i64>,
    time: Option<UtcTime>,
) -> Result<catalogue::RestoreTarget, Failure> {
    Ok(match (revision, time) {
        (Some(revision), _) => catalogue::RestoreTarget::Revision(Revision(revision)),
        (None, Some(time)) => catalogue::RestoreTarget::Time(check_time(archive, time)?),
        (None, None) => catalogue::RestoreTarget::Newest,
    })
}

/// Refuses a time in the future, and warns of one after the end of the archive.
fn check_time(archive: &ArchiveSource, time: UtcTime) -> Result<UtcTime, Failure> {
    if time > UtcTime::now() {
        return Err(Failure::Unusable(format!("the time {time} is in the future")));
    }
    if let Some(end) = archive.newest_span().map(|span| span.end().time)
        && end < time
        // Warn only if this time can be restored.
        && plan(archive, catalogue::RestoreTarget::Time(time)).is_ok()
    {
        complain(&format!("warning: the archive ends at {end}: restoring its newest state"));
    }
    Ok(time)
}
