//! `urdutl check`: verifies a member's data and reports what is damaged.
//!
//! Checkpoint and log are first checked separately, so that damage in one does not hide damage in the other. Then the
//! log is applied to the checkpoint in memory. All pages are verified before any code reads them.

use std::io::Write;

use urd_engine::Engine;
use urd_member::raft::replay::{decode_batch, for_each_entry};
use urd_store::{Stamp, Store};
use urd_wal::LogSummary;

use crate::failure::Failure;
use crate::member::{Directories, OfflineLog, OfflineMember, check_store, replay, verified};

/// Verify checkpoint and log in full, and print what is damaged
///
/// Verifies every page of the newest checkpoint, the structure of its files, its tables, every write of the log, and
/// that the log continues from the checkpoint and reaches its recorded end. Then applies the log in memory and checks
/// the result. The time depends on the size of the data.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
}

pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    let member = OfflineMember::open(&args.directories)?;
    let mut faults = Faults::default();
    let identity = faults.record(member.identity())?;
    if let Some(None) = identity {
        let directory = args.directories.data_dir.display();
        faults.add(format!("{directory}: no identity.json, without which no server starts here"));
    }
    let checkpoint = faults.record(member.checkpoint())?;
    let log = faults.record(member.log())?;
    let store = match checkpoint {
        Some(engine) => faults.record(check_checkpoint(engine, out))?,
        None => None,
    };
    let stamp = store.as_ref().map(|store| store.view().stamp());
    if let Some(log) = &log {
        describe_log(log, out)?;
        let checked = check_entries(log, stamp.unwrap_or_default(), &mut faults);
        faults.record(checked)?;
    }
    // Apply the log only if no damage was found: on damaged data the result would mean nothing.
    if faults.0.is_empty()
        && let (Some(mut store), Some(log)) = (store, log)
    {
        let replayed = replay(identity.flatten().as_ref(), &log, &mut store)
            .and_then(|()| check_store(&store));
        if faults.record(replayed)?.is_some() {
            let view = store.view();
            writeln!(out, "both: revision {}, {} live keys", view.revision(), view.live_keys())?;
        }
    }
    Failure::unless_sound(&faults.0)?;
    Ok(writeln!(out, "clean")?)
}

/// The damage found so far.
#[derive(Default)]
struct Faults(Vec<String>);

impl Faults {
    fn add(&mut self, fault: String) {
        self.0.push(fault);
    }

    /// If `result` reports damaged data, records that and returns `Ok(None)`, so that the check continues. Returns other errors.
    fn record<T>(&mut self, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(Failure::Damaged(lines)) => {
                self.0.extend(lines);
                Ok(None)
            }
            Err(unusable) => Err(unusable),
        }
    }
}

fn describe_log(log: &OfflineLog, out: &mut impl Write) -> Result<(), Failure> {
    let LogSummary { first, last, writes, segments } = log.checked();
    Ok(writeln!(out, "log: entries {first} to {last}, {writes} writes, {segments} segments")?)
}

/// Checks every page of a checkpoint, the structure of its files, and its tables.
fn check_checkpoint(engine: Engine, out: &mut impl Write) -> Result<Store, Failure> {
    let sizes = engine.statistics();
    let store = verified(engine)?;
    let number = sizes.checkpoint;
    let index = store.applied();
    let pages = sizes.bytes.div_ceil(4096);
    match sizes.records {
        0 => writeln!(out, "checkpoint: none")?,
        records => writeln!(
            out,
            "checkpoint: {number} of entry {index}, {records} records, {pages} pages"
        )?,
    }
    check_store(&store).map(|()| store)
}

/// Decodes every entry. Checks that terms never fall, and that the log agrees with `stamp`, the checkpoint's last index and term.
fn check_entries(log: &OfflineLog, stamp: Stamp, faults: &mut Faults) -> Result<(), Failure> {
    let entries = log.entries();
    let mut last_term = 0;
    for_each_entry(&entries, entries.first(), entries.last(), |entry| {
        let index = entry.index;
        let term = entry.term;
        if index == stamp.index.0 + 1 {
            last_term = last_term.max(stamp.term.0);
        }
        if term < last_term {
            faults.add(format!("entry {index}: term {term} after term {last_term}"));
        }
        if index == stamp.index.0 && term != stamp.term.0 {
            faults.add(format!(
                "entry {index}: term {term}, the checkpoint that ends with it says {}",
                stamp.term
            ));
        }
        last_term = term;
        faults.record(decode_batch(entry).map_err(Failure::from)).map(drop)
    })
}
