//! `urdutl snapshot`: prints the status of a backup, and creates members from it.

use std::io::Write;
use std::path::PathBuf;
use std::thread;

use urd_base::progress::Tracker;
use urd_formats::etcd::history::{self, Taken};
use urd_formats::etcd::snapshot::{DatabaseStatus, has_hash, verify};
use urd_formats::etcd::{EtcdFileError, restore};
use urd_start::new_member::{NewMember, NewMemberError};
use urd_tools::progress::ProgressLine;
use urd_tools::size::show_size;

use crate::backup::{self, MissingLog, file_failure};
use crate::failure::{Failure, complain};
use crate::output::{Format, Row};
use crate::target::NewMemberArgs;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Status(StatusArgs),
    Restore(RestoreArgs),
}

/// Print hash, revision, number of keys, size and format of a backup
///
/// The numbers are those of `etcdutl snapshot status` for the same file. The whole file is read and
/// compared with the SHA-256 at its end.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// The snapshot file
    file: PathBuf,
    /// Also print the origin and the timeline of the data, and the raft index at which the backup
    /// was taken
    #[arg(long)]
    history: bool,
}

/// Create a member's data directory from a backup
///
/// Run this once for each member of the new cluster, with the same backup, --initial-cluster and
/// --initial-cluster-token. The members of the old cluster are removed. Revisions, leases, users
/// and roles are kept.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// A snapshot file from Urd or from etcd 3.4 to 3.7
    file: PathBuf,
    #[command(flatten)]
    target: NewMemberArgs,
    /// Skip the integrity check. Required for a database copied from a data directory, which has no
    /// hash
    #[arg(long)]
    skip_hash_check: bool,
    /// Restore an Urd member even if its log is lost or unusable. This loses the writes since its
    /// last checkpoint, which may be all of its data
    #[arg(long)]
    without_log: bool,
    /// Add this to the newest revision, so that clients never see a revision from after the backup
    /// again
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    bump_revision: u64,
    /// Mark all restored revisions as compacted, so that watches from before the restore are
    /// canceled. Needs --bump-revision
    #[arg(long)]
    mark_compacted: bool,
    /// Ignored; long values are always compressed
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = urd_settings::values::boolean)]
    compress_values: Option<bool>,
    /// Ignored; accepted for compatibility with etcdutl
    #[arg(long, value_name = "BYTES")]
    initial_memory_map_size: Option<u64>,
}

pub(crate) fn run(command: &Command, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    match command {
        Command::Status(args) => print_status(args, format, out),
        Command::Restore(args) => restore_backup(args, out),
    }
}

fn print_status(args: &StatusArgs, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let to_failure = |error| file_failure(&args.file, error);
    let database = backup::open(&args.file, MissingLog::Refuse)?;
    let status = DatabaseStatus::of(&database).map_err(to_failure)?;
    let mut row = status_row(&status)?;
    if args.history {
        add_history(&mut row, Taken::read(&database).map_err(to_failure)?.as_ref());
    }
    row.print(format, out)?;
    if has_hash(&database) { verify(&database).map_err(to_failure) } else { Ok(()) }
}

/// A backup's status with etcdutl's headings and field names.
fn status_row(status: &DatabaseStatus) -> std::io::Result<Row> {
    let DatabaseStatus { hash, revision, total_key, total_size, version } = status;
    let columns = vec![
        ("HASH", format!("{hash:x}")),
        ("REVISION", revision.to_string()),
        ("TOTAL KEYS", total_key.to_string()),
        ("TOTAL SIZE", show_size(*total_size)),
        ("VERSION", version.clone()),
    ];
    let fields = vec![
        ("Hash", hash.to_string()),
        ("Revision", revision.to_string()),
        ("Keys", total_key.to_string()),
        ("Size", total_size.to_string()),
        ("Version", version.clone()),
    ];
    Ok(Row { columns, fields, json: serde_json::to_string(status)? })
}

/// The added fields are empty or 0 for a backup without a history.
fn add_history(row: &mut Row, taken_at: Option<&Taken>) {
    let origin = taken_at.map(|taken_at| taken_at.history.origin.to_string()).unwrap_or_default();
    let timeline =
        taken_at.map(|taken_at| taken_at.history.timeline.to_string()).unwrap_or_default();
    let index = taken_at.map_or(0, |taken_at| taken_at.index.0).to_string();
    // Append the fields to the JSON text: remove its closing brace, and add it again after them.
    let open_json = row.json.trim_end_matches('}');
    row.json =
        format!(r#"{open_json},"origin":"{origin}","timeline":"{timeline}","index":{index}}}"#);
    for (column, field, value) in [
        ("ORIGIN", "Origin", origin),
        ("TIMELINE", "Timeline", timeline),
        ("INDEX", "Index", index),
    ] {
        row.columns.push((column, value.clone()));
        row.fields.push((field, value));
    }
}

fn restore_backup(args: &RestoreArgs, out: &mut impl Write) -> Result<(), Failure> {
    if (args.bump_revision > 0) != args.mark_compacted {
        let text = "--mark-compacted and a --bump-revision above 0 must be used together";
        return Err(Failure::Arguments(text.to_owned()));
    }
    if args.initial_memory_map_size.is_some() {
        complain("warning: --initial-memory-map-size has no effect");
    }
    if args.compress_values == Some(false) {
        complain("warning: --compress-values=false has no effect; a restore always compresses");
    }
    let target = args.target.resolve()?;
    let data_dir = target.data_dir.display().to_string();
    let to_failure = |error| file_failure(&args.file, error);
    let missing_log = if args.without_log {
        MissingLog::Warn
    } else if args.skip_hash_check {
        MissingLog::RefuseForMember
    } else {
        MissingLog::Refuse
    };
    let database = backup::open(&args.file, missing_log)?;
    let checks_hash = !args.skip_hash_check;
    if checks_hash && !has_hash(&database) {
        return Err(to_failure(EtcdFileError::NoHash));
    }
    let member = NewMember::begin(target)?;
    let tracker = Tracker::default();
    let bar = ProgressLine::of_bytes(tracker.clone());
    // Verify the backup in a second thread, since hashing it takes about as long as building the
    // store.
    let (checked, store, written) = thread::scope(|scope| {
        let check = scope.spawn(|| if checks_hash { verify(&database) } else { database.check() });
        let store = member.build(|write| {
            restore::build_with_progress(&database, args.bump_revision, &tracker, write)
                .map_err(to_failure)
        });
        let written = tracker.progress();
        tracker.begin_verifying();
        (check.join().expect("invariant: a check does not panic"), store, written)
    });
    // Report a damaged backup first, since the damage explains any error in building the store.
    checked.map_err(to_failure)?;
    let mut store = store?;
    // If the backup records a timeline, the restored data get a new one that branches from it.
    history::restore(&database, &mut store).map_err(to_failure)?;
    let revision = store.view().revision();
    let keys = store.view().live_keys();
    if args.mark_compacted { member.finish_without_gap(store) } else { member.finish(store) }?;
    bar.finish(written);
    Ok(writeln!(out, "restored revision {revision} with {keys} keys to {data_dir}")?)
}

impl From<NewMemberError> for Failure {
    fn from(error: NewMemberError) -> Failure {
        Failure::unusable(error)
    }
}
