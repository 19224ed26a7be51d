//! v2's index and counters, in one record of the tables.
//!
//! ```text
//! index    8        the newest index
//! first    8        the oldest kept event, if there is one
//! bytes    8        size of the kept events
//! counts   13 * 8   requests, in the order of `Counts`
//! auth     8        1 if auth is enabled, otherwise 0
//! ```
//!
//! All big-endian. Without a record, nothing has been written yet.

use urd_base::limits::NUMBER_MAX;
use urd_engine::EngineReader;

use crate::fault::StoreFault;
use crate::keys::V2_NUMBERS_KEY;

const COUNTS: usize = 13;
const NUMBERS_BYTES: usize = (4 + COUNTS) * 8;

/// The v2 index of a new single-member cluster: etcd makes three internal v2 writes before any client writes.
const FIRST_INDEX: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbers {
    pub index: u64,
    /// The lowest v2 index from which the event history is complete. At most one more than the newest v2 index.
    pub first: u64,
    pub(super) bytes: u64,
    pub(super) counts: Counts,
    /// Whether v2's authentication is enabled. Cached from the node `AUTH_ENABLED`, since every request needs it.
    pub(crate) auth_enabled: bool,
}

impl Default for Numbers {
    fn default() -> Self {
        Self {
            index: FIRST_INDEX,
            first: 1,
            bytes: 0,
            counts: Counts::default(),
            auth_enabled: false,
        }
    }
}

/// Number of requests by kind and result, for `/v2/stats/store`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub sets: Ends,
    pub creates: Ends,
    pub updates: Ends,
    pub swaps: Ends,
    pub deletes: Ends,
    pub compared_deletes: Ends,
    pub expired: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    pub success: u64,
    pub fail: u64,
}

impl Ends {
    pub(super) fn count(&mut self, is_success: bool) {
        if is_success { self.success += 1 } else { self.fail += 1 }
    }
}

impl Numbers {
    /// The initial v2 index and counters. A new etcd cluster makes two v2 writes for each member, and one for the version.
    pub(crate) fn of_cluster(members: usize) -> Self {
        Self { index: 2 * members as u64 + 1, ..Self::default() }
    }

    pub(crate) fn encode(&self) -> [u8; NUMBERS_BYTES] {
        let Self { index, first, bytes, counts, auth_enabled } = self;
        let Counts { sets, creates, updates, swaps, deletes, compared_deletes, expired } = counts;
        let mut encoded = [0; NUMBERS_BYTES];
        let ends = [sets, creates, updates, swaps, deletes, compared_deletes];
        let ends = ends.into_iter().flat_map(|ends| [ends.success, ends.fail]);
        let numbers = [*index, *first, *bytes].into_iter().chain(ends).chain([*expired]);
        let numbers = numbers.chain([u64::from(*auth_enabled)]);
        for (field, number) in encoded.chunks_exact_mut(8).zip(numbers) {
            field.copy_from_slice(&number.to_be_bytes());
        }
        encoded
    }

    /// Reads v2's index and counters, or their defaults if there is no record. Fails if the record is damaged.
    pub(crate) fn open(reader: &EngineReader) -> Result<Self, StoreFault> {
        match reader.get(V2_NUMBERS_KEY)? {
            None => Ok(Self::default()),
            Some(numbers) => Self::decode(numbers)
                .ok_or_else(|| StoreFault::new("v2's numbers are not readable")),
        }
    }

    /// Decodes the record with v2's index and counters. `None` if the bytes are invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; NUMBERS_BYTES] = bytes.try_into().ok()?;
        let (numbers, _) = bytes.as_chunks::<8>();
        let mut numbers = numbers.iter().map(|number| u64::from_be_bytes(*number));
        let mut next = || numbers.next();
        let index = next()?;
        let first = next()?;
        let bytes = next()?;
        let mut ends = || Some(Ends { success: next()?, fail: next()? });
        let sets = ends()?;
        let creates = ends()?;
        let updates = ends()?;
        let swaps = ends()?;
        let deletes = ends()?;
        let compared_deletes = ends()?;
        let expired = next()?;
        let auth_enabled = match next()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let counts = Counts { sets, creates, updates, swaps, deletes, compared_deletes, expired };
        let is_sound = index <= NUMBER_MAX && (1..=index + 1).contains(&first);
        if !is_sound {
            return None;
        }
        Some(Self { index, first, bytes, counts, auth_enabled })
    }
}
