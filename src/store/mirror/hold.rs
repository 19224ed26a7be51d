//! The hold on etcd's leases after a migration.
//!
//! An etcd whose writes are stopped still renews leases. So the leases that came from etcd are *held*: the leader does not let
//! them expire. It releases each one when it has expired at etcd. An operator ends the hold after etcd is stopped.
//!
//! A lease is held if it was granted before the migration ended. A release counts as a new grant, so a lease needs no mark.

use prost::Message;
use urd_base::error::Rejected;
use urd_base::ids::{Index, LeaseId};
use urd_engine::Reader;

use crate::fault::Fault;
use crate::keys::HOLD_KEY;
use crate::lease::{self, Lease, LeaseChange};
use crate::store::Store;
use crate::view::View;

/// The record of a hold.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Hold {
    /// The id of etcd's cluster.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// The entry that ended the migration.
    #[prost(uint64, tag = "2")]
    index: u64,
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
    pub fn covers(self, lease: &Lease) -> bool {
        lease.granted.0 <= self.index
    }

    /// Reads the record from tables that may be damaged.
    pub(crate) fn open(reader: &Reader) -> Result<Option<Self>, Fault> {
        reader.get(HOLD_KEY).map(Self::decode).transpose().map_err(|error| {
            Fault::new(&format!("the record of held leases is not readable: {error}"))
        })
    }
}

impl Store {
    /// The hold on the leases of a finished migration, as of the last applied entry.
    pub fn hold(&self) -> Option<Hold> {
        self.state.hold
    }

    pub(super) fn begin_hold(&mut self, index: Index, cluster_id: u64) {
        let hold = Hold { cluster_id, index: index.0 };
        self.engine.insert(HOLD_KEY, &hold.encode_to_vec());
        self.state.hold = Some(hold);
    }

    pub(super) fn release(&mut self, index: Index, request: &Release) -> Result<(), Rejected> {
        let hold = self.state.hold.ok_or(Rejected::NotMigrating)?;
        for id in request.leases.iter().copied().map(LeaseId) {
            if let Some(lease) = lease::find(&self.engine, id).filter(|lease| hold.covers(lease)) {
                lease::insert(&mut self.engine, id, &Lease { granted: index, ..lease });
                self.lease_changes.push(LeaseChange::Released { id });
            }
        }
        if request.ends_hold {
            self.engine.remove(HOLD_KEY);
            self.state.hold = None;
            self.lease_changes.push(LeaseChange::HoldEnded);
        }
        Ok(())
    }
}

impl View {
    pub fn is_held(&self, id: LeaseId) -> bool {
        self.hold().is_some_and(|hold| self.lease(id).is_some_and(|lease| hold.covers(&lease)))
    }

    /// The ids of the held leases, in ascending order. This reads all leases.
    pub fn held_leases(&self) -> Vec<i64> {
        let mut held = Vec::new();
        if let Some(hold) = self.hold() {
            self.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
                held.extend(hold.covers(&lease).then_some(id.0));
            });
        }
        held
    }
}
