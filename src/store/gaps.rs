//! The revisions that a recovery skips, because the lost history may have used them.
//!
//! 1. A recovery *opens* a gap. This reads no clock, so that members which are restored separately
//!    have the same data.
//! 2. The first entry of the next leader has that leader's time, which *closes* the gap: it fixes
//!    its end. No write can precede that entry.
//! 3. The store's revision stays before the gap until the first write *passes* it. It is passed
//!    earlier, without a change, if a client has to learn that its revision is lost.
//! 4. A compaction beyond the start of the gap drops it.
//!
//! If the recovered data end with [unconfirmed](super::unconfirmed) writes, their revisions are lost
//! too, and the gap is passed as soon as it is closed.
//!
//! The record has little-endian numbers of 8 bytes: 1 if a gap is open and otherwise 0, the two
//! fields of [`Confirmed`] or zeros, and then `confirmed`, `after` and `end` of each closed gap, the
//! oldest first.

use std::sync::Arc;
use std::time::Duration;

use urd_base::ids::Revision;
use urd_base::limits::NUMBER_MAX;
use urd_base::numbers::{ByteReader, put_numbers};
use urd_engine::{ChangeId, Checked, Engine, EngineReader};

use super::fault::StoreFault;
use super::keys::GAPS_KEY;
use super::meta::StoreMeta;

/// Most gaps that a store remembers. A further one drops the oldest.
const GAPS_MAX: usize = 64;
/// Leaves room for more writes than any cluster will make.
const END_MAX: i64 = (NUMBER_MAX / 4 * 3).cast_signed();

/// No change has a revision above `after` and up to `end`. Both have the same data. The
/// revisions strictly between `confirmed` and `end` are *lost*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The last revision that is known to be the same in the lost history. At most `after`.
    pub confirmed: Revision,
    /// The revision of the recovered data.
    pub after: Revision,
    /// The first write after the recovery gets the revision that follows this one.
    pub end: Revision,
}

impl Gap {
    pub fn new(after: Revision, end: Revision) -> Self {
        Self { confirmed: after, after, end }
    }

    pub fn has_lost(self, revision: Revision) -> bool {
        self.confirmed < revision && revision < self.end
    }

    /// Whether this store has never been at `revision`.
    pub fn skips(self, revision: Revision) -> bool {
        self.after < revision && revision < self.end
    }
}

/// How far the data had come with the last entry that is known to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    pub revision: Revision,
    pub v2_index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// In order, and without overlaps. Only a standby has gaps that begin after its revision.
    closed: Vec<Gap>,
    is_open: bool,
    /// Set if unconfirmed writes wait for a gap to close.
    confirmed: Option<Confirmed>,
}

impl Gaps {
    /// Whether a recovery waits for a leader's time.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// `None` unless unconfirmed writes wait for a gap to close.
    pub fn confirmed(&self) -> Option<Confirmed> {
        self.confirmed
    }

    /// The closed gaps, the oldest first.
    pub fn closed(&self) -> &[Gap] {
        &self.closed
    }

    /// The newest gap in which `revision` is lost.
    #[inline]
    pub fn losing(&self, revision: Revision) -> Option<Gap> {
        self.closed.iter().copied().rfind(|gap| gap.has_lost(revision))
    }

    /// The highest revision that is known to have the same data as `revision`. The next change
    /// gets the revision after it.
    #[inline]
    pub fn skip_forward(&self, revision: Revision) -> Revision {
        if self.closed.last().is_none_or(|newest| newest.end <= revision) {
            return revision;
        }
        self.closed.iter().fold(revision, |at, gap| if gap.after == at { gap.end } else { at })
    }

    /// The revision that is `count` writes before `revision`. With 0, that of the last write.
    pub fn count_back(&self, revision: Revision, count: i64) -> Revision {
        let mut at = revision.0.saturating_sub(count);
        for gap in self.closed.iter().rev().filter(|gap| gap.end <= revision) {
            if at <= gap.end.0 {
                at = at.saturating_sub(gap.end.0 - gap.after.0);
            }
        }
        Revision(at)
    }

    /// The number of revisions up to `revision` that no write has got.
    pub fn skipped_until(&self, revision: Revision) -> i64 {
        let passed = self.closed.iter().filter(|gap| gap.end <= revision);
        passed.map(|gap| gap.end.0 - gap.after.0).sum()
    }

    /// The end of a gap that is closed at the time `now`, in a store at `revision`. The lost history
    /// may have passed the gaps that this store has not.
    pub fn next_end(&self, revision: Revision, now: Duration) -> Revision {
        let known = self.closed.last().map_or(revision, |newest| newest.end.max(revision));
        Revision(number_after_recovery(known.0, now))
    }

    pub(super) fn opened(&self) -> Self {
        Self { is_open: true, ..self.clone() }
    }

    pub(super) fn with_confirmed(&self, confirmed: Option<Confirmed>) -> Self {
        Self { confirmed, ..self.clone() }
    }

