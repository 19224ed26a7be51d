//! Leases, users, roles and v2's records with the order and keys of etcd's buckets, for copies of
//! the store in etcd's format.

use std::borrow::Cow;
use std::ops::Range;

use urd_base::ids::LeaseId;
use urd_engine::Checked;

use super::view::View;
use super::{keys, v2};

/// A table of the store that can be read with the keys and order of a bbolt bucket, for copies in
/// etcd's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportedTable {
    /// etcd's bucket `lease`. Its keys are ids as unsigned big-endian numbers;
    /// [`lease`](super::lease) describes the records.
    Leases,
    /// etcd's bucket `authUsers`, which maps names to `authpb.User`.
    Users,
    /// etcd's bucket `authRoles`, which maps names to `authpb.Role`.
    Roles,
    /// The records of the v2 API with their values inline, under the same keys as in Urd's storage engine.
    V2,
}

impl ExportedTable {
    /// Calls `visit` for the table's records, with the keys and in the order of etcd's bucket,
    /// until it returns false. Begins at the bucket's key `from`; empty means the first.
    pub fn for_each_entry(
        self,
        view: &View,
        from: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Checked<()> {
        for Range { start, end } in self.engine_ranges(from) {
            let mut cursor = view.snapshot().cursor_in(&start, end)?;
            while let Some((engine_key, value)) = cursor.try_next()?
                && let Some(key) = self.bucket_key(engine_key)
            {
                let value = match self {
                    Self::V2 => v2::exported_record(view.snapshot(), engine_key, value)?,
                    _ => value.into(),
                };
                if !visit(&key, &value) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// The ranges of the engine's keys that hold this table's records, in the order of etcd's
    /// bucket. They begin at `from`, which is a key of that bucket.
    fn engine_ranges(self, from: &[u8]) -> Vec<Range<Vec<u8>>> {
        let lease_key = |id| keys::lease(id).to_vec();
        match self {
            // The engine sorts negative lease ids first, and etcd last.
            Self::Leases if lease_id_in(from).0 < 0 => {
                vec![lease_key(lease_id_in(from))..lease_key(LeaseId(0))]
            }
            Self::Leases => vec![
                lease_key(lease_id_in(from))..keys::LEASES_END.to_vec(),
                lease_key(LeaseId(i64::MIN))..lease_key(LeaseId(0)),
            ],
            Self::Users => vec![keys::user(from)..keys::USERS_END.to_vec()],
            Self::Roles => vec![keys::role(from)..keys::ROLES_END.to_vec()],
            Self::V2 => vec![v2::exported_keys(from)],
        }
    }

    /// Converts a key in one of the table's ranges to the key of etcd's bucket. `None` if it is
    /// malformed.
    fn bucket_key(self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        Some(match self {
            Self::Leases => keys::parse_lease_key(key)?.0.to_be_bytes().to_vec().into(),
            Self::Users => keys::parse_user_key(key)?.into(),
            Self::Roles => keys::parse_role_key(key)?.into(),
            Self::V2 => key.into(),
        })
    }
}

/// The lease id in a key of etcd's bucket. An empty key gives 0, the lowest id, since etcd sorts
/// ids as unsigned numbers.
fn lease_id_in(key: &[u8]) -> LeaseId {
    LeaseId(key.try_into().map_or(0, i64::from_be_bytes))
}
