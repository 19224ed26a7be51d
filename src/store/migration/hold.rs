//! The hold on etcd's leases after a migration.
//!
//! An etcd whose writes are stopped still renews leases. So the leases that came from etcd are
//! *held*: the leader does not let them expire. It releases each one when it has expired at etcd.
//! An operator ends the hold after etcd is stopped.
//!
//! A lease is held if it was granted before the migration ended. A release counts as a new grant,
//! so a lease needs no mark.

use prost::Message;
use urd_base::ids::Index;
use urd_engine::EngineReader;

use crate::fault::StoreFault;
use crate::keys::LEASE_HOLD_KEY;

/// The record that keeps the leases copied from etcd from expiring after a migration, while etcd
/// may still renew them.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Hold {
    /// The id of that etcd cluster.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// Raft index of the entry that ended the migration.
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
    /// See [`MigrationRecord::switch_owner`](super::MigrationRecord::switch_owner).
    #[prost(uint32, tag = "3")]
    pub switch_owner: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Release {
    /// Ids of migrated leases that have expired at etcd, and so may now expire here. Unknown or
    /// repeated ids are ignored.
    #[prost(int64, repeated, tag = "1")]
    pub leases: Vec<i64>,
    /// Allows all leases that came from etcd to expire.
    #[prost(bool, tag = "2")]
    pub ends_hold: bool,
}

impl Hold {
    /// Whether a lease that was granted at this index is held.
    pub fn covers(self, granted: Index) -> bool {
        granted.0 <= self.index
    }

    pub(crate) fn open(reader: &EngineReader) -> Result<Option<Self>, StoreFault> {
        reader.get(LEASE_HOLD_KEY)?.map(Self::decode).transpose().map_err(|error| {
            StoreFault::new(&format!("the record of held leases is not readable: {error}"))
        })
    }
}
