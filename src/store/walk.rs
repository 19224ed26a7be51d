//! Walks the keys of a range at a revision, and visits the visible version of each live key.
//!
//! Between slices a walk keeps only its position, so it can serve a range of any size in bounded
//! slices on any shard. [`scan`](super::scan) filters, sorts and limits.

use std::ops::ControlFlow;
use std::task::Poll;

pub(super) use urd_engine::Direction;
use urd_engine::{ChangeId, Checked, EngineReader, IndexEntry};

use super::record::{LiveKeyValue, LoadedKeyValue};
use super::work::spend;

/// Cost of reading one key in the budget of a scan step, besides the bytes that it yields.
const KEY_COST_BYTES: usize = 32;
/// The most values that are prefetched together. Values are scattered over the history, so each is
/// a cache miss.
const BATCH_KEYS_MAX: usize = 32;
/// The longest key that a paused walk copies.
const COPIED_KEY_BYTES_MAX: usize = 1024;

/// A range of user keys, from `from` up to and without `to`.
#[derive(Clone, Debug)]
pub(super) struct UserKeyBounds {
    pub(super) from: Vec<u8>,
    /// The exclusive end, never before `from`. `None`: all keys from `from` on, or only `from` if
    /// `is_one_key`.
    pub(super) to: Option<Vec<u8>>,
    /// Whether the range was given as one key.
    pub(super) is_one_key: bool,
}

impl UserKeyBounds {
    /// A range as in requests: without `range_end` only the key, with `\0` all keys from it on.
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> Self {
        let to = match range_end {
            [] | [0] => None,
            // An end before the start gives an empty range.
            _ => Some(range_end.max(key).to_vec()),
        };
        Self { from: key.to_vec(), to, is_one_key: range_end.is_empty() }
    }

    pub(super) fn all() -> Self {
        Self::new(&[], &[0])
    }

    fn none() -> Self {
        Self { from: Vec::new(), to: Some(Vec::new()), is_one_key: false }
    }

    /// Whether a bound is too long for a paused read to hold.
    fn has_long_key(&self) -> bool {
        self.from.len().max(self.to.as_ref().map_or(0, Vec::len)) > COPIED_KEY_BYTES_MAX
    }

    /// The key range's start and its exclusive end, `None` if unbounded. Must not be called if
    /// `is_one_key`.
    pub(super) fn range(&self) -> (&[u8], Option<&[u8]>) {
        debug_assert!(!self.is_one_key);
        (&self.from, self.to.as_deref())
    }
}

/// The keys that a walk has yet to visit, with the fields of [`UserKeyBounds`].
#[derive(Clone, Debug)]
pub(super) struct Unvisited {
    from: Position,
    to: Option<Position>,
    is_one_key: bool,
}

/// A bound of a walk. Many walks may be paused at once, so a long key stays in the history.
#[derive(Clone, Debug)]
enum Position {
    Copied(Vec<u8>),
    KeyOf(ChangeId),
}

impl Position {
    /// `None` for a long key that is not live, at which a walk cannot pause.
    fn at(key: &[u8], live_version: Option<ChangeId>) -> Option<Self> {
        if key.len() <= COPIED_KEY_BYTES_MAX {
            return Some(Self::Copied(key.to_vec()));
        }
        live_version.map(Self::KeyOf)
    }

    /// Replaces a long bound by the next live key, which selects the same keys. `None` if no key
    /// follows.
    fn of_bound(key: Vec<u8>, reader: &EngineReader, until: ChangeId) -> Checked<Option<Self>> {
        if key.len() <= COPIED_KEY_BYTES_MAX {
            return Ok(Some(Self::Copied(key)));
        }
        Ok(reader.keys_from(&key, until)?.next_live(None)?.map(|next| Self::KeyOf(next.id)))
    }

    #[inline]
    fn key<'a>(&'a self, reader: &'a EngineReader) -> Checked<&'a [u8]> {
        match self {
            Self::Copied(key) => Ok(key),
            Self::KeyOf(put) => Ok(LoadedKeyValue::read_existing(reader, *put)?.key),
        }
    }
}

