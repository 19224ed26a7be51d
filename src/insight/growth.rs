//! How fast the data grows.

use std::time::Instant;

/// The smallest size of the store since the member began to serve, and when it last had it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    lowest: Option<(Instant, u64)>,
}

impl Growth {
    pub fn observe(&mut self, now: Instant, bytes: u64) {
        if self.lowest.is_none_or(|(_, lowest)| bytes <= lowest) {
            self.lowest = Some((now, bytes));
        }
    }

    /// The average since the smallest size.
    pub fn bytes_per_second(&self, now: Instant, bytes: u64) -> f64 {
        self.lowest.filter(|(then, _)| *then < now).map_or(0.0, |(then, lowest)| {
            bytes.saturating_sub(lowest) as f64 / (now - then).as_secs_f64()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn growth_counts_from_the_smallest_size() {
        let (mut growth, start) = (Growth::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        assert_eq!(growth.bytes_per_second(at(1), 500) as u64, 0);
        for (second, bytes) in [(1, 500), (5, 100), (10, 100), (15, 200)] {
            growth.observe(at(second), bytes);
        }
        assert_eq!(growth.bytes_per_second(at(20), 400) as u64, 30);
    }
}
