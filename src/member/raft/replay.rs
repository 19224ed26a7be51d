//! Reads the log's entries and applies them to a store.
//!
//! A start applies the entries that are known to be committed; raft-rs gets the others
//! ([`Driver::open`](super::Driver::open)). A tool has no raft group. It applies all durable entries if the log's member is
//! the only voter ([`replay_all`]).

use std::thread;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, HardState};
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_store::command::Batch;
use urd_store::members::FIRST_INDEX;
use urd_store::{Store, View};
use urd_wal::LogEntries;
use urd_wal::disk::ReadDisk;

use super::entry;
use super::fatal::{Fatal, InvalidEntry};
use super::pending::{ProposalId, change_batch};

/// Bytes of the log that a replay reads at once.
const REPLAY_BYTES: usize = 4 << 20;
/// Bytes of log entries for which a replay prefetches the store's pages at once: about 20 MB of pages if all are small puts.
const LOT_BYTES: usize = 512 << 10;

/// Whether the log continues the store: it contains the store's last applied entry, or begins after it.
///
/// False between installing a snapshot and restarting the log after the snapshot's index. The log's entries are then older than
/// the snapshot, or conflict with it.
///
/// # Errors
/// The log cannot be read.
pub fn follows<D: ReadDisk>(entries: &LogEntries<'_, D>, store: &Store) -> Result<bool, Fatal> {
    let applied = store.applied().0;
    if (entries.first()..=entries.last()).contains(&applied) {
        let mut term = None;
        for_each_entry(entries, applied, applied, |entry| {
            term = Some(entry.term);
            Ok::<_, Fatal>(())
        })?;
        return Ok(term == Some(store.term().0));
    }
    Ok(entries.last() >= applied)
}

/// Decodes the log's hard state, and raises its commit index and term to those of the store's last applied entry.
///
/// A raised term has no vote: votes are durable before they are sent, so the log would have any vote in that term.
///
/// # Errors
/// The hard state is malformed, or log, hard state and store do not belong together.
pub fn hard_state<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    recorded: Option<&[u8]>,
    store: &Store,
) -> Result<HardState, Fatal> {
    let mut hard_state = recorded.map(entry::decode_hard_state).transpose()?.unwrap_or_default();
    let first = entries.first();
    let last = entries.last();
    let gap = |what, found| Fatal::Gap { first, last, what, found };
    let applied = store.applied().0;
    // Part of the log is lost if it has no hard state although the store has applied entries, or begins after `applied + 1`.
    let is_missing = recorded.is_none() && applied > FIRST_INDEX.0;
    if is_missing || (last > 0 && first > applied + 1) {
        return Err(gap("the last applied entry", applied));
    }
    // Raise the commit index to the checkpoint's index, which can be higher: a new commit index alone is not written to the log.
    let committed = hard_state.commit;
    hard_state.commit = committed.max(applied);
    let last = if follows(entries, store)? { last.max(applied) } else { applied };
    // The commit index must be in the log or the store. If the log conflicts with the store, its conflicting entries must not be
    // committed: committed entries are the same on all members.
    if hard_state.commit > last || (last < entries.last() && committed >= applied) {
        return Err(gap("the commit index", committed));
    }
    if hard_state.term < store.term().0 {
        hard_state.term = store.term().0;
        hard_state.vote = 0;
    }
    Ok(hard_state)
}

/// Applies the log to the store and publishes it. `commit` is the commit index of the hard state.
///
/// If `own`, the log's member, is the only voter, all durable entries are committed. Otherwise entries after `commit` may be
/// replaced by another leader, and are skipped.
///
/// # Errors
/// An entry is missing or invalid.
pub fn replay_all<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    commit: Index,
    own: MemberId,
    store: &mut Store,
) -> Result<(), Fatal> {
    if follows(entries, store)? {
        let last = Index(entries.last());
        replay(entries, commit.min(last), store, apply)?;
        if store.members().voter_ids().all(|voter| voter == own) {
            replay(entries, last, store, apply)?;
        }
    }
    store.publish();
    Ok(())
}

/// Calls `take` for each log entry that `store` has not applied yet, up to index `last`.
///
/// While `take` gets one group of entries, another thread prefetches the store's pages for the next group. The kernel's
/// readahead is off meanwhile: if the store is larger than the memory, it would evict the prefetched pages.
pub(super) fn replay<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    last: Index,
    store: &mut Store,
    mut take: impl FnMut(&mut Store, Entry) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let view = store.view();
    let first = store.applied().0 + 1;
    view.expect_scattered_reads(true);
    store.engine().request_filters();
    let mut requested = Vec::new();
    let mut next = Vec::new();
    let mut bytes = 0;
    // Begins to prefetch for the group `next`, and gives `take` the group before it. So the last group needs a further call.
    let mut advance = |next: Vec<Entry>| {
        let lot = std::mem::replace(&mut requested, next);
        let request = || request_pages(&view, &requested);
        thread::scope(|scope| {
            let is_alone = lot.is_empty() || requested.is_empty();
            if is_alone || thread::Builder::new().spawn_scoped(scope, request).is_err() {
                request();
            }
            lot.into_iter().try_for_each(|entry| take(store, entry))
        })
    };
    for_each_entry(entries, first, last.0, |entry| {
        bytes += entry.data.len();
        next.push(entry);
        if bytes < LOT_BYTES {
            return Ok(());
        }
        bytes = 0;
        advance(std::mem::take(&mut next))
    })?;
    advance(next)?;
    advance(Vec::new())?;
    view.expect_scattered_reads(false);
    Ok(())
}

