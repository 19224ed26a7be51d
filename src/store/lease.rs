//! Leases and the keys attached to them.
//!
//! ```text
//! lease      varints: granted TTL; remaining TTL at the last checkpoint, 0 for the full TTL;
//!            index of the granting entry
//! attached   empty
//! ```
//!
//! A put attaches its key, an overwriting one moves it, a deletion detaches it (`mvcc`). A
//! revocation deletes all attached keys in one revision, in key order. Without attached keys it
//! makes no revision.
//!
//! The index distinguishes a lease from an earlier one with the same id, which a client may choose.
//! A leader proposes the expiry of a lease *as of* some entry; meanwhile the lease may be revoked
//! and its id granted again.
//!
//! The store has no clock. The leader's lessor (in `urd_member`) reads the [`LeaseChange`]s, and
//! proposes the expiry of leases.

use prost::encoding::{decode_varint, encode_varint};
use urd_base::ids::{Index, LeaseId};
use urd_engine::{Checked, Engine, EngineReader, TableCursor};

use super::keys;
use super::table_scan::TableScan;
use super::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The granted TTL, in seconds.
    pub ttl: i64,
    /// Remaining TTL in seconds at the last lease checkpoint. 0: no checkpoint since the lease was
    /// granted or renewed.
    pub remaining: i64,
    /// Index of the entry that granted the lease.
    pub granted: Index,
}

impl Lease {
    /// The id that means "no lease".
    pub const NONE: LeaseId = LeaseId(0);
    /// The value of `remaining` without a lease checkpoint: the whole TTL remains.
    pub(super) const NO_CHECKPOINT: i64 = 0;

    /// The TTL that a new leader gives the lease: the remaining one of the last lease checkpoint,
    /// or without a checkpoint the full one.
    pub fn seconds_left(&self) -> i64 {
        if self.remaining == Self::NO_CHECKPOINT { self.ttl } else { self.remaining }
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            ttl: decode_varint(&mut bytes).ok()?.cast_signed(),
            remaining: decode_varint(&mut bytes).ok()?.cast_signed(),
            granted: Index(decode_varint(&mut bytes).ok()?),
        })
    }

    /// Decodes a record of the table `lease`. Panics if it is invalid.
    pub fn read(bytes: &[u8]) -> Self {
        Self::decode(bytes).expect("invariant: a lease's numbers are whole")
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut record = Vec::new();
        for number in [self.ttl as u64, self.remaining as u64, self.granted.0] {
            encode_varint(number, &mut record);
        }
        record
    }
}

/// A change that an applied raft entry has made to the leases. The leader's lessor reads these to
/// schedule expiries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    Granted {
        id: LeaseId,
        ttl: i64,
    },
    Revoked {
        id: LeaseId,
        expired: bool,
    },
    /// A migration began or ended, so any lease may have changed. During a migration, the source
    /// cluster expires the leases.
    Replaced,
    /// A lease that was [kept alive after a migration](super::migration::Hold) has expired at etcd,
    /// so this cluster may expire it.
    Released {
        id: LeaseId,
    },
    /// All leases migrated from etcd may expire from now on. Their TTLs start over, since etcd may
    /// have just renewed them.
    HoldEnded,
}

pub(super) fn find(reader: &EngineReader, id: LeaseId) -> Checked<Option<Lease>> {
    Ok(reader.get(&keys::lease(id))?.map(Lease::read))
}

/// Finds the lease `id`, unless it was granted after raft index `as_of`: then it is a new lease
/// that reuses the id.
pub(super) fn find_as_of(
    reader: &EngineReader,
    id: LeaseId,
    as_of: Index,
) -> Checked<Option<Lease>> {
    Ok(find(reader, id)?.filter(|lease| lease.granted <= as_of))
}

pub(super) fn count(reader: &EngineReader) -> Checked<u64> {
    reader.count_records(keys::LEASES_BEGIN, keys::LEASES_END)
}

pub(super) fn insert(engine: &mut Engine, id: LeaseId, lease: &Lease) -> Checked<()> {
    engine.insert(&keys::lease(id), &lease.encode())
}

