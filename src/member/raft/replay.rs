//! Reads the log's entries and applies them to a store.
//!
//! A start applies the entries that are known to be committed; raft-rs gets the others
//! ([`Driver::open`](super::Driver::open)). A tool has no raft group. It applies all durable
//! entries if the log's member is the only voter ([`replay_all`]).

use std::collections::BTreeSet;
use std::thread;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, HardState};
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_store::command::{Batch, Command};
use urd_store::members::FIRST_INDEX;
use urd_store::{Store, View};
use urd_wal::LogEntries;
use urd_wal::disk::ReadDisk;

use super::entry;
use super::fatal::{Fatal, InvalidEntry};
use super::pending::{ProposalId, batch_in_context};

/// Bytes of the log that a replay reads at once.
const REPLAY_BYTES: usize = 4 << 20;
/// Bytes of log entries for which a replay prefetches the store's pages at once: about 20 MB of
/// pages if all are small puts.
const GROUP_BYTES: usize = 512 << 10;

/// Whether the log continues the store: it contains the store's last applied entry, or begins after
/// it.
///
/// False between installing a snapshot and restarting the log after the snapshot's index. The log's
/// entries are then older than the snapshot, or conflict with it.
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

/// The first index and the term of each run of equal terms among the entries up to `last`, of which
/// the log may have none. Terms never decrease, so it reads only a few entries for each.
pub(super) fn terms_up_to<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    last: Index,
) -> Result<Vec<(u64, u64)>, Fatal> {
    let term_at = |index| {
        let mut term = 0;
        for_each_entry(entries, index, index, |entry| {
            term = entry.term;
            Ok::<_, Fatal>(())
        })
        .map(|()| term)
    };
    let mut runs = Vec::new();
    let mut next = entries.first();
    while next <= last.0 {
        let term = term_at(next)?;
        runs.push((next, term));
        let mut end = last.0 + 1;
        next += 1;
        while next < end {
            let middle = next.midpoint(end);
            if term_at(middle)? == term {
                next = middle + 1;
            } else {
                end = middle;
            }
        }
    }
    Ok(runs)
}

/// Decodes the log's hard state, and raises its commit index and term to those of the store's last
/// applied entry.
///
/// A raised term has no vote: votes are durable before they are sent, so the log would have any
/// vote in that term.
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
    let gap_error = |what, found| Fatal::Gap { first, last, what, found };
    let applied = store.applied().0;
    // Part of the log is lost if it has no hard state although the store has applied entries, or
    // begins after `applied + 1`. A new store begins at `FIRST_INDEX`, without a log.
    let lacks_hard_state = recorded.is_none() && applied > FIRST_INDEX.0;
    if lacks_hard_state || (last > 0 && first > applied + 1) {
        return Err(gap_error("the last applied entry", applied));
    }
    // Raise the commit index to the checkpoint's index, which can be higher: a new commit index
    // alone is not written to the log.
    let recorded_commit = hard_state.commit;
    hard_state.commit = recorded_commit.max(applied);
    // A log that does not continue the store is older than an installed snapshot, and none of its
    // entries count.
    let last_usable = if follows(entries, store)? { last.max(applied) } else { applied };
    // The commit index must be in the log or the store. If the log conflicts with the store, its
    // conflicting entries must not be committed: committed entries are the same on all members.
    if hard_state.commit > last_usable
        || (last_usable < entries.last() && recorded_commit >= applied)
    {
        return Err(gap_error("the commit index", recorded_commit));
    }
    if hard_state.term < store.term().0 {
        hard_state.term = store.term().0;
        hard_state.vote = 0;
    }
    Ok(hard_state)
}

/// Applies the log to the store and publishes it. `commit` is the commit index of the hard state.
///
/// If `own`, the log's member, is the only voter, all durable entries are committed. Otherwise
/// entries after `commit` may be replaced by another leader, and are skipped.
///
/// # Errors
/// An entry is missing or invalid.
pub fn replay_all<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    commit: Index,
    own: MemberId,
    store: &mut Store,
) -> Result<(), Fatal> {
    // A log that does not continue the store is left from a crash just after a snapshot was
    // installed, which supersedes it.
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

/// Continues [`replay_all`] with the entries that are not known to be committed, for data that begin
/// a new cluster. The recorded commit index lags, so clients may have seen these writes succeed.
/// The store [records](Store::record_unconfirmed) where they begin.
///
/// # Errors
/// An entry is missing or invalid.
pub fn replay_uncommitted<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    store: &mut Store,
) -> Result<(), Fatal> {
    if follows(entries, store)? {
        let confirmed = store.confirmed();
        replay(entries, Index(entries.last()), store, apply)?;
        store.record_unconfirmed(confirmed)?;
        store.publish();
    }
    Ok(())
}

