//! Requests about leases that only the leader can serve, since it alone knows the time that they have left.

use urd_base::error::Unavailable;
use urd_base::ids::LeaseId;

/// A request to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    /// Renews the lease. The response is its TTL.
    Renew(LeaseId),
    /// The response is the time that the lease has left.
    Remaining(LeaseId),
}

/// Seconds. `None` if the lease does not exist.
pub type LeaseResponse = Result<Option<i64>, Unavailable>;
