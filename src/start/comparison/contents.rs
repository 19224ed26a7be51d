//! Compares what `HashKV` alone cannot: leases, users and roles, and stores at different revisions.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crc32fast::Hasher;
use prost::Message as _;
use urd_base::ids::{Index, LeaseId};
use urd_proto::etcdserverpb::RangeRequest;
use urd_store::auth::User;
use urd_store::{Checked, View, for_each_version};

/// Each member of etcd raises a short TTL to one and a half of its own election timeout, which is
/// at most 50 seconds.
const RAISED_TTL_SECONDS_MAX: i64 = 75;
/// The part of a bcrypt hash that has the version, the cost and the salt.
const SALT_BYTES: usize = 29;

/// A hash of the users, the roles, the compacted revision, and the leases that were granted up to
/// the entry `granted_until`. Healthy members can differ in TTLs up to `ttl_floor`, which is the
/// highest of their minimum TTLs.
///
/// None of these returns to an earlier state as the log advances. So if two views of a member have
/// the same hash, every member with the same data has it at each entry between them.
///
/// # Errors
/// The store's files are damaged.
pub fn tables_hash(view: &View, granted_until: Index, ttl_floor: i64) -> Checked<u32> {
    let mut hasher = Hasher::new_with_initial(auth_hash(view));
    hasher.update(&[u8::from(view.auth().is_enabled())]);
    hasher.update(&view.compacted().0.max(0).to_le_bytes());
    view.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
        // The remaining time is left out, because etcd's members need not store it.
        if lease.granted <= granted_until {
            hasher.update(&id.0.to_le_bytes());
            hasher.update(&lease.ttl.max(ttl_floor).to_le_bytes());
        }
    })?;
    Ok(hasher.finalize())
}

/// For each user, a checksum of the password's salt and one of its digest.
#[must_use]
pub fn passwords(view: &View) -> Vec<u64> {
    view.auth().users().map(password).collect()
}

fn password(user: &User) -> u64 {
    let hash = user.password_hash();
    let (salt, digest) = hash.split_at(hash.len().min(SALT_BYTES));
    u64::from(crc32fast::hash(salt)) << 32 | u64::from(crc32fast::hash(digest))
}

/// Each member of etcd 3.4 hashes a password with its own salt, so that both parts differ. Only
/// damage changes one part alone.
fn is_damaged_pair(one: u64, other: u64) -> bool {
    (one >> 32 == other >> 32) != (one as u32 == other as u32)
}

/// The positions in the members' [`passwords`] at which one of them is damaged.
#[must_use]
pub fn disputed_passwords(members: &[&[u64]]) -> BTreeSet<usize> {
    let pairs =
        members.iter().flat_map(|one| members.iter().map(move |other| one.iter().zip(*other)));
    let damaged = pairs
        .flat_map(Iterator::enumerate)
        .filter(|(_, (one, other))| is_damaged_pair(**one, **other));
    damaged.map(|(position, _)| position).collect()
}

/// Adds a member's `disputed` passwords to its [`tables_hash`].
#[must_use]
pub fn with_passwords(tables: u32, passwords: &[u64], disputed: &BTreeSet<usize>) -> u32 {
    let mut hasher = Hasher::new_with_initial(tables);
    for password in disputed.iter().filter_map(|position| passwords.get(*position)) {
        hasher.update(&password.to_le_bytes());
    }
    hasher.finalize()
}

/// A hash of what changes only together with the auth revision, which enabling authentication does
/// not. Leaves out the [`passwords`].
fn auth_hash(view: &View) -> u32 {
    let auth = view.auth();
    let mut hasher = Hasher::new();
    let mut add = |part: &[u8]| {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    };
    add(&auth.revision().to_le_bytes());
    for user in auth.users() {
        add(user.name().as_bytes());
        add(&[u8::from(user.has_no_password())]);
        for role in user.roles() {
            add(role.as_bytes());
        }
    }
    for role in auth.roles() {
        add(role.name().as_bytes());
        // etcd stores permissions with the same key in any order, and that order decides whether a
        // repeated grant adds a duplicate.
        let mut permissions: Vec<_> =
            role.permissions().iter().map(|it| it.encode_to_vec()).collect();
        permissions.sort_unstable();
        permissions.dedup();
        for permission in &permissions {
            add(permission);
        }
    }
    hasher.finalize()
}

/// Whether `later` has a lease from before the end of `own` with another TTL.
fn has_other_leases(own: &View, later: &View, own_ttl_min: i64) -> Checked<bool> {
    let mut differs = Ok(false);
    later.for_each_lease(LeaseId(i64::MIN), usize::MAX, |id, lease| {
        // Either member may have raised the TTL, and the other's minimum is unknown here.
        let is_explained = |ttl: i64| match ttl.cmp(&lease.ttl) {
            Ordering::Less => lease.ttl <= RAISED_TTL_SECONDS_MAX,
            Ordering::Equal => true,
            Ordering::Greater => ttl == own_ttl_min,
        };
        if differs == Ok(false) && lease.granted <= own.applied() {
            differs = own.lease(id).map(|it| it.is_some_and(|it| !is_explained(it.ttl)));
        }
    })?;
    differs
}

/// Whether `later`, which has applied more of the log, cannot have come from `own`. Reads all that
/// both have in common.
///
/// # Errors
/// The files of either store are damaged.
pub fn contradicts(own: &View, later: &View, own_ttl_min: i64) -> Checked<bool> {
    let (own_auth, later_auth) = (own.auth().revision(), later.auth().revision());
    let revision = own.revision();
    let was_disabled = own.auth().is_enabled() && !later.auth().is_enabled();
    let has_damaged_password = own.auth().users().any(|user| {
        let other = later.auth().user(user.name());
        other.is_some_and(|other| is_damaged_pair(password(user), password(other)))
    });
    if later.revision() < revision
        || has_damaged_password
        || has_other_leases(own, later, own_ttl_min)?
        || later_auth < own_auth
        || later_auth == own_auth && (was_disabled || auth_hash(own) != auth_hash(later))
    {
        return Ok(true);
    }
    let compacted = own.compacted().max(later.compacted());
    if compacted <= revision {
        let hash = |view: &View| view.hash_kv_as_compacted(revision, compacted);
        return Ok(hash(own)? != hash(later)?);
    }
    // All that is left of `revision` are the keys that have not changed since.
    let differs = |key: Vec<u8>| -> Checked<bool> {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let read = |view: &View| view.range(&request).map(|it| it.unwrap_or_default().kvs);
        let current = read(later)?;
        Ok(current.iter().any(|it| it.mod_revision <= revision.0) && current != read(own)?)
    };
    let flow = for_each_version(later, &[], |version| {
        match if version.mod_revision <= revision { differs(version.key) } else { Ok(false) } {
            Ok(false) => ControlFlow::Continue(()),
            found => ControlFlow::Break(found),
        }
    })?;
    flow.break_value().unwrap_or(Ok(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_disputed_if_only_its_salt_or_its_digest_differs() {
        let of = |salt: u64, digest: u64| salt << 32 | digest;
        let first = [of(1, 2), of(1, 2), of(1, 2), of(1, 2)];
        let second = [of(1, 2), of(3, 4), of(1, 4), of(3, 2)];
        let disputed = disputed_passwords(&[&first, &second, &first]);
        assert_eq!(disputed, [2, 3].into());
        assert_ne!(with_passwords(7, &first, &disputed), with_passwords(7, &second, &disputed));
    }
}
