//! Limits frames that HTTP/2 allows, but that cost the server work without use.
//!
//! - Pings: a budget for each second. Without TLS, gRPC's keepalive rule applies too, as in etcd. A
//!   ping sooner than `--grpc-keepalive-min-time` after the last one is a strike. The third strike
//!   ends the connection with `too_many_pings`. Clients also send pings to measure the bandwidth,
//!   one for each round trip in which data arrives. Such a ping follows HEADERS, DATA or
//!   WINDOW_UPDATE frames that the server has written since the last ping
//!   ([`Sender::take_expects_bandwidth_probe`](super::sender::Sender::take_expects_bandwidth_probe)).
//!   It is free, and clears earlier strikes.
//! - Idle frames (settings, acknowledgements, priorities, empty data, unknown types): a budget for
//!   each second. A client that receives 100 MB sends about ten settings frames as its windows
//!   grow. Window updates cost little and are not counted.
//! - Resets: a budget that allows a burst of four times the open calls, and then refills slowly. A
//!   client resets all its calls when it disconnects or when they time out. Some clients send a
//!   second reset for a stream if its response arrives after the first. The burst is large enough
//!   for two such rounds. The work of a reset call is bounded elsewhere: its slot is taken until
//!   the service drops it.

use std::time::{Duration, Instant};

const PING_STRIKES_MAX: u32 = 2;
/// A change of the initial window counts as one more idle frame for this many streams, since it
/// updates all of them.
const STREAMS_PER_IDLE_FRAME: usize = 4096;

#[derive(Clone, Copy, Debug)]
pub(super) struct FloodLimits {
    pub(super) idle_frames_per_second: u32,
    pub(super) reset_burst_max: u32,
    pub(super) resets_per_second: u32,
    /// Shortest allowed interval between a client's pings.
    pub(super) ping_interval_min: Duration,
}

/// Which limit the client has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flood {
    Pings,
    Frames,
    Resets,
}

impl Flood {
    /// The debug data of the GOAWAY frame. Go's clients know `too_many_pings` and slow down.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Pings => "too_many_pings",
            Self::Frames => "too_many_control_frames",
            Self::Resets => "too_many_resets",
        }
    }
}

#[derive(Debug)]
pub(super) struct FloodGuard {
    limits: FloodLimits,
    last_refill_second: u64,
    idle_frames_in_second: u32,
    /// A leaky bucket of the client's RST_STREAM frames, which drains at `resets_per_second`.
    recent_resets: u32,
    /// The most streams that were open when the client reset one.
    open_streams_peak: usize,
    last_ping_at: Option<Instant>,
    ping_strikes: u32,
}

impl FloodGuard {
    pub(super) fn new(limits: FloodLimits) -> Self {
        Self {
            limits,
            // Any past second will do, since a refill leaves full budgets as they are.
            last_refill_second: 0,
            idle_frames_in_second: 0,
            recent_resets: 0,
            open_streams_peak: 0,
            last_ping_at: None,
            ping_strikes: 0,
        }
    }

    pub(super) fn refill_budgets(&mut self, second: u64) {
        if second != self.last_refill_second {
            let seconds_passed =
                u32::try_from(second.saturating_sub(self.last_refill_second)).unwrap_or(u32::MAX);
            self.last_refill_second = second;
            self.idle_frames_in_second = 0;
            self.recent_resets = self
                .recent_resets
                .saturating_sub(self.limits.resets_per_second.saturating_mul(seconds_passed));
        }
    }

    pub(super) fn count_idle_frame(&mut self) -> Result<(), Flood> {
        self.idle_frames_in_second += 1;
        if self.idle_frames_in_second > self.limits.idle_frames_per_second {
            return Err(Flood::Frames);
        }
        Ok(())
    }

    pub(super) fn count_window_change(&mut self, open_streams: usize) {
        self.idle_frames_in_second += (open_streams / STREAMS_PER_IDLE_FRAME) as u32;
    }