/// Prefetches the store's pages that applying `entries` will read. Skips an invalid entry, which fails when it is applied.
fn request_pages(view: &View, entries: &[Entry]) {
    for batch in entries.iter().filter_map(|entry| Batch::decode(batch_bytes(entry)).ok()) {
        view.request_leaves(batch.commands());
    }
}

/// Applies one committed entry.
pub(super) fn apply(store: &mut Store, entry: Entry) -> Result<(), Fatal> {
    let index = Index(entry.index);
    let term = Term(entry.term);
    let batch = decode_next(store, entry)?;
    store.apply(index, term, &batch)?;
    Ok(())
}

/// Decodes the entry that `store` applies next.
pub fn decode_next(store: &Store, entry: Entry) -> Result<Batch, Fatal> {
    check_next(store, &entry)?;
    decode_batch(entry)
}

/// Checks that `entry` has no lower term than the last entry that `store` has applied.
pub(super) fn check_next(store: &Store, entry: &Entry) -> Result<(), Fatal> {
    if Term(entry.term) < store.term() {
        return Err(Fatal::InvalidEntry { index: entry.index, source: InvalidEntry::Term });
    }
    Ok(())
}

/// Receives all applied entries, for the archive.
pub trait ApplyObserver {
    /// Called for each applied raft entry. `revision` is the store's revision after it, if known. `proposal` is the encoded id of
    /// its proposal, or empty.
    fn applied(
        &mut self,
        index: Index,
        term: Term,
        revision: Option<Revision>,
        proposal: &[u8],
        batch: Bytes,
    );

    /// The first entry that the log must keep, because the archive would need it after a crash. `None` if it needs none.
    fn needed(&self) -> Option<Index>;
}

/// Reports `entry`, which `store` has just applied, to `observer` (the archive), if there is one.
pub(super) fn observe(store: &Store, entry: &Entry, observer: &mut Option<Box<dyn ApplyObserver>>) {
    if let Some(observer) = observer {
        report(observer.as_mut(), entry, Some(store.revision()));
    }
}

/// Gives `observer` an applied entry. `revision` is the store's revision after it, if known.
fn report(observer: &mut dyn ApplyObserver, entry: &Entry, revision: Option<Revision>) {
    let proposal = entry.context.get(..ProposalId::BYTES).unwrap_or_default();
    let batch = batch_bytes(entry);
    observer.applied(Index(entry.index), Term(entry.term), revision, proposal, batch);
}

/// Gives `observer` (the archive) the already applied entries that it still needs, as far as the log has them.
pub(super) fn observe_applied<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    store: &Store,
    observer: &mut dyn ApplyObserver,
) -> Result<(), Fatal> {
    let applied = store.applied().0;
    let Some(Index(needed)) = observer.needed() else { return Ok(()) };
    if entries.last() < applied {
        return Ok(());
    }
    for_each_entry(entries, needed.max(entries.first()), applied, |entry| {
        let revision = if entry.index == applied { Some(store.revision()) } else { None };
        report(observer, &entry, revision);
        Ok(())
    })
}

/// Decodes the requests of an entry.
///
/// A membership change is the only request of an `EntryConfChangeV2`. Such an entry's `data` has the change for raft-rs, so
/// Urd's request is in its `context`, after the [`ProposalId`].
///
/// # Errors
/// The batch is invalid, or does not match the kind of the entry.
pub fn decode_batch(entry: Entry) -> Result<Batch, Fatal> {
    let invalid = |source| Fatal::InvalidEntry { index: entry.index, source };
    let batch = Batch::decode(batch_bytes(&entry)).map_err(|error| invalid(error.into()))?;
    let changes = batch.commands().iter().filter(|command| command.is_conf_change()).count();
    check_kind(is_conf_change(&entry), batch.len(), changes).map_err(invalid)?;
    Ok(batch)
}

/// Checks whether [`decode_batch`] will accept an entry that is to be proposed.
pub(super) fn check_entry(entry: &Entry) -> Result<(), InvalidEntry> {
    let (requests, changes) = Batch::check(batch_bytes(entry))?;
    check_kind(is_conf_change(entry), requests, changes)
}

pub(super) fn is_conf_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal
}

/// The encoded requests of an entry. They share its memory.
fn batch_bytes(entry: &Entry) -> Bytes {
    if is_conf_change(entry) {
        change_batch(&entry.context).unwrap_or_default()
    } else {
        entry.data.clone()
    }
}

fn check_kind(is_conf_change: bool, requests: usize, changes: usize) -> Result<(), InvalidEntry> {
    let is_valid = if is_conf_change { (requests, changes) == (1, 1) } else { changes == 0 };
    if is_valid { Ok(()) } else { Err(InvalidEntry::Misplaced) }
}

/// Calls `each` with the entries `low..=high`. Reads [`REPLAY_BYTES`] at a time.
///
/// # Errors
/// An entry is missing or malformed, or `each` fails.
pub fn for_each_entry<D: ReadDisk, E: From<Fatal>>(
    entries: &LogEntries<'_, D>,
    low: u64,
    high: u64,
    mut each: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let mut next = low;
    while next <= high {
        let records = entries.read(next, high + 1, REPLAY_BYTES).map_err(Fatal::from)?;
        if records.is_empty() {
            return Err(E::from(Fatal::Gap {
                first: entries.first(),
                last: entries.last(),
                what: "the next entry to read",
                found: next,
            }));
        }
        for (index, payload) in records {
            each(entry::decode(index, payload).map_err(Fatal::from)?)?;
            next = index + 1;
        }
    }
    Ok(())
}
