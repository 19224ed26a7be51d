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

use bytes::{Buf, BufMut};
use urd_base::limits::NUMBER_MAX;
use urd_engine::EngineReader;

use crate::fault::StoreFault;
use crate::keys::V2_NUMBERS_KEY;

const COUNTS: usize = 13;
const NUMBERS_BYTES: usize = (4 + COUNTS) * 8;

/// The v2 index of a new single-member cluster: etcd makes three internal v2 writes before any
/// client writes.
const FIRST_INDEX: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct V2Meta {
    pub index: u64,
    /// The lowest v2 index from which the event history is complete. At most one more than the
    /// newest v2 index.
    pub first_event_index: u64,
    /// Size of the kept events' records.
    pub(super) event_bytes: u64,
    pub(super) counts: Counts,
    /// Whether v2's authentication is enabled. Cached from the node `AUTH_ENABLED`, since every
    /// request needs it.
    pub(crate) auth_enabled: bool,
}

impl Default for V2Meta {
    fn default() -> Self {
        Self {
            index: FIRST_INDEX,
            // A watch from below this index fails as outdated. No event is evicted yet, so none may
            // fail.
            first_event_index: 1,
            event_bytes: 0,
            counts: Counts::default(),
            auth_enabled: false,
        }
    }
}

/// Number of requests by kind and result, for `/v2/stats/store`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub sets: OutcomeCounts,
    pub creates: OutcomeCounts,
    pub updates: OutcomeCounts,
    pub swaps: OutcomeCounts,
    pub deletes: OutcomeCounts,
    pub compared_deletes: OutcomeCounts,
    pub expired: u64,
}

impl Counts {
    /// Each count with its name in etcd's JSON, in etcd's order.
    pub fn by_name(&mut self) -> [(&'static str, &mut u64); COUNTS] {
        [
            ("setsSuccess", &mut self.sets.success),
            ("setsFail", &mut self.sets.fail),
            ("deleteSuccess", &mut self.deletes.success),
            ("deleteFail", &mut self.deletes.fail),
            ("updateSuccess", &mut self.updates.success),
            ("updateFail", &mut self.updates.fail),
            ("createSuccess", &mut self.creates.success),
            ("createFail", &mut self.creates.fail),
            ("compareAndSwapSuccess", &mut self.swaps.success),
            ("compareAndSwapFail", &mut self.swaps.fail),
            ("compareAndDeleteSuccess", &mut self.compared_deletes.success),
            ("compareAndDeleteFail", &mut self.compared_deletes.fail),
            ("expireCount", &mut self.expired),
        ]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutcomeCounts {
    pub success: u64,
    pub fail: u64,
}

impl OutcomeCounts {
    pub(super) fn count(&mut self, is_success: bool) {
        if is_success { self.success += 1 } else { self.fail += 1 }
    }
}

impl V2Meta {
    /// The initial v2 index and counters. A new etcd cluster makes two v2 writes for each member,
    /// and one for the version.
    pub(crate) fn of_cluster(members: usize) -> Self {
        Self { index: 2 * members as u64 + 1, ..Self::default() }
    }

    /// All fields but `auth_enabled`, in the order of the record.
    fn fields(&mut self) -> [&mut u64; 3 + COUNTS] {
        let Self { index, first_event_index, event_bytes, counts, auth_enabled: _ } = self;
        let Counts { sets, creates, updates, swaps, deletes, compared_deletes, expired } = counts;
        [
            index,
            first_event_index,
            event_bytes,
            &mut sets.success,
            &mut sets.fail,
            &mut creates.success,
            &mut creates.fail,
            &mut updates.success,
            &mut updates.fail,
            &mut swaps.success,
            &mut swaps.fail,
            &mut deletes.success,
            &mut deletes.fail,
            &mut compared_deletes.success,
            &mut compared_deletes.fail,
            expired,
        ]
    }

    pub(crate) fn encode(mut self) -> [u8; NUMBERS_BYTES] {
        let mut encoded = [0; NUMBERS_BYTES];
        let mut rest = &mut encoded[..];
        for field in self.fields() {
            rest.put_u64(*field);
        }
        rest.put_u64(self.auth_enabled.into());
        encoded
    }

    pub(crate) fn open(reader: &EngineReader) -> Result<Self, StoreFault> {
        match reader.get(V2_NUMBERS_KEY)? {
            None => Ok(Self::default()),
            Some(record) => Self::decode(record)
                .ok_or_else(|| StoreFault::new("the v2 metadata is not readable")),
        }
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut v2_meta = Self::default();
        for field in v2_meta.fields() {
            *field = bytes.try_get_u64().ok()?;
        }
        v2_meta.auth_enabled = match u64::from_be_bytes(bytes.try_into().ok()?) {
            0 => false,
            1 => true,
            _ => return None,
        };
        let is_valid = v2_meta.index <= NUMBER_MAX
            && (1..=v2_meta.index + 1).contains(&v2_meta.first_event_index);
        is_valid.then_some(v2_meta)
    }
}