impl From<UserKeyBounds> for Unvisited {
    fn from(UserKeyBounds { from, to, is_one_key }: UserKeyBounds) -> Self {
        Self { from: Position::Copied(from), to: to.map(Position::Copied), is_one_key }
    }
}

impl Unvisited {
    /// The keys in `bounds` after the change `until`, without a copy of a long bound.
    #[inline]
    pub(super) fn at(
        bounds: UserKeyBounds,
        reader: &EngineReader,
        until: ChangeId,
    ) -> Checked<Self> {
        if !bounds.has_long_key() {
            return Ok(bounds.into());
        }
        let UserKeyBounds { from, to, is_one_key } = bounds;
        let from = if is_one_key {
            find_at(reader, &from, until)?.map(|live| Position::KeyOf(live.id))
        } else {
            Position::of_bound(from, reader, until)?
        };
        let Some(from) = from else { return Ok(UserKeyBounds::none().into()) };
        let to = to.map_or(Ok(None), |to| Position::of_bound(to, reader, until))?;
        Ok(Self { from, to, is_one_key })
    }

    fn range<'a>(&'a self, reader: &'a EngineReader) -> Checked<(&'a [u8], Option<&'a [u8]>)> {
        Ok((self.from.key(reader)?, self.to.as_ref().map(|to| to.key(reader)).transpose()?))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WalkProgress {
    More,
    Done,
}

#[derive(Clone, Debug)]
pub(super) struct Walk {
    /// The walk sees the keys as they were right after this change; later changes are invisible.
    pub(super) until: ChangeId,
    direction: Direction,
    unvisited: Unvisited,
    /// Whether the walk's callback reads the keys' values. This flag only affects prefetching.
    pub(super) prefetches_values: bool,
}

impl Walk {
    /// A walk of the keys as they were after a change, which may be in the middle of a transaction.
    pub(super) fn new(unvisited: Unvisited, until: ChangeId, direction: Direction) -> Self {
        Self { until, direction, unvisited, prefetches_values: false }
    }

