//! A member whose data differ from those of a majority replaces them.

use urd_member::repair::RepairCause;
use urd_system::stop::Stop;

use super::restart::Restarter;

/// Marks this member's data as differing from the majority's, and stops it. The restart replaces the data.
pub fn stop_to_replace_own_data(restarter: &Restarter, stop: &Stop) {
    restarter.record_damage(RepairCause::Differs, REASON);
    stop.request();
}

pub const REASON: &str = "its keys differ from those of most members";
