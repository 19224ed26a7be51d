//! `--stages`: a rate that changes during a run.

use std::str::FromStr;
use std::time::Duration;

use urd_tools::flags::duration;

const FORM: &str =
    "write each stage as DURATION:RATE or DURATION:FROM..TO, such as 10s:500,1m:500..5000";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Stages(Vec<Stage>);

/// The rate changes linearly within a stage.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Stage {
    seconds: f64,
    first_rate: f64,
    last_rate: f64,
}

impl Stage {
    fn requests(self) -> f64 {
        self.seconds * f64::midpoint(self.first_rate, self.last_rate)
    }

    /// The time by which the stage has had `requests`.
    fn seconds_until(self, requests: f64) -> f64 {
        let slope = (self.last_rate - self.first_rate) / self.seconds;
        let rate_then = (self.first_rate.powi(2) + 2.0 * slope * requests).max(0.0).sqrt();
        if requests > 0.0 { requests / f64::midpoint(self.first_rate, rate_then) } else { 0.0 }
    }
}

impl FromStr for Stages {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Stages, &'static str> {
        let stage = |text: &str| {
            let (time, rates) = text.trim().split_once(':')?;
            let (first, last) = rates.split_once("..").unwrap_or((rates, rates));
            let rate = |text: &str| text.trim().parse::<u32>().ok().map(f64::from);
            let seconds = duration(time).ok().filter(|it| !it.is_zero())?.as_secs_f64();
            Some(Stage { seconds, first_rate: rate(first)?, last_rate: rate(last)? })
        };
        let stages = Stages(text.split(',').map(stage).collect::<Option<_>>().ok_or(FORM)?);
        if stages.requests() > 0 { Ok(stages) } else { Err("the stages have no request") }
    }
}

impl Stages {
    pub(crate) fn duration(&self) -> Duration {
        let seconds = self.0.iter().map(|stage| stage.seconds).sum();
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }

    pub(crate) fn requests(&self) -> u64 {
        self.0.iter().map(|stage| stage.requests()).sum::<f64>() as u64
    }

    pub(crate) fn average_rate(&self) -> u64 {
        ((self.requests() as f64 / self.duration().as_secs_f64()) as u64).max(1)
    }

    /// When request `index` is due. Those after the last one are due at the end.
    pub(crate) fn due_ns(&self, index: u64) -> u64 {
        let (mut requests, mut seconds) = (index as f64, 0.0);
        for stage in &self.0 {
            if requests < stage.requests() {
                seconds += stage.seconds_until(requests);
                break;
            }
            requests -= stage.requests();
            seconds += stage.seconds;
        }
        (seconds * 1e9) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_has_the_integral_of_the_rate() {
        let stages: Stages = "1s:100, 4s:0..400,1s:0,2s:200..0".parse().unwrap();
        let mut by_second = [0; 8];
        for index in 0..stages.requests() {
            by_second[(stages.due_ns(index) + 1000) as usize / 1_000_000_000] += 1;
        }
        assert_eq!(by_second, [100, 50, 150, 250, 350, 0, 150, 50]);
        assert_eq!((stages.due_ns(1100), stages.average_rate()), (8_000_000_000, 137));
    }

    #[test]
    fn malformed_stages_are_refused() {
        for text in ["", "10s", "10:5", "0s:5", "1s:-1", "1s:1..", "1s:0", "1s:1,"] {
            assert!(text.parse::<Stages>().is_err(), "{text}");
        }
    }
}
