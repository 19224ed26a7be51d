//! `urdutl status`: the ids, revisions and raft indexes in a data directory.

use std::io::Write;

use serde_json::{Value, json};
use urd_base::history::{ClusterHistory, Timeline};
use urd_base::ids::{ClusterId, MemberId};
use urd_base::version::Version;
use urd_member::raft::entry::decode_hard_state;
use urd_member::raft::replay::for_each_entry;
use urd_start::data_dir::StoredIdentity;
use urd_store::command::{Batch, Command, raised_version};
use urd_store::migration::Step;
use urd_store::{EngineStatistics, Store, View};

use crate::failure::{Failure, complain};
use crate::member::{Directories, OfflineLog, OfflineMember};
use crate::output::{self, Format};

/// Print the cluster and member ids, revisions and raft indexes in a data directory, without
/// verifying all pages
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    directories: Directories,
}

pub(crate) fn run(args: &Args, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let member = OfflineMember::open(&args.directories)?;
    let identity = member.identity()?.as_ref().map(identity_json);
    let engine = member.unverified_checkpoint()?;
    let statistics = engine.statistics();
    let mut store = Store::open(engine)?;
    let view = store.view();
    let log = member.open_log()?;
    // A cluster's first start sets its history and version without a log entry. Repeat that, in
    // case no checkpoint has them yet.
    let bootstrapped = member.apply_bootstrap_state(&log, &mut store);
    let history =
        bootstrapped.and_then(|()| newest_history(&member, &store, &log)).unwrap_or_else(|_| {
            complain("warning: the history cannot be read: run `urdutl check`");
            None
        });
    let checkpoint =
        if statistics.records > 0 { checkpoint_json(&view, &statistics) } else { Value::Null };
    let status = json!({
        "identity": identity,
        "cluster_version": highest_cluster_version(&store, &log)?.0,
        "history": history.as_ref().map(history_json),
        "checkpoint": checkpoint,
        // Revisions and key count as of the newest checkpoint, without the later entries of the
        // log.
        "store": {
            "revision": view.revision().0,
            // The revision of the last compaction; -1 before the first.
            "compacted_revision": view.compacted().0,
            "live_keys": view.live_keys(),
        },
        "log": log_json(&log)?,
    });
    Ok(output::print(&status, format, out)?)
}

/// The highest cluster version in the store and in any entry of the log, committed or not. A
/// release that does not support this version cannot use the data.
pub(crate) fn highest_cluster_version(store: &Store, log: &OfflineLog) -> Result<Version, Failure> {
    let entries = log.entries();
    let mut highest = store.members().version();
    for_each_entry(&entries, entries.first(), entries.last(), |entry| {
        highest = highest.max(raised_version(&entry.data).unwrap_or_default());
        Ok::<_, Failure>(())
    })?;
    Ok(highest)
}

fn identity_json(stored: &StoredIdentity) -> Value {
    let initial = stored.initial_members.iter().map(|member| MemberId(member.id).to_string());
    json!({
        "cluster_id": ClusterId(stored.cluster_id).to_string(),
        "member_id": MemberId(stored.member_id).to_string(),
        // The members that the cluster began with. Empty if the member joined an existing cluster.
        "initial_members": initial.collect::<Vec<_>>(),
    })
}

/// The history that a server would find at startup. Replays the log only if an entry after the
/// checkpoint changes the history.
fn newest_history(
    member: &OfflineMember,
    store: &Store,
    log: &OfflineLog,
) -> Result<Option<ClusterHistory>, Failure> {
    let entries = log.entries();
    let first_unapplied = entries.first().max(store.applied().next().0);
    let mut is_changed = false;
    for_each_entry(&entries, first_unapplied, entries.last(), |entry| {
        let batch = Batch::decode(entry.data).unwrap_or_default();
        is_changed |= batch.commands().iter().any(changes_history);
        Ok::<_, Failure>(())
    })?;
    if is_changed {
        return Ok(member.replayed_store()?.members().history().cloned());
    }
    Ok(store.members().history().cloned())
}

/// The end of a migration also starts a new timeline.
fn changes_history(command: &Command) -> bool {
    match command {
        Command::Identify(request) => request.next_history().is_some(),
        Command::Migration(request) => matches!(request.step, Some(Step::Succession(_))),
        _ => false,
    }
}

fn history_json(history: &ClusterHistory) -> Value {
    let is_pending = history.timeline == Timeline::PENDING;
    json!({
        "origin": history.origin.to_string(),
        // Restored data get their timeline at the first start.
        "timeline": if is_pending { "pending".to_owned() } else { history.timeline.to_string() },
        "parent": history.parent().map(|branch| json!({
            "timeline": branch.parent.to_string(),
            "index": branch.index.0,
            "revision": branch.revision.0,
        })),
    })
}

fn checkpoint_json(view: &View, statistics: &EngineStatistics) -> Value {
    json!({
        // The checkpoint's sequence number. 0 for an earlier release's B+tree, whose sizes are
        // printed as converted in memory.
        "number": statistics.checkpoint,
        "applied_index": view.applied().0,
        "applied_term": view.term().0,
        "files": statistics.files,
        "records": statistics.records,
        "bytes": statistics.bytes,
        "bytes_in_use": statistics.bytes_in_use,
        "pages": statistics.bytes.div_ceil(4096),
        "pages_free": (statistics.bytes - statistics.bytes_in_use) / 4096,
        // `publication`, `root` and `depth` described the B+tree of earlier releases. They stay, as
        // scripts may read them.
        "publication": 0,
        "root": 0,
        "depth": 0,
    })
}

fn log_json(log: &OfflineLog) -> Result<Value, Failure> {
    let summary = log.summary();
    let hard_state =
        log.hard_state().map(decode_hard_state).transpose().map_err(Failure::damaged)?;
    Ok(json!({
        "first_index": summary.first,
        // The index of the log's last entry; `first_index - 1` if there are no entries.
        "last_index": summary.last,
        "segments": summary.segments,
        "bytes": log.bytes(),
        "hard_state": hard_state.map(|hard_state| json!({
            "term": hard_state.term,
            "vote": MemberId(hard_state.vote).to_string(),
            "commit": hard_state.commit,
        })),
    }))
}
