//! `urdutl snapshot`: prints the status of a backup, and creates members from it.

use std::io::Write;
use std::path::PathBuf;
use std::thread;

use urd_formats::etcd::history::{self, Taken};
use urd_formats::etcd::snapshot::{Status, has_hash, verify};
use urd_formats::etcd::{self, restore};
use urd_server::start::new_member::{self, NewMember};
use urd_tools::size::show_size;

use crate::backup::{self, failure};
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
/// The numbers are those of `etcdutl snapshot status` for the same file. The whole file is read and compared with the
/// SHA-256 at its end.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// The backup
    file: PathBuf,
    /// Also print the origin and the timeline of the data, and the raft index at which the backup was taken
    #[arg(long)]
    history: bool,
}

/// Create a member's data directory from a backup
///
/// Run this once for each member of the new cluster, with the same backup, --initial-cluster and --initial-cluster-token.
/// The members of the old cluster are removed. Revisions, leases, users and roles are kept.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The backup: of etcd 3.4 to 3.7, or of Urd
    file: PathBuf,
    #[command(flatten)]
    target: NewMemberArgs,
    /// Do not compare the file with the hash at its end. A copy of a member's database has none
    #[arg(long)]
    skip_hash_check: bool,
    /// Add this to the newest revision, so that clients never see a revision from after the backup again
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    bump_revision: u64,
    /// Mark all restored revisions as compacted, so that watches from before the restore end. Needs --bump-revision
    #[arg(long)]
    mark_compacted: bool,
    /// Without effect: etcdutl has this flag
    #[arg(long, value_name = "BYTES")]
    initial_memory_map_size: Option<u64>,
}

pub(crate) fn run(command: &Command, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status(args, format, out),
        Command::Restore(args) => restore(args, out),
    }
}

fn status(args: &StatusArgs, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let failed = |error| failure(&args.file, error);
    let database = backup::open(&args.file, false)?;
    let status = Status::of(&database).map_err(failed)?;
    let mut row = row(&status)?;
    if args.history {
        add_history(&mut row, Taken::read(&database).map_err(failed)?.as_ref());
    }
    row.print(format, out)?;
    if has_hash(&database) { verify(&database).map_err(failed) } else { Ok(()) }
}

fn row(status: &Status) -> std::io::Result<Row> {
    let Status { hash, revision, total_key, total_size, version } = status;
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

/// Adds the origin, the timeline and the index. They are empty and 0 for a backup without a history.
fn add_history(row: &mut Row, taken: Option<&Taken>) {
    let origin = taken.map(|taken| taken.history.origin.to_string()).unwrap_or_default();
    let timeline = taken.map(|taken| taken.history.timeline.to_string()).unwrap_or_default();
    let index = taken.map_or(0, |taken| taken.index.0).to_string();
    let object = row.json.trim_end_matches('}');
    row.json = format!(r#"{object},"origin":"{origin}","timeline":"{timeline}","index":{index}}}"#);
    for (column, field, value) in [
        ("ORIGIN", "Origin", origin),
        ("TIMELINE", "Timeline", timeline),
        ("INDEX", "Index", index),
    ] {
        row.columns.push((column, value.clone()));
        row.fields.push((field, value));
    }
}

fn restore(args: &RestoreArgs, out: &mut impl Write) -> Result<(), Failure> {
    if (args.bump_revision > 0) != args.mark_compacted {
        let text = "--mark-compacted and a --bump-revision above 0 need each other";
        return Err(Failure::Arguments(text.to_owned()));
    }
    if args.initial_memory_map_size.is_some() {
        complain("warning: --initial-memory-map-size has no effect");
    }
    let target = args.target.resolve()?;
    let place = target.data_dir.display().to_string();
    let failed = |error| failure(&args.file, error);
    let database = backup::open(&args.file, args.skip_hash_check)?;
    let is_checked = !args.skip_hash_check;
    if is_checked && !has_hash(&database) {
        return Err(failed(etcd::Error::NoHash));
    }
    let member = NewMember::begin(target)?;
    // Verify the backup in a second thread, since hashing it takes about as long as building the store.
    let (checked, store) = thread::scope(|scope| {
        let check = scope.spawn(|| if is_checked { verify(&database) } else { database.check() });
        let store = member
            .build(|write| restore::build(&database, args.bump_revision, write).map_err(failed));
        (check.join().expect("invariant: a check does not panic"), store)
    });
    // Report a damaged backup first, since the damage explains any error in building the store.
    checked.map_err(failed)?;
    let mut store = store?;
    history::restore(&database, &mut store).map_err(failed)?;
    let view = store.view();
    let revision = view.revision();
    let keys = view.live_keys();
    drop(view);
    member.finish(store)?;
    Ok(writeln!(out, "restored revision {revision} with {keys} keys to {place}")?)
}

impl From<new_member::Error> for Failure {
    fn from(error: new_member::Error) -> Failure {
        Failure::unusable(error)
    }
}
