//! How a copy marks the leases whose TTL it does not know.
//!
//! The leader copies a lease before its keys. If a key arrives without its lease all the same, the
//! store creates a *placeholder* with the longest TTL. This happens if the source has revoked the
//! lease by then.

use urd_base::ids::LeaseId;
use urd_base::limits::LEASE_TTL_MAX;
use urd_store::lease::Lease;
use urd_store::migration::MigratedLease;

/// The TTL of a lease that the source no longer had when its keys were copied. The store accepts no
/// lower one.
const ENDED_TTL: i64 = 1;

/// The copy of a lease, with its whole TTL left. `granted_ttl` is 0 if the source lacks the lease.
pub fn copied(id: LeaseId, granted_ttl: i64) -> MigratedLease {
    let ttl = granted_ttl.max(ENDED_TTL);
    // Both values of `remaining` mean the whole TTL. The first one tells the lease from a
    // placeholder.
    MigratedLease { id: id.0, ttl, remaining: if ttl == LEASE_TTL_MAX { ttl } else { 0 } }
}

pub fn is_placeholder(lease: &Lease) -> bool {
    lease.ttl == LEASE_TTL_MAX && lease.remaining == 0
}

/// Whether the source may have another TTL. A lease may have seemed ended only because the member
/// that was asked lagged.
pub fn is_uncertain(lease: &Lease) -> bool {
    is_placeholder(lease) || lease.ttl == ENDED_TTL
}

/// The update that the `local` copy of a lease needs, if any.
pub fn update(id: LeaseId, local: Option<Lease>, granted_ttl: i64) -> Option<MigratedLease> {
    let is_current = local.is_some_and(|local| {
        !is_placeholder(&local) && (granted_ttl <= 0 || granted_ttl == local.ttl)
    });
    (!is_current).then(|| copied(id, granted_ttl))
}

#[cfg(test)]
mod tests {
    use urd_base::ids::Index;

    use super::*;

    #[test]
    fn an_update_leaves_no_placeholder() {
        let lease = |ttl, remaining| Lease { ttl, remaining, granted: Index(1) };
        let placeholder = lease(LEASE_TTL_MAX, 0);
        let longest = lease(LEASE_TTL_MAX, LEASE_TTL_MAX);
        for (local, granted_ttl, expected) in [
            (None, 5, Some(lease(5, 0))),
            (None, 0, Some(lease(1, 0))),
            (Some(placeholder), 0, Some(lease(1, 0))),
            (Some(placeholder), LEASE_TTL_MAX, Some(longest)),
            (Some(longest), LEASE_TTL_MAX, None),
            (Some(lease(3600, 0)), 5, Some(lease(5, 0))),
            (Some(lease(5, 0)), 0, None),
        ] {
            let found = update(LeaseId(7), local, granted_ttl);
            assert_eq!(found.map(|it| lease(it.ttl, it.remaining)), expected);
        }
    }
}