/// The peer URLs of each member but `own` that `store` or a later log entry names, committed or
/// not. Applies nothing.
///
/// # Errors
/// An entry cannot be read, or is invalid.
pub fn urls_of_other_members<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    store: &Store,
    own: MemberId,
) -> Result<BTreeSet<Vec<String>>, Fatal> {
    let others = store.members().iter().filter(|member| member.id != own.0);
    let mut urls: BTreeSet<_> = others.map(|member| member.peer_urls.clone()).collect();
    let first_index = entries.first().max(store.applied().0 + 1);
    for_each_entry(entries, first_index, entries.last(), |entry| {
        for command in decode_batch(entry)?.commands() {
            match command {
                Command::MemberAdd(it) if it.id != own.0 => urls.insert(it.peer_urls.clone()),
                Command::MemberUpdate(it) if it.id != own.0 => urls.insert(it.peer_urls.clone()),
                _ => continue,
            };
        }
        Ok::<_, Fatal>(())
    })?;
    Ok(urls)
}

/// Calls `handle_entry` for each log entry that `store` has not applied yet, up to `last_index`.
///
/// While `handle_entry` gets one group of entries, another thread prefetches the store's pages for
/// the next group. The kernel's readahead is off meanwhile: if the store is larger than the memory,
/// it would evict the prefetched pages. After an error it stays off, since a partly replayed store
/// never serves.
pub(super) fn replay<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    last_index: Index,
    store: &mut Store,
    mut handle_entry: impl FnMut(&mut Store, Entry) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let view = store.view();
    let first_index = store.applied().0 + 1;
    view.expect_scattered_reads(true);
    // Prefetch the Bloom filters of the key index.
    store.engine().request_filters();
    let mut prefetching = Vec::new();
    let mut next_group = Vec::new();
    let mut group_bytes = 0;
    // Begins to prefetch for `next_group`, and gives `handle_entry` the group before it. So the
    // last group needs a further call.
    let mut advance = |next_group: Vec<Entry>| {
        let current_group = std::mem::replace(&mut prefetching, next_group);
        let prefetch = || prefetch_pages(&view, &prefetching);
        thread::scope(|scope| {
            let has_nothing_to_overlap = current_group.is_empty() || prefetching.is_empty();
            // Prefetch on this thread if a second one would not help, or cannot be started.
            if has_nothing_to_overlap
                || thread::Builder::new().spawn_scoped(scope, prefetch).is_err()
            {
                prefetch();
            }
            current_group.into_iter().try_for_each(|entry| handle_entry(store, entry))
        })
    };
    for_each_entry(entries, first_index, last_index.0, |entry| {
        group_bytes += entry.data.len();
        next_group.push(entry);
        if group_bytes < GROUP_BYTES {
            return Ok(());
        }
        group_bytes = 0;
        advance(std::mem::take(&mut next_group))
    })?;
    advance(next_group)?;
    advance(Vec::new())?;
    view.expect_scattered_reads(false);
    Ok(())
}

/// Prefetches the store's pages that applying `entries` will read. Skips an invalid entry, which
/// fails when it is applied.
fn prefetch_pages(view: &View, entries: &[Entry]) {
    for batch in entries.iter().filter_map(|entry| Batch::decode(batch_bytes(entry)).ok()) {
        urd_store::request_leaves(view, batch.commands());
    }
}

pub(super) fn apply(store: &mut Store, entry: Entry) -> Result<(), Fatal> {
    let index = Index(entry.index);
    let term = Term(entry.term);
    let batch = decode_next(store, entry)?;
    store.apply(index, term, &batch)?;
    Ok(())
}

/// Decodes the entry that `store` applies next.
pub fn decode_next(store: &Store, entry: Entry) -> Result<Batch, Fatal> {
    check_term_order(store, &entry)?;
    decode_batch(entry)
}

