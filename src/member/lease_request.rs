//! Requests about leases that only the leader can serve, since it alone knows the time that they
//! have left.

use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    Renew(LeaseId),
    Remaining(LeaseId),
}

impl LeaseRequest {
    pub(crate) fn id(self) -> LeaseId {
        let (Self::Renew(id) | Self::Remaining(id)) = self;
        id
    }
}

/// The lease's TTL in seconds: the full one for `Renew`, the remaining one for `Remaining`. `None`
/// if the lease does not exist. It is negative if an alarm keeps an expired lease from being revoked.
pub type LeaseResponse = Result<Option<i64>, Unavailable>;