/// Removes the record of a lease, which must have no attached keys. False if the lease does not
/// exist.
pub(super) fn remove(engine: &mut Engine, id: LeaseId) -> Checked<bool> {
    engine.remove(&keys::lease(id))
}

/// All keys that are attached to a lease, in ascending order.
pub(super) fn attached_keys(reader: &EngineReader, id: LeaseId) -> Checked<AttachedKeys<'_>> {
    attached_keys_from(reader, id, &[])
}

/// The keys that are attached to a lease, in ascending order from `from` on.
pub(super) fn attached_keys_from<'a>(
    reader: &'a EngineReader,
    id: LeaseId,
    from: &[u8],
) -> Checked<AttachedKeys<'a>> {
    let mut start_key = Vec::new();
    keys::encode_attached(&mut start_key, id, from);
    reader.cursor_in(&start_key, keys::attached_end(id)).map(AttachedKeys)
}

pub(super) struct AttachedKeys<'a>(TableCursor<'a>);

impl<'a> AttachedKeys<'a> {
    pub(super) fn try_next(&mut self) -> Checked<Option<&'a [u8]>> {
        let record = self.0.try_next()?;
        Ok(record.and_then(|(key, _)| keys::parse_attached_key(key)).map(|(_, user_key)| user_key))
    }
}

impl View {
    pub fn lease(&self, id: LeaseId) -> Checked<Option<Lease>> {
        find(self.snapshot(), id)
    }

    pub fn lease_count(&self) -> Checked<u64> {
        count(self.snapshot())
    }

    /// Calls `visit` for up to `leases_max` leases, from `from` on, sorted by id. Returns the next
    /// id, if there are more.
    pub fn for_each_lease(
        &self,
        from: LeaseId,
        leases_max: usize,
        mut visit: impl FnMut(LeaseId, Lease),
    ) -> Checked<Option<LeaseId>> {
        let mut records =
            TableScan::new(self.snapshot(), &keys::lease(from), keys::parse_lease_key)?;
        for _ in 0..leases_max {
            let Some((id, value)) = records.try_next()? else { return Ok(None) };
            visit(id, Lease::read(value));
        }
        Ok(records.try_next()?.map(|(id, _)| id))
    }

    /// Calls `visit` for the keys attached to a lease, from `from` on in key order, up to about
    /// `bytes_max` bytes of keys. Returns the next key, if there are more.
    pub fn for_each_attached(
        &self,
        id: LeaseId,
        from: &[u8],
        bytes_max: usize,
        mut visit: impl FnMut(&[u8]),
    ) -> Checked<Option<Vec<u8>>> {
        let mut spent_bytes = 0;
        let mut user_keys = attached_keys_from(self.snapshot(), id, from)?;
        while let Some(user_key) = user_keys.try_next()? {
            if spent_bytes >= bytes_max {
                return Ok(Some(user_key.to_vec()));
            }
            spent_bytes += user_key.len() + ATTACHED_COST_BYTES;
            visit(user_key);
        }
        Ok(None)
    }

    pub fn count_attached(&self, id: LeaseId, max: usize) -> Checked<usize> {
        let mut user_keys = attached_keys(self.snapshot(), id)?;
        let mut count = 0;
        while count < max && user_keys.try_next()?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Whether a lease is [held](super::migration::Hold).
    pub fn is_held(&self, id: LeaseId) -> Checked<bool> {
        let Some(hold) = self.lease_hold() else { return Ok(false) };
        Ok(self.lease(id)?.is_some_and(|lease| hold.covers(lease.granted)))
    }

    /// The ids of the held leases, ascending. This reads all leases.
    pub fn held_leases(&self) -> Checked<Vec<LeaseId>> {
        let mut held_ids = Vec::new();
        if let Some(hold) = self.lease_hold() {
            self.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
                if hold.covers(lease.granted) {
                    held_ids.push(id);
                }
            })?;
        }
        Ok(held_ids)
    }
}

/// Bytes that each key counts against the limit of [`View::for_each_attached`], besides its length.
const ATTACHED_COST_BYTES: usize = 16;