pub(super) fn check_term_order(store: &Store, entry: &Entry) -> Result<(), Fatal> {
    if Term(entry.term) < store.term() {
        return Err(Fatal::InvalidEntry { index: entry.index, source: InvalidEntry::Term });
    }
    Ok(())
}

/// Receives all applied entries, for the archive.
pub trait ApplyObserver {
    /// Called for each applied raft entry. `revision` is the store's revision after it, if known.
    /// `proposal` is the encoded id of its proposal, or empty. `is_own` says that this member
    /// leads the entry's term.
    fn applied(
        &mut self,
        index: Index,
        term: Term,
        revision: Option<Revision>,
        proposal: &[u8],
        batch: Bytes,
        is_own: bool,
    );

    /// Called when this member has won an election and has sent no entry yet, and repeatedly while
    /// it is the only member. Its next own entry proves that no later leader had committed anything
    /// until now.
    fn leads(&mut self) {}

    /// The first entry that the log must keep, because the archive would need it after a crash.
    /// `None` if it needs none.
    fn needed(&self) -> Option<Index>;
}

pub(super) fn report_applied_entry(
    store: &Store,
    entry: &Entry,
    observer: &mut Option<Box<dyn ApplyObserver>>,
    is_own: bool,
) {
    if let Some(observer) = observer {
        report_to_observer(observer.as_mut(), entry, Some(store.revision()), is_own);
    }
}

fn report_to_observer(
    observer: &mut dyn ApplyObserver,
    entry: &Entry,
    revision: Option<Revision>,
    is_own: bool,
) {
    let proposal_id = entry.context.get(..ProposalId::BYTES).unwrap_or_default();
    let batch = batch_bytes(entry);
    observer.applied(Index(entry.index), Term(entry.term), revision, proposal_id, batch, is_own);
}

/// Gives `observer` (the archive) the already applied entries that it still needs, as far as the
/// log has them.
pub(super) fn report_earlier_entries<D: ReadDisk>(
    entries: &LogEntries<'_, D>,
    store: &Store,
    observer: &mut dyn ApplyObserver,
) -> Result<(), Fatal> {
    let applied = store.applied().0;
    let Some(Index(first_needed)) = observer.needed() else { return Ok(()) };
    // A log that ends before the store's last entry does not lead up to the store.
    if entries.last() < applied {
        return Ok(());
    }
    for_each_entry(entries, first_needed.max(entries.first()), applied, |entry| {
        let revision = (entry.index == applied).then(|| store.revision());
        report_to_observer(observer, &entry, revision, false);
        Ok(())
    })
}

/// Decodes the requests of an entry.
///
/// A membership change is the only request of an `EntryConfChangeV2`. Such an entry's `data` has
/// the change for raft-rs, so Urd's request is in its `context`, after the [`ProposalId`].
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

/// Checks that [`decode_batch`] will accept an entry that is to be proposed.
pub(super) fn check_entry(entry: &Entry) -> Result<(), InvalidEntry> {
    let (request_count, conf_change_count) = Batch::check(batch_bytes(entry))?;
    check_kind(is_conf_change(entry), request_count, conf_change_count)
}

pub(super) fn is_conf_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal
}

/// The encoded requests of an entry, without a copy. See [`decode_batch`].
fn batch_bytes(entry: &Entry) -> Bytes {
    if is_conf_change(entry) {
        batch_in_context(&entry.context).unwrap_or_default()
    } else {
        entry.data.clone()
    }
}

fn check_kind(
    is_conf_change: bool,
    request_count: usize,
    conf_change_count: usize,
) -> Result<(), InvalidEntry> {
    let is_valid = if is_conf_change {
        request_count == 1 && conf_change_count == 1
    } else {
        conf_change_count == 0
    };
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
    let mut next_index = low;
    while next_index <= high {
        let records = entries.read(next_index, high + 1, REPLAY_BYTES).map_err(Fatal::from)?;
        if records.is_empty() {
            return Err(E::from(Fatal::Gap {
                first: entries.first(),
                last: entries.last(),
                what: "the next entry to read",
                found: next_index,
            }));
        }
        for (index, payload) in records {
            each(entry::decode(index, payload).map_err(Fatal::from)?)?;
            next_index = index + 1;
        }
    }
    Ok(())
}
