//! The store's position, in one record of the tables, so that a checkpoint always has the log
//! position of its data.
//!
//! ```text
//! applied    8    index of the last applied entry
//! term       8    its term
//! revision   8    the newest revision
//! compacted  8    reads before this revision are rejected; -1 before the first compaction
//! finished   8    superseded changes up to this revision have been removed; -1 before the first time
//! ```
//!
//! All big-endian. `finished` is this member's own progress, not replicated state. The engine knows
//! it, too.

use urd_base::ids::{Index, Revision, Term};
use urd_base::limits::NUMBER_MAX;

const META_BYTES: usize = 5 * 8;
/// The compacted revision before the first compaction, as in etcd.
pub const NOT_COMPACTED: Revision = Revision(-1);

/// Index and term of the last raft entry that a view or a checkpoint contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    pub index: Index,
    pub term: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreMeta {
    pub applied: Index,
    pub term: Term,
    pub(super) revision: Revision,
    /// The revision of the last compaction, or -1 before the first one. Invariant: at most
    /// `revision`.
    pub compacted: Revision,
    /// Superseded changes up to this revision have been removed. Invariant: at most `compacted`.
    pub finished_compaction: Revision,
}

impl Default for StoreMeta {
    /// An empty store: at revision 1, as in etcd.
    fn default() -> Self {
        Self {
            applied: Index(0),
            term: Term(0),
            revision: Revision(1),
            compacted: NOT_COMPACTED,
            finished_compaction: NOT_COMPACTED,
        }
    }
}

impl StoreMeta {
    pub(super) fn encode(&self) -> [u8; META_BYTES] {
        let numbers = [
            self.applied.0.to_be_bytes(),
            self.term.0.to_be_bytes(),
            self.revision.0.to_be_bytes(),
            self.compacted.0.to_be_bytes(),
            self.finished_compaction.0.to_be_bytes(),
        ];
        numbers.as_flattened().try_into().expect("invariant: five numbers")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[applied, term, revision, compacted, finished_compaction], []) = bytes.as_chunks()
        else {
            return None;
        };
        let meta = Self {
            applied: Index(u64::from_be_bytes(applied)),
            term: Term(u64::from_be_bytes(term)),
            revision: Revision(i64::from_be_bytes(revision)),
            compacted: Revision(i64::from_be_bytes(compacted)),
            finished_compaction: Revision(i64::from_be_bytes(finished_compaction)),
        };
        meta.has_valid_revisions().then_some(meta)
    }

    pub(super) fn assert_valid(&self) {
        assert!(
            self.has_valid_revisions(),
            "invariant: the revisions are in range and in order: {self:?}"
        );
    }

    fn has_valid_revisions(&self) -> bool {
        (1..=NUMBER_MAX).contains(&self.revision.0.cast_unsigned())
            && self.compacted <= self.revision
            && (NOT_COMPACTED..=self.compacted).contains(&self.finished_compaction)
    }
}
