//! Runs the budget with a log and endless background work on a simulated disk.

use std::time::{Duration, Instant};

use super::budget::{IoBudget, IoClass, LogWindow};
use crate::random::SplitMix64;

const PIECE_BYTES: u64 = 2 << 20;
const LOG_RATE: f64 = 4e6;
const SECONDS: u64 = 60;
const SEEDS: u64 = 20;

/// Allows short bursts, and delays all writes beyond its throughput.
struct Site {
    random: SplitMix64,
    throughput: f64,
    latency: Duration,
    /// One write in this many stalls, whatever the load.
    stalls_every: u64,
    paid_until: Instant,
    now: Instant,
    budget: IoBudget,
}

struct Outcome {
    /// The fraction of requests that took over 2 ms longer than on an idle disk.
    delayed: f64,
    /// Of each job, in bytes per second.
    rates: Vec<f64>,
}

impl Site {
    fn new(seed: u64) -> Self {
        let mut random = SplitMix64::new(seed);
        let now = Instant::now();
        let mut site = Self {
            throughput: (40 + random.draw() % 200) as f64 * 1e6,
            latency: Duration::from_micros(500 + random.draw() % 1500),
            stalls_every: u64::MAX,
            random,
            paid_until: now,
            now,
            budget: IoBudget::new(now),
        };
        site.run(&[]);
        site
    }

    /// Returns the time at which the write ends.
    fn write(&mut self, bytes: u64) -> Instant {
        const BURST: Duration = Duration::from_millis(100);
        let cost = Duration::from_secs_f64(bytes as f64 / self.throughput);
        self.paid_until = self.paid_until.max(self.now) + cost;
        let factor = if self.random.draw().is_multiple_of(self.stalls_every) { 100 } else { 1 };
        self.now + (self.paid_until - self.now).saturating_sub(BURST) + factor * self.latency
    }

    fn run(&mut self, jobs: &[IoClass]) -> Outcome {
        self.run_for(SECONDS, jobs)
    }

    fn run_for(&mut self, seconds: u64, jobs: &[IoClass]) -> Outcome {
        let end = self.now + Duration::from_secs(seconds);
        let mut window = LogWindow::new(self.now);
        let mut log_write = (self.now..self.now, 0);
        let mut latencies = Vec::new();
        // When each job acts next, and whether it then has its turn.
        let mut next_steps = vec![(self.now, false); jobs.len()];
        let mut rates = vec![0.0; jobs.len()];
        while self.now < end {
            self.now = next_steps.iter().map(|it| it.0).fold(log_write.0.end, Instant::min);
            if let Some(job) = next_steps.iter().position(|it| it.0 == self.now) {
                next_steps[job] = if next_steps[job].1 {
                    rates[job] += (PIECE_BYTES / seconds) as f64;
                    (self.write(PIECE_BYTES), false)
                } else {
                    (self.now + self.budget.reserve(self.now, jobs[job], PIECE_BYTES), true)
                };
                continue;
            }
            let took = self.now - log_write.0.start;
            if let Some(window) = window.record(self.now, log_write.1, took) {
                self.budget.observe(window);
            }
            // Each request that has arrived meanwhile waits for the rest of the write.
            latencies.extend((0..=took.as_millis() as u64).map(Duration::from_millis));
            let bytes = (took.as_secs_f64() * LOG_RATE) as u64;
            log_write = (self.now..self.write(bytes), bytes as usize);
        }
        let delayed = latencies.iter().filter(|it| **it > self.latency + Duration::from_millis(2));
        Outcome { delayed: delayed.count() as f64 / latencies.len() as f64, rates }
    }
}

#[test]
fn the_budget_follows_the_throughput_of_the_disk() {
    for seed in 0..SEEDS {
        let mut site = Site::new(seed);
        let jobs = [IoClass::Engine, IoClass::Engine];
        for change in [1.0, 2.0, 0.5] {
            site.throughput *= change;
            let paced = site.run(&jobs);
            site.budget.urgencies = 1;
            let urgent = site.run(&jobs);
            site.budget.urgencies = 0;
            let share = |it: &Outcome| it.rates.iter().sum::<f64>() / (site.throughput - LOG_RATE);
            let shares = (share(&paced), share(&urgent));
            assert!(shares.0 > 0.7 && shares.1 > 0.95, "seed {seed}: {shares:?}");
            let delayed = (paced.delayed, urgent.delayed);
            assert!(delayed.0 < 0.1 && delayed.1 > 0.3, "seed {seed}: {delayed:?}");
        }
    }
}

#[test]
fn no_job_starves_on_a_disk_that_stalls_by_itself() {
    for seed in 0..SEEDS {
        let mut site = Site::new(seed);
        site.stalls_every = 200;
        let rates = site.run(&[IoClass::Engine, IoClass::Copy, IoClass::Scrub]).rates;
        assert!(rates[0] > LOG_RATE && rates[1] > LOG_RATE && rates[2] > 1e6, "{seed}: {rates:?}");
    }
}

#[test]
fn only_scrubs_wait_for_an_idle_log() {
    let Site { mut budget, now, .. } = Site::new(0);
    let mut waits = |class| !budget.reserve(now + Duration::from_secs(2), class, 1 << 20).is_zero();
    assert_eq!(
        [IoClass::Scrub, IoClass::Engine, IoClass::Copy].map(&mut waits),
        [true, false, false]
    );
}

#[test]
fn a_long_job_is_not_blamed_for_a_noisy_neighbour() {
    for seed in 0..SEEDS {
        let mut site = Site::new(seed);
        site.stalls_every = 500;
        let share = site.run(&[IoClass::Engine]).rates[0] / site.throughput;
        assert!(share > 1.0 / 3.0, "seed {seed}: {share}");
    }
}

#[test]
fn a_copy_gets_most_of_a_disk_with_stray_delays() {
    for seed in 0..SEEDS {
        let mut site = Site::new(seed);
        let delayed = site.run(&[IoClass::Copy]).delayed;
        assert!(delayed < 0.25, "seed {seed}: {delayed}");
        site.stalls_every = 1000;
        let share = site.run(&[IoClass::Copy]).rates[0] / (site.throughput - LOG_RATE);
        assert!(share > 0.7, "seed {seed}: {share}");
    }
}

#[test]
fn a_copy_of_a_gigabyte_takes_three_seconds_on_a_fast_disk() {
    for seed in 0..SEEDS {
        let mut site = Site::new(seed);
        site.throughput = 1e9;
        let rate = site.run_for(3, &[IoClass::Copy]).rates[0];
        assert!(3.0 * rate > 1e9, "seed {seed}: {rate}");
    }
}

#[test]
fn the_budget_does_not_outgrow_a_copy_that_its_receiver_limits() {
    let Site { mut budget, mut now, .. } = Site::new(0);
    let mut window = LogWindow::new(now);
    // 100 MB per second, in bursts whose second half waits at any rate.
    for _ in 0..3000 {
        now += Duration::from_millis(20);
        budget.reserve(now, IoClass::Copy, 1_000_000);
        budget.reserve(now, IoClass::Copy, 1_000_000);
        if let Some(window) = window.record(now, 4096, Duration::from_millis(1)) {
            budget.observe(window);
        }
    }
    assert!((100e6..250e6).contains(&budget.rate()), "{}", budget.rate());
}
