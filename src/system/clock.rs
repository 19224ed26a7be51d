//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

#[inline]
pub fn unix_nanoseconds() -> i64 {
    // A clock before 1970 is wrong, and counts as 0.
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_nanos()).unwrap_or(i64::MAX)
}

/// `time` in seconds of Unix time, or 0 before 1970.
pub fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