    /// Adds `gap`, which replaces those that are not passed at its start.
    pub(super) fn closed_with(&self, mut gap: Gap) -> Self {
        let mut closed = self.closed.clone();
        for replaced in closed.extract_if(.., |earlier| earlier.end > gap.after) {
            gap.confirmed = gap.confirmed.min(replaced.confirmed);
        }
        closed.extend((gap.after < gap.end).then_some(gap));
        closed.drain(..closed.len().saturating_sub(GAPS_MAX));
        Self { closed, ..Self::default() }
    }

    /// `None` if a compaction at `compacted` drops no gap.
    pub(super) fn after_compaction(&self, compacted: Revision) -> Option<Self> {
        let dropped = self.closed.partition_point(|gap| gap.after < compacted);
        (dropped > 0).then(|| Self { closed: self.closed[dropped..].to_vec(), ..*self })
    }

    /// The closed gaps that agree with a store's data. For example, etcd ignores the gaps of a
    /// snapshot, and may have written into one since.
    pub(super) fn fitting(&self, reader: &EngineReader, meta: &StoreMeta) -> Checked<Self> {
        let mut closed = Vec::new();
        for &gap in &self.closed {
            let next_change = reader.changes(ChangeId::first_of(gap.after.next()))?.peek()?;
            if gap.after >= meta.compacted
                && !gap.skips(meta.revision)
                && next_change.is_none_or(|change| change.revision > gap.end)
            {
                closed.push(gap);
            }
        }
        Ok(Self { closed, ..Self::default() })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_numbers(&mut bytes, &[self.is_open.into()]);
        let confirmed = self.confirmed.map(|it| [it.revision.0.cast_unsigned(), it.v2_index]);
        put_numbers(&mut bytes, &confirmed.unwrap_or_default());
        for gap in &self.closed {
            let revisions = [gap.confirmed, gap.after, gap.end];
            put_numbers(&mut bytes, &revisions.map(|it| it.0.cast_unsigned()));
        }
        bytes
    }

    /// For responses, which leave out an empty field.
    pub fn encode_if_any(&self) -> Vec<u8> {
        if self.closed.is_empty() { Vec::new() } else { self.encode() }
    }

    /// Decodes untrusted bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader { unread: bytes };
        let is_open = reader.u64().filter(|flag| *flag <= 1)? == 1;
        let confirmed = match reader.numbers()? {
            [0, 0] => None,
            [revision @ 1..=NUMBER_MAX, v2_index] => {
                Some(Confirmed { revision: Revision(revision.cast_signed()), v2_index })
            }
            _ => return None,
        };
        let mut closed = Vec::new();
        let mut earliest = 1;
        while !reader.unread.is_empty() {
            let [confirmed, after, end] = reader.numbers()?;
            if !(1..=after).contains(&confirmed)
                || after < earliest
                || end <= after
                || end > END_MAX.cast_unsigned()
            {
                return None;
            }
            earliest = end;
            closed.push(Gap {
                confirmed: Revision(confirmed.cast_signed()),
                after: Revision(after.cast_signed()),
                end: Revision(end.cast_signed()),
            });
        }
        (closed.len() <= GAPS_MAX).then_some(Self { closed, is_open, confirmed })
    }

    pub(super) fn read(reader: &EngineReader) -> Result<Self, StoreFault> {
        let Some(record) = reader.get(GAPS_KEY)? else { return Ok(Self::default()) };
        Self::decode(record).ok_or_else(|| StoreFault::new("the revision gaps are not readable"))
    }

    /// Stores these gaps, and makes them the `current` ones.
    pub(super) fn replace(self, current: &mut Arc<Self>, engine: &mut Engine) -> Checked<()> {
        if self.is_empty() {
            engine.remove(GAPS_KEY)?;
        } else {
            engine.insert(GAPS_KEY, &self.encode())?;
        }
        *current = Arc::new(self);
        Ok(())
    }
}

/// The number to which a counter skips in a recovery at the Unix time `now`, if `known` is the
/// highest value that the recovered data know of.
///
/// Nothing records how far the lost cluster came, and the same backup may be restored again, so a
/// fixed increment would repeat numbers. The clock is ahead of every cluster that has averaged
/// fewer than 100,000 writes per second since its last recovery. That rate keeps revisions below
/// 10^14 for decades, above which Lua rounds them when it prints them. If the data are ahead of the
/// clock, one of the two clocks was wrong, and the sum still grows with the time.
pub(super) fn number_after_recovery(known: i64, now: Duration) -> i64 {
    /// 2026-01-01.
    const EPOCH: Duration = Duration::from_secs(1_767_225_600);
    /// For a clock that has not been set.
    const SKIPPED_MIN: i64 = 1_000_000_000;
    let ticks = i64::try_from(now.saturating_sub(EPOCH).as_micros() / 10).unwrap_or(i64::MAX);
    let by_clock = ticks.saturating_add(SKIPPED_MIN);
    let skipped = if by_clock > known { by_clock } else { known.saturating_add(by_clock) };
    skipped.min(END_MAX).max(known)
}