    /// Visits keys until none is left, `visit` breaks, or `budget` is spent. Each key costs the
    /// byte count that `visit` returns. A range adds a fixed cost per key; for a single key, the
    /// caller's cost per operation covers that. Reads at least one key, if there is one. Do not
    /// call it again after `Done`.
    pub(super) fn run(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        mut visit: impl FnMut(LiveKeyValue<'_>) -> Checked<ControlFlow<(), usize>>,
    ) -> Checked<WalkProgress> {
        if !self.unvisited.is_one_key {
            return self.run_range(reader, budget, visit);
        }
        let flow = find_at(reader, self.unvisited.from.key(reader)?, self.until)?
            .map(&mut visit)
            .transpose()?;
        spend(budget, flow.and_then(ControlFlow::continue_value).unwrap_or(0));
        Ok(WalkProgress::Done)
    }

    fn run_range(
        &mut self,
        reader: &EngineReader,
        budget: &mut usize,
        mut visit: impl FnMut(LiveKeyValue<'_>) -> Checked<ControlFlow<(), usize>>,
    ) -> Checked<WalkProgress> {
        let (from, to) = self.unvisited.range(reader)?;
        let direction = self.direction;
        let (mut keys, limit) = match direction {
            Direction::Ascending => (reader.keys_from(from, self.until)?, to),
            Direction::Descending => (reader.keys_before(to, self.until)?, Some(from)),
        };
        let mut batch = Vec::<(&[u8], Option<IndexEntry<'_>>)>::new();
        let mut places = Vec::new();
        // Keys are read in batches, so that their values can be prefetched together. Batches begin
        // small, since `visit` may stop after a few keys.
        let mut batch_len = 2;
        let mut last_visited = None;
        let position = 'walk: loop {
            batch.clear();
            while batch.len() < batch_len
                && let Some(key) = keys.try_next(limit)?
            {
                batch.push(key);
            }
            if batch.is_empty() {
                return Ok(WalkProgress::Done);
            }
            batch_len = BATCH_KEYS_MAX.min(2 * batch_len);
            if self.prefetches_values {
                let live =
                    batch.iter().filter_map(|(_, entry)| entry.filter(|entry| entry.is_live));
                reader.prefetch_changes(live.map(|entry| entry.id), |place| places.push(place))?;
            }
            let mut places = places.drain(..);
            for &(key, entry) in &batch {
                // Pause once the budget is spent, but not before the first key, so that each call
                // makes progress.
                let next = (key, entry.filter(|entry| entry.is_live).map(|entry| entry.id));
                if *budget == 0
                    && let Some(last) = last_visited
                    && let (key, put) = if direction == Direction::Ascending { next } else { last }
                    && let Some(position) = Position::at(key, put)
                {
                    break 'walk position;
                }
                last_visited = Some(next);
                let flow = match entry.and_then(|entry| LiveKeyValue::of_entry(reader, entry)) {
                    Some(mut live) => {
                        live.record.value.place = places.next().unwrap_or_default();
                        visit(live)?
                    }
                    // The key is deleted, or does not exist yet, as of the change `until`.
                    None => ControlFlow::Continue(0),
                };
                let ControlFlow::Continue(cost_bytes) = flow else {
                    return Ok(WalkProgress::Done);
                };
                spend(budget, cost_bytes.saturating_add(KEY_COST_BYTES));
            }
        };
        // Shrink the range to the keys that are left for the next call. Its end is exclusive.
        match direction {
            Direction::Ascending => self.unvisited.from = position,
            Direction::Descending => self.unvisited.to = Some(position),
        }
        Ok(WalkProgress::More)
    }
}

/// Visits the newest version of each live key in the range `unvisited`, until `visit` breaks. Only
/// `visit` takes its costs from the budget `work`. If it runs out, returns `Pending` and leaves the
/// unvisited range in `unvisited`.
pub(super) fn walk_newest<'a>(
    reader: &'a EngineReader,
    unvisited: &mut Unvisited,
    work: &mut usize,
    mut visit: impl FnMut(LiveKeyValue<'a>, &mut usize) -> Checked<ControlFlow<()>>,
) -> Poll<Checked<()>> {
    if unvisited.is_one_key {
        if let Some(live) = find_newest(reader, unvisited.from.key(reader)?)? {
            // No key follows, so a break changes nothing.
            _ = visit(live, work)?;
        }
        return Poll::Ready(Ok(()));
    }
    let (from, to) = unvisited.range(reader)?;
    let mut keys = reader.keys_from(from, ChangeId::MAX)?;
    let mut is_first = true;
    while let Some(live) = keys.next_live(to)?.and_then(|it| LiveKeyValue::of_entry(reader, it)) {
        // Never pause before the first key, so that each call makes progress.
        if !is_first
            && *work == 0
            && let Some(position) = Position::at(live.key, Some(live.id))
        {
            unvisited.from = position;
            return Poll::Pending;
        }
        is_first = false;
        if visit(live, work)?.is_break() {
            break;
        }
    }
    Poll::Ready(Ok(()))
}

/// The version of `key` that is visible right after the change `until`. `None` if the key did not
/// exist then.
#[inline]
pub(super) fn find_at<'a>(
    reader: &'a EngineReader,
    key: &[u8],
    until: ChangeId,
) -> Checked<Option<LiveKeyValue<'a>>> {
    Ok(reader.find(key, until)?.and_then(|entry| LiveKeyValue::of_entry(reader, entry)))
}

/// The newest version of a key, unless it is deleted.
#[inline]
pub(super) fn find_newest<'a>(
    reader: &'a EngineReader,
    key: &[u8],
) -> Checked<Option<LiveKeyValue<'a>>> {
    find_at(reader, key, ChangeId::MAX)
}
