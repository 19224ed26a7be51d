//! All that the store does only for the entries of old releases. A log or an archive must give the
//! same data whenever it is replayed, so these rules cannot move to `urd_upgrade`.

use urd_base::error::Rejected;
use urd_base::limits::NUMBER_MAX;
use urd_base::version::{Feature, Version};

/// Whether a transaction may compare any number of keys at this cluster version.
pub(crate) fn has_unlimited_compares(version: Version) -> bool {
    !version.has(Feature::LimitedCompares)
}

/// Whether a permission with an empty key or range grants access at this cluster version.
pub(crate) fn honours_invalid_permissions(version: Version) -> bool {
    !version.has(Feature::InvalidPermissions)
}

/// Whether a migration's `Users` step copies the users without recording that it has.
pub(crate) fn leaves_users_unmarked(is_marked: bool) -> bool {
    !is_marked
}

/// A migration's copied revision until a series of `Clear` steps ends. No copied change follows
/// it, so none is accepted meanwhile.
const WITHIN_CLEAR_SERIES: i64 = -1;

/// An old log clears a migration's copy in a series of steps. The first already removes all keys,
/// since clients cannot read during the series, but only the last removes the leases.
///
/// Returns the copied revision after a step that is not the last, and `None` for the last or only
/// one.
pub(crate) fn revision_within_clear_series(
    up_to: i64,
    is_last: bool,
) -> Result<Option<i64>, Rejected> {
    if is_last {
        return Ok(None);
    }
    let is_valid = u64::try_from(up_to).is_ok_and(|number| number <= NUMBER_MAX);
    if is_valid { Ok(Some(WITHIN_CLEAR_SERIES)) } else { Err(Rejected::MigrationMismatch) }
}

/// Whether a migration with this copied revision has begun such a series, and not ended it.
pub(crate) fn is_within_clear_series(copied_revision: i64) -> bool {
    copied_revision <= WITHIN_CLEAR_SERIES
}
