//! A member whose data differ from those of a majority replaces them.

use urd_member::repair::RepairCause;
use urd_store::View;
use urd_system::stop::Stop;

use super::restart::Restarter;
use crate::hashes::comparer::Comparer;

/// Compares the hash of the view's revision with the other members', and stops for a repair if a majority differs.
pub async fn check_own(comparer: &Comparer, view: &View, restarter: &Restarter, stop: &Stop) {
    if view.members().len() > 2 && comparer.is_outvoted(view).await {
        replace_own(restarter, stop);
    }
}

/// Marks this member's data as differing from the majority's, and stops it. The restart replaces the data.
pub fn replace_own(restarter: &Restarter, stop: &Stop) {
    restarter.record(RepairCause::Differs, REASON);
    stop.request();
}

pub const REASON: &str = "its keys differ from those of most members";
