//! Leases, users, roles and v2's records with the order and keys of etcd's buckets, for copies of the store in etcd's format.

use urd_base::ids::{LeaseId, MemberId};
use urd_engine::Checked;

use super::keys;
use super::view::View;

/// A table of the store that can be read with the keys and order of a bbolt bucket, for copies in etcd's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportedTable {
    /// etcd's bucket `lease`. Its keys are ids as unsigned big-endian numbers; [`lease`](super::lease) describes the records.
    Leases,
    /// etcd's bucket `authUsers`, which maps names to `authpb.User`.
    Users,
    /// etcd's bucket `authRoles`, which maps names to `authpb.Role`.
    Roles,
    /// All records of the v2 API, under the same keys as in Urd's storage engine.
    V2,
}

impl ExportedTable {
    /// Converts a key in one of etcd's bbolt buckets to the key of the same record in Urd's storage engine.
    fn place(self, key: &[u8]) -> Vec<u8> {
        match self {
            Self::Leases => keys::lease(lease_of(key)).to_vec(),
            Self::Users => keys::user(key),
            Self::Roles => keys::role(key),
            Self::V2 if key.is_empty() => keys::V2_BEGIN.to_vec(),
            Self::V2 => key.to_vec(),
        }
    }

    /// Converts a key in the engine's tables to the key of etcd's bucket, in `buffer`. `None` if it is of another table.
    fn key(self, key: &[u8], buffer: &mut Vec<u8>) -> Option<()> {
        buffer.clear();
        match self {
            Self::Leases => buffer.extend_from_slice(&keys::lease_key(key)?.0.to_be_bytes()),
            Self::Users => buffer.extend_from_slice(keys::user_key(key)?),
            Self::Roles => buffer.extend_from_slice(keys::role_key(key)?),
            Self::V2 if keys::is_v2(key) => buffer.extend_from_slice(key),
            Self::V2 => return None,
        }
        Some(())
    }
}

/// The lease id in a key of etcd's bucket. An empty key gives 0, the lowest id, since etcd sorts ids as unsigned numbers.
fn lease_of(key: &[u8]) -> LeaseId {
    LeaseId(key.try_into().map_or(0, i64::from_be_bytes))
}

impl View {
    /// Calls `show` for the keys and records of a table, from `from` on (all if that is empty), until it returns false.
    pub fn for_each_entry(
        &self,
        table: ExportedTable,
        from: &[u8],
        mut show: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Checked<()> {
        let mut key = Vec::new();
        let mut cursor = self.snapshot().cursor_at(&table.place(from))?;
        let mut is_first_half = table == ExportedTable::Leases && lease_of(from).0 >= 0;
        loop {
            let found =
                cursor.try_next()?.filter(|(stored, _)| table.key(stored, &mut key).is_some());
            let Some((_, value)) = found else {
                // After the highest lease id, continue with the negative ids: the engine sorts them first, and etcd last.
                if !std::mem::take(&mut is_first_half) {
                    return Ok(());
                }
                cursor.seek(&keys::lease(LeaseId(i64::MIN)))?;
                continue;
            };
            let is_end = table == ExportedTable::Leases && !is_first_half && lease_of(&key).0 >= 0;
            if is_end || !show(&key, value) {
                return Ok(());
            }
        }
    }

    pub fn removed_members(&self) -> Vec<MemberId> {
        self.members().removed().to_vec()
    }
}
