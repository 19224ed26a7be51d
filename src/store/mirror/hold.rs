//! The hold on etcd's leases after a migration.
//!
//! An etcd whose writes are stopped still renews leases. So the leases that came from etcd are *held*: the leader does not let
//! them expire. It releases each one when it has expired at etcd. An operator ends the hold after etcd is stopped.
//!
//! A lease is held if it was granted before the migration ended. A release counts as a new grant, so a lease needs no mark.

use prost::Message;
use urd_base::ids::Index;
use urd_engine::Reader;

use crate::fault::Fault;
use crate::keys::HOLD_KEY;

/// The record of a hold.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Hold {
    /// The id of etcd's cluster.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// The entry that ended the migration.
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Release {
    /// Leases that have expired at etcd. Those that are not held are ignored.
    #[prost(int64, repeated, tag = "1")]
    pub leases: Vec<i64>,
    /// Ends the hold, which releases all leases.
    #[prost(bool, tag = "2")]
    pub ends_hold: bool,
}

impl Hold {
    /// Whether the hold applies to a lease that was granted by the entry with index `granted`.
    pub fn covers(self, granted: Index) -> bool {
        granted.0 <= self.index
    }

    /// Reads the record from tables that may be damaged.
    pub(crate) fn open(reader: &Reader) -> Result<Option<Self>, Fault> {
        reader.get(HOLD_KEY).map(Self::decode).transpose().map_err(|error| {
            Fault::new(&format!("the record of held leases is not readable: {error}"))
        })
    }
}
