//! The load of the last hour, for the plots of the console.

use std::collections::VecDeque;
use std::time::Duration;

use urd_base::mutex::Mutex;

pub const INTERVAL: Duration = Duration::from_secs(10);
/// Samples that are kept: those of one hour.
const SAMPLES_MAX: usize = 360;

/// Request rates and put latencies in the interval since the previous sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadSample {
    /// End of the interval that this sample covers, in milliseconds of Unix time.
    pub time: i64,
    /// gRPC calls per second to this member.
    pub own_calls: f32,
    /// gRPC calls per second, summed over the members that have reported.
    pub calls: f32,
    /// Requests per second that this member has applied.
    pub writes: f32,
    /// Median and 99th percentile, in seconds, of a put's stages: queue, log, replicate, apply,
    /// answer. `None` without puts.
    pub stages: [Option<[f32; 2]>; 5],
}

/// Shared by all shards.
#[derive(Debug, Default)]
pub struct LoadSamples(Mutex<VecDeque<LoadSample>>);

impl LoadSamples {
    /// Adds the newest sample. If the clock was set back, samples of later times are dropped.
    pub fn push(&self, sample: LoadSample) {
        let mut samples = self.0.lock();
        samples.retain(|earlier| earlier.time < sample.time);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// The samples after a time in milliseconds of Unix time, the oldest first.
    pub fn after(&self, time: i64) -> Vec<LoadSample> {
        let samples = self.0.lock();
        samples.iter().filter(|sample| sample.time > time).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_newest_samples_in_order() {
        let samples = LoadSamples::default();
        let push = |time| samples.push(LoadSample { time, ..LoadSample::default() });
        let after = |time| samples.after(time).iter().map(|it| it.time).collect::<Vec<_>>();
        (1..=1000).for_each(push);
        assert_eq!(after(0), (641..=1000).collect::<Vec<_>>());
        assert_eq!(after(998), [999, 1000]);
        push(643);
        assert_eq!(after(0), [641, 642, 643]);
    }
}
