//! `urdutl check`: verifies a member's data and reports what is damaged.
//!
//! Checkpoint and log are first checked separately, so that damage in one does not hide damage in
//! the other. Then the log is applied to the checkpoint in memory. All pages are verified before
//! any code reads them.

use std::io::Write;

use urd_engine::Engine;
use urd_member::raft::replay::{decode_batch, for_each_entry};
use urd_store::{Stamp, Store};
use urd_wal::LogSummary;

use crate::failure::Failure;
use crate::member::{Directories, OfflineLog, OfflineMember, check_store, open_verified_store};

/// Verify checkpoint and log in full, and print what is damaged
///
/// Verifies every page of the newest checkpoint, the structure of its files, its tables, every
/// write of the log, and that the log continues from the checkpoint and reaches its recorded end.
/// Then applies the log in memory and checks the result. The time depends on the size of the data.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let member = OfflineMember::open(&args.directories)?;
    let mut faults = Faults::default();
    let identity = faults.record_damage(member.identity())?;
    if let Some(None) = identity {
        let directory = args.directories.data_dir.display();
        faults.add(format!("{directory}: no identity.json, without which no server starts here"));
    }
    let checkpoint = faults.record_damage(member.unverified_checkpoint())?;
    let log = faults.record_damage(member.open_log())?;
    let store = match checkpoint {
        Some(engine) => faults.record_damage(check_checkpoint(engine, out))?,
        None => None,
    };
    let checkpoint_end = store.as_ref().map(|store| store.view().stamp());
    if let Some(log) = &log {
        describe_log(log, out)?;
        let checked = check_entries(log, checkpoint_end.unwrap_or_default(), &mut faults);
        faults.record_damage(checked)?;
    }
    // Apply the log only if no damage was found: on damaged data the result would mean nothing.
    if faults.lines.is_empty()
        && let (Some(mut store), Some(log)) = (store, log)
    {
        let replayed = member.replay(&log, &mut store).and_then(|()| check_store(&store));
        if faults.record_damage(replayed)?.is_some() {
            let view = store.view();
            writeln!(out, "both: revision {}, {} live keys", view.revision(), view.live_keys())?;
        }
    }
    Failure::damaged_if_any(&faults.lines)?;
    Ok(writeln!(out, "clean")?)
}

/// The damage found so far.
#[derive(Default)]
struct Faults {
    lines: Vec<String>,
}

impl Faults {
    fn add(&mut self, fault: String) {
        self.lines.push(fault);
    }

    /// If `result` reports damaged data, records that and returns `Ok(None)`, so that the check
    /// continues. Returns other errors.
    fn record_damage<T>(&mut self, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Failure::Damaged(lines)) => {
                self.lines.extend(lines);
                Ok(None)
            }
            Err(unusable) => Err(unusable),
        }
    }
}

fn describe_log(log: &OfflineLog, out: &mut impl Write) -> Result<(), Failure> {
    let LogSummary { first, last, writes, segments } = log.summary();
    Ok(writeln!(out, "log: entries {first} to {last}, {writes} writes, {segments} segments")?)
}

/// Checks every page of a checkpoint, the structure of its files, and its tables. Prints its size,
/// and returns its store.
fn check_checkpoint(engine: Engine, out: &mut impl Write) -> Result<Store, Failure> {
    let statistics = engine.statistics();
    let store = open_verified_store(engine)?;
    let checkpoint_number = statistics.checkpoint;
    let applied_index = store.applied();
    let pages = statistics.bytes.div_ceil(4096);
    match statistics.records {
        0 => writeln!(out, "checkpoint: none")?,
        records => writeln!(
            out,
            "checkpoint: {checkpoint_number} of entry {applied_index}, {records} records, {pages} pages"
        )?,
    }
    check_store(&store).map(|()| store)
}

/// Decodes every entry. Checks that terms never fall, and that the log agrees with
/// `checkpoint_end`, the index and term of the checkpoint's last entry. Adds the damage that it
/// finds to `faults`.
fn check_entries(
    log: &OfflineLog,
    checkpoint_end: Stamp,
    faults: &mut Faults,
) -> Result<(), Failure> {
    let entries = log.entries();
    let mut previous_term = 0;
    for_each_entry(&entries, entries.first(), entries.last(), |entry| {
        let index = entry.index;
        let term = entry.term;
        // The log may lack the checkpoint's last entry. Its term is still a lower bound for the
        // next one.
        if index == checkpoint_end.index.0 + 1 {
            previous_term = previous_term.max(checkpoint_end.term.0);
        }
        if term < previous_term {
            faults.add(format!("entry {index}: term {term} after term {previous_term}"));
        }
        if index == checkpoint_end.index.0 && term != checkpoint_end.term.0 {
            faults.add(format!(
                "entry {index}: term {term}, the checkpoint that ends with it says {}",
                checkpoint_end.term
            ));
        }
        previous_term = term;
        faults.record_damage(decode_batch(entry).map_err(Failure::from)).map(drop)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::tests::new_cluster_with_a_rejected_txn;

    #[test]
    fn a_new_clusters_log_is_replayed_under_its_bootstrap_version() {
        let directory = tempfile::tempdir().unwrap();
        let args = Args { directories: new_cluster_with_a_rejected_txn(directory.path()) };
        let mut out = Vec::new();
        run(&args, &mut out).unwrap();
        let printed = String::from_utf8(out).unwrap();
        assert!(printed.ends_with("both: revision 2, 1 live keys\nclean\n"), "{printed}");
    }
}
