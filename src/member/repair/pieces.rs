//! The requests of a member under repair, and the responses that need no running raft.
//!
//! ```text
//! request   kind u8 | member u64 | two numbers u64
//! response  a record, an entry as the log has it, or an offer: index u64 | term u64
//!           empty if the peer does not have it
//! ```

use bytes::Bytes;
use urd_base::ids::{Index, MemberId, Revision, Term};
use urd_base::numbers::{ByteReader, put_numbers};
use urd_engine::{ChangeId, StoreSalvage};
use urd_wal::salvage::Fragment;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WantedPiece {
    /// The record of one change in the keys' history.
    Change(ChangeId),
    /// The raft entry just before the one with this index and term.
    EntryBefore { index: Index, term: Term },
    /// Requests a snapshot at index `min_index` or later. The response is an [`Offer`].
    Snapshot { min_index: Index, only_from_leader: bool },
    /// Asks the leader to append an empty entry and send a snapshot that includes it. The response
    /// is an [`Offer`].
    FreshSnapshot,
}

impl WantedPiece {
    pub(crate) fn encode(self, from: MemberId) -> Bytes {
        let (kind, first_argument, second_argument) = match self {
            Self::Change(id) => (0, id.revision.0.cast_unsigned(), id.sub.into()),
            Self::EntryBefore { index, term } => (1, index.0, term.0),
            Self::Snapshot { min_index, only_from_leader } => {
                (2, min_index.0, only_from_leader.into())
            }
            Self::FreshSnapshot => (3, 0, 0),
        };
        let mut bytes = vec![kind];
        put_numbers(&mut bytes, &[from.0, first_argument, second_argument]);
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<(MemberId, Self)> {
        let (&kind, rest) = bytes.split_first()?;
        let [from, first_argument, second_argument] = ByteReader { unread: rest }.numbers()?;
        let wanted = match kind {
            0 => Self::Change(ChangeId {
                revision: Revision(first_argument.cast_signed()),
                sub: second_argument.try_into().ok()?,
            }),
            1 => Self::EntryBefore { index: Index(first_argument), term: Term(second_argument) },
            2 => Self::Snapshot {
                min_index: Index(first_argument),
                only_from_leader: second_argument != 0,
            },
            3 => Self::FreshSnapshot,
            _ => return None,
        };
        Some((MemberId(from), wanted))
    }
}

/// A peer's response that it will send a snapshot: its current term, and an index that the snapshot
/// will include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    pub index: Index,
    pub term: Term,
}

impl Offer {
    pub fn encode(self) -> Bytes {
        [self.index.0, self.term.0].map(u64::to_le_bytes).concat().into()
    }

    pub fn decode(bytes: Bytes) -> Option<Self> {
        let [index, term] = ByteReader { unread: &bytes[..] }.numbers()?;
        Some(Self { index: Index(index), term: Term(term) })
    }
}

/// The undamaged records and log entries in the files of a member under repair.
#[derive(Default)]
pub struct SalvagedPieces {
    pub(super) store: Option<StoreSalvage>,
    pub(super) log: Vec<Fragment>,
}

impl SalvagedPieces {
    /// The wanted piece, if it is intact here. A member under repair sends no snapshots.
    pub fn get(&self, wanted: WantedPiece) -> Option<Bytes> {
        match wanted {
            WantedPiece::Change(id) => self.store.as_ref()?.record(id).map(Bytes::copy_from_slice),
            WantedPiece::EntryBefore { index, term } => self.log.iter().find_map(|fragment| {
                entry_before(|at| fragment.get(at).map(Bytes::copy_from_slice), index, term)
            }),
            WantedPiece::Snapshot { .. } | WantedPiece::FreshSnapshot => None,
        }
    }
}

/// The encoded raft entry before the one with `index` and `term`, if the gapless log that
/// `read_entry` reads by index provably has it.
pub(super) fn entry_before(
    read_entry: impl Fn(u64) -> Option<Bytes>,
    index: Index,
    term: Term,
) -> Option<Bytes> {
    let previous_entry = read_entry(index.0.checked_sub(1)?)?;
    // The requester's entry at `index` came from the leader of `term`. If this log's entry at
    // `index - 1` or `index` has that term too, both logs match that leader's up to `index - 1`
    // (raft's Log Matching property).
    let is_of_term = |payload: &[u8]| term_of(payload) == Some(term);
    let logs_match =
        is_of_term(&previous_entry) || read_entry(index.0).is_some_and(|it| is_of_term(&it));
    logs_match.then_some(previous_entry)
}

/// The term of an entry that is encoded as in the log.
pub(super) fn term_of(payload: &[u8]) -> Option<Term> {
    Some(Term(u64::from_le_bytes(*payload.first_chunk()?)))
}