    pub(super) fn count_reset(&mut self, open_streams: usize) -> Result<(), Flood> {
        self.recent_resets += 1;
        self.open_streams_peak = self.open_streams_peak.max(open_streams);
        let burst_max = (self.limits.reset_burst_max as usize).max(4 * self.open_streams_peak);
        if self.recent_resets as usize > burst_max {
            return Err(Flood::Resets);
        }
        Ok(())
    }

    pub(super) fn check_ping(
        &mut self,
        now: Instant,
        may_be_bandwidth_probe: bool,
    ) -> Result<(), Flood> {
        let previous_ping_at = self.last_ping_at.replace(now);
        if may_be_bandwidth_probe {
            self.ping_strikes = 0;
            return Ok(());
        }
        self.count_idle_frame().map_err(|_| Flood::Pings)?;
        if previous_ping_at.is_some_and(|at| now.duration_since(at) < self.limits.ping_interval_min)
        {
            self.ping_strikes += 1;
        }
        if self.ping_strikes > PING_STRIKES_MAX {
            return Err(Flood::Pings);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: FloodLimits = FloodLimits {
        idle_frames_per_second: 3,
        reset_burst_max: 5,
        resets_per_second: 2,
        ping_interval_min: Duration::from_secs(5),
    };

    #[test]
    fn idle_frames_have_a_budget_for_each_second() {
        let mut guard = FloodGuard::new(LIMITS);
        for second in 1..4 {
            guard.refill_budgets(second);
            assert!((0..3).all(|_| guard.count_idle_frame().is_ok()));
        }
        assert_eq!(guard.count_idle_frame(), Err(Flood::Frames));
    }

    #[test]
    fn the_budget_of_resets_allows_a_burst_and_refills_slowly() {
        let mut guard = FloodGuard::new(LIMITS);
        assert!((0..5).all(|_| guard.count_reset(0).is_ok()));
        for second in 1..4 {
            guard.refill_budgets(second);
            assert!((0..2).all(|_| guard.count_reset(0).is_ok()));
        }
        guard.refill_budgets(1_000_000_000_000);
        assert!((0..5).all(|_| guard.count_reset(0).is_ok()));
        assert_eq!(guard.count_reset(0), Err(Flood::Resets));
    }

    #[test]
    fn the_third_early_ping_ends_the_connection() {
        let mut guard = FloodGuard::new(FloodLimits { idle_frames_per_second: 100, ..LIMITS });
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        assert!([0, 5, 10].into_iter().all(|second| guard.check_ping(at(second), false).is_ok()));
        assert!([11, 12].into_iter().all(|second| guard.check_ping(at(second), false).is_ok()));
        assert_eq!(guard.check_ping(at(13), false), Err(Flood::Pings));
    }

    #[test]
    fn a_bandwidth_ping_is_free_and_clears_strikes() {
        let mut guard = FloodGuard::new(FloodLimits { idle_frames_per_second: 100, ..LIMITS });
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        assert!((0..100).all(|_| guard.check_ping(begin, true).is_ok()));
        assert!([1, 2].into_iter().all(|second| guard.check_ping(at(second), false).is_ok()));
        assert!(guard.check_ping(at(3), true).is_ok());
        assert!([4, 5].into_iter().all(|second| guard.check_ping(at(second), false).is_ok()));
        assert_eq!(guard.check_ping(at(6), false), Err(Flood::Pings));
    }

    #[test]
    fn without_a_minimum_interval_only_a_flood_of_pings_ends_the_connection() {
        let mut guard =
            FloodGuard::new(FloodLimits { ping_interval_min: Duration::ZERO, ..LIMITS });
        let now = Instant::now();
        for second in 1..10 {
            guard.refill_budgets(second);
            assert!((0..3).all(|_| guard.check_ping(now, false).is_ok()));
        }
        assert_eq!(guard.check_ping(now, false), Err(Flood::Pings));
    }

    #[test]
    fn a_client_may_reset_all_its_streams_however_many() {
        let mut guard = FloodGuard::new(LIMITS);
        assert!((1..=1000).rev().all(|open_streams| guard.count_reset(open_streams).is_ok()));
    }
}
