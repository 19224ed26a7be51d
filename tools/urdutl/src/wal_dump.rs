//! `urdutl wal dump`: the log's entries as text.

use std::io::Write;

use urd_base::ids::MemberId;
use urd_member::raft::entry::decode_hard_state;
use urd_member::raft::replay;

use crate::failure::Failure;
use crate::member::{Directories, OfflineMember};
use crate::show;

/// Print the log: the hard state, then each entry with its index, term and requests
///
/// Values are printed as their lengths. Entries from before the checkpoint are included if they
/// still exist.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
    /// Begin with the entry at this raft index, or the first existing one after it
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    from: u64,
    /// End with the entry at this raft index [default: the last]
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
}

/// Continues after an unreadable entry, and fails at the end.
pub(crate) fn run(args: &Args, out: &mut impl Write) -> Result<(), Failure> {
    // `member` holds the lock that keeps servers out of the data directory until the dump ends.
    let member = OfflineMember::open(&args.directories)?;
    let log = member.open_log()?;
    match log.hard_state() {
        Some(bytes) => {
            let state = decode_hard_state(bytes).map_err(Failure::damaged)?;
            let vote = MemberId(state.vote);
            writeln!(out, "hard state: term {}, vote {vote}, commit {}", state.term, state.commit)?;
        }
        None => writeln!(out, "hard state: none")?,
    }
    let entries = log.entries();
    let last_index = args.to.map_or(entries.last(), |to| to.min(entries.last()));
    let mut faults = Vec::new();
    replay::for_each_entry(&entries, args.from.max(entries.first()), last_index, |entry| {
        write!(out, "entry {} term {}: ", entry.index, entry.term)?;
        match replay::decode_batch(entry) {
            Ok(batch) => {
                writeln!(out, "{} requests", batch.len())?;
                for command in batch.commands() {
                    writeln!(out, "  {}", show::command_text(command))?;
                }
            }
            Err(fault) => {
                writeln!(out, "not readable")?;
                faults.push(fault.to_string());
            }
        }
        Ok::<_, Failure>(())
    })?;
    Failure::damaged_if_any(&faults)
}
