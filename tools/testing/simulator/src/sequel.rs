//! The uses that an operator makes of a cluster's data after the cluster has recovered.

use fastrand::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sequel {
    /// All members are restored from a backup, and the run goes on with them. The backup is also
    /// converted as etcd's database.
    Restore,
    /// The stopped members' files are read, as `urdutl` does.
    Inspection,
    /// The data become those of a source, which standby clusters copy and take over from.
    Standby,
}

impl Sequel {
    /// The sequel of `seed`, if it has one. It has a separate random sequence, so that it changes
    /// no other setting.
    pub(super) fn of(seed: u64) -> Option<Self> {
        match Rng::with_seed(seed ^ 0x5e90_e100).u32(0..6) {
            0 => Some(Self::Restore),
            1 => Some(Self::Inspection),
            2 => Some(Self::Standby),
            _ => None,
        }
    }
}
