//! Limits how often a lasting condition is logged.

use std::time::{Duration, Instant};

/// Allows one warning in each interval.
#[derive(Debug)]
pub struct Throttle {
    interval: Duration,
    /// The earliest time of the next warning. `None`: at once.
    next_allowed: Option<Instant>,
}

impl Throttle {
    /// Allows the first warning at once.
    pub const fn new(interval: Duration) -> Self {
        Self { interval, next_allowed: None }
    }

    /// Allows no warning before `first`.
    pub fn starting_at(first: Instant, interval: Duration) -> Self {
        Self { interval, next_allowed: Some(first) }
    }

    /// Whether the caller may warn now. If so, the next interval begins.
    pub fn admit(&mut self) -> bool {
        let now = Instant::now();
        let is_due = self.next_allowed.is_none_or(|next_allowed| now >= next_allowed);
        if is_due {
            self.next_allowed = Some(now + self.interval);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_one_warning_in_an_interval() {
        let hour = Duration::from_hours(1);
        let mut hourly = Throttle::new(hour);
        assert!(hourly.admit());
        assert!(!hourly.admit());
        assert!(!Throttle::starting_at(Instant::now() + hour, Duration::ZERO).admit());
        let mut unlimited = Throttle::starting_at(Instant::now(), Duration::ZERO);
        assert!(unlimited.admit());
        assert!(unlimited.admit());
    }
}
