//! `urdutl status`: the numbers that checkpoint and log record.

use std::io::Write;

use serde::Serialize;
use urd::server::data_dir::StoredIdentity;
use urd_base::ids::{ClusterId, MemberId};
use urd_base::version::Version;
use urd_member::raft::entry::decode_hard_state;
use urd_member::raft::replay::for_each_entry;
use urd_store::command::raised_version;
use urd_store::{Statistics, Store, View};

use crate::failure::Failure;
use crate::member::{Directories, Log, Member};
use crate::output::{self, Format};

/// Print the numbers that checkpoint and log record, without verifying all pages
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
}

pub(crate) fn run(args: &Args, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let member = Member::open(&args.directories)?;
    let identity = member.identity()?.as_ref().map(Identity::of);
    let engine = member.checkpoint()?;
    let sizes = engine.statistics();
    let view = Store::open(engine)?.view();
    let checkpoint = Checkpoint::of(&view, &sizes);
    let log = member.log()?;
    let status = Status {
        identity,
        cluster_version: cluster_version(&view, &log)?.0,
        checkpoint,
        store: StoreNumbers::of(&view),
        log: LogNumbers::of(&log)?,
    };
    Ok(output::print(&status, format, out)?)
}

#[derive(Debug, Serialize)]
struct Status {
    /// The ids of the cluster and the member. Missing if no member was ever started.
    identity: Option<Identity>,
    /// A release that does not support this version cannot use the data.
    cluster_version: u8,
    /// The newest checkpoint, if there is one.
    checkpoint: Option<Checkpoint>,
    /// The store's numbers at the checkpoint, without the later entries of the log.
    store: StoreNumbers,
    log: LogNumbers,
}

/// The highest cluster version in the checkpoint and in any entry of the log, committed or not.
fn cluster_version(view: &View, log: &Log) -> Result<Version, Failure> {
    let entries = log.entries();
    let mut highest = view.members().version();
    for_each_entry(&entries, entries.first(), entries.last(), |entry| {
        highest = highest.max(raised_version(&entry.data).unwrap_or_default());
        Ok::<_, Failure>(())
    })?;
    Ok(highest)
}

/// The ids of the cluster and its members, in hexadecimal.
#[derive(Debug, Serialize)]
struct Identity {
    cluster_id: String,
    member_id: String,
    /// The members that the cluster began with. Empty if the member joined an existing cluster.
    initial_members: Vec<String>,
}

impl Identity {
    fn of(stored: &StoredIdentity) -> Identity {
        Identity {
            cluster_id: ClusterId(stored.cluster_id).to_string(),
            member_id: MemberId(stored.member_id).to_string(),
            initial_members: stored
                .initial_members
                .iter()
                .map(|member| MemberId(member.id).to_string())
                .collect(),
        }
    }
}

#[derive(Debug, Serialize)]
struct Checkpoint {
    /// The checkpoint's sequence number. 0 in a directory of an earlier release, whose sizes are those after a conversion.
    number: u64,
    applied_index: u64,
    applied_term: u64,
    files: u64,
    records: u64,
    /// Length of the files.
    bytes: u64,
    bytes_in_use: u64,
    /// `bytes` in pages of 4096 bytes. `pages_free` counts those that are not in use.
    pages: u64,
    pages_free: u64,
    /// Always 0, like `root` and `depth`. The three described the tree of earlier releases, and scripts may still read them.
    publication: u64,
    root: u64,
    depth: u64,
}

impl Checkpoint {
    fn of(view: &View, sizes: &Statistics) -> Option<Checkpoint> {
        let Statistics { checkpoint, files, records, bytes, bytes_in_use, .. } = *sizes;
        (records > 0).then_some(Checkpoint {
            number: checkpoint,
            applied_index: view.applied().0,
            applied_term: view.term().0,
            files,
            records,
            bytes,
            bytes_in_use,
            pages: bytes.div_ceil(4096),
            pages_free: (bytes - bytes_in_use) / 4096,
            publication: 0,
            root: 0,
            depth: 0,
        })
    }
}

#[derive(Debug, Serialize)]
struct StoreNumbers {
    revision: i64,
    /// The revision of the last compaction; -1 before the first.
    compacted_revision: i64,
    live_keys: u64,
}

impl StoreNumbers {
    fn of(view: &View) -> StoreNumbers {
        StoreNumbers {
            revision: view.revision().0,
            compacted_revision: view.compacted().0,
            live_keys: view.live_keys(),
        }
    }
}

#[derive(Debug, Serialize)]
struct LogNumbers {
    first_index: u64,
    /// The index of the log's last entry; `first_index - 1` if there are no entries.
    last_index: u64,
    segments: usize,
    /// Size of the segments.
    bytes: u64,
    hard_state: Option<HardState>,
}

#[derive(Debug, Serialize)]
struct HardState {
    term: u64,
    vote: String,
    commit: u64,
}

impl LogNumbers {
    fn of(log: &Log) -> Result<LogNumbers, Failure> {
        let checked = log.checked();
        let hard_state = match log.hard_state() {
            Some(bytes) => {
                let state = decode_hard_state(bytes).map_err(Failure::damaged)?;
                let vote = MemberId(state.vote).to_string();
                Some(HardState { term: state.term, vote, commit: state.commit })
            }
            None => None,
        };
        Ok(LogNumbers {
            first_index: checked.first,
            last_index: checked.last,
            segments: checked.segments,
            bytes: log.bytes(),
            hard_state,
        })
    }
}
