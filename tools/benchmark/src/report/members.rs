//! CPU and memory use of the servers. One thread per server reads them from `/metrics` every
//! second.

use crate::args::CommonArgs;
use crate::report::timeline::Timeline;
use serde::{Deserialize, Serialize};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::http::{self, HttpRequest, Timeouts};
use urd_tools::tls::{ClientTls, HTTP_1};

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUTS: Timeouts =
    Timeouts { connect: Duration::from_secs(1), response: Duration::from_secs(2) };

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ServerUsage {
    pub(crate) endpoint: String,
    /// The name and version of the server's software, if its metrics show them.
    pub(crate) program: String,
    /// The first error of reading the server's `/metrics`, if no read succeeded.
    pub(crate) error: Option<String>,
    /// `None` if a sample is missing, or if a restart reset the counter.
    pub(crate) cpu_seconds: Option<f64>,
    /// CPU cores in use in each interval of the timeline. `None` while the server does not respond.
    pub(crate) cpu: Vec<Option<f64>>,
    /// The server's resident memory at the end of each interval of the run's timeline. `None` where
    /// it is unknown.
    pub(crate) memory_bytes: Vec<Option<u64>>,
}

#[derive(Debug, Default)]
struct Samples {
    program: String,
    /// The first error of reading the server's `/metrics`.
    error: Option<String>,
    /// Oldest first. `None` where reading `/metrics` failed.
    samples: Vec<(Instant, Option<Sample>)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Sample {
    cpu_seconds: f64,
    memory_bytes: f64,
}

/// The threads that sample the servers' metrics. They end when the `UsageSampler` is finished or
/// dropped.
pub(crate) struct UsageSampler {
    /// Dropping a sender makes its thread take a last sample and exit. Nothing is ever sent.
    stop_senders: Vec<mpsc::Sender<()>>,
    threads: Vec<(String, JoinHandle<Samples>)>,
}

impl UsageSampler {
    /// Starts a sampling thread for each server. Returns once each has its first sample, or has
    /// failed to get it.
    pub(crate) fn start(
        common: &CommonArgs,
        endpoint_flags: &[String],
        endpoints: &[Endpoint],
    ) -> Result<UsageSampler, String> {
        let tls = common.tls(HTTP_1)?;
        let (ready, all_ready) = mpsc::channel::<()>();
        let mut sampler = UsageSampler { stop_senders: Vec::new(), threads: Vec::new() };
        for (endpoint_flag, endpoint) in endpoint_flags.iter().zip(endpoints) {
            let (stop, stopped) = mpsc::channel();
            let url = metrics_url(endpoint_flag, &endpoint.authority);
            let tls = tls.clone();
            let ready = ready.clone();
            let sample_until_stopped = move || {
                let mut samples = Samples::default();
                samples.fetch_sample(&url, &tls);
                drop(ready);
                while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    samples.fetch_sample(&url, &tls);
                }
                samples.fetch_sample(&url, &tls);
                samples
            };
            sampler.stop_senders.push(stop);
            sampler.threads.push((endpoint.authority.clone(), thread::spawn(sample_until_stopped)));
        }
        drop(ready);
        // Wait for the first sample of every server: each sampling thread drops its sender after
        // that sample.
        while all_ready.recv().is_ok() {}
        Ok(sampler)
    }

    /// Stops sampling. Returns each server's CPU and memory use in the intervals of `timeline`,
    /// which starts at `begin`.
    pub(crate) fn finish(self, begin: Instant, timeline: &Timeline) -> Vec<ServerUsage> {
        drop(self.stop_senders);
        let join_thread = |(endpoint, thread): (String, JoinHandle<Samples>)| {
            let samples = thread.join().unwrap_or_default();
            samples.into_usage(endpoint, begin, timeline)
        };
        self.threads.into_iter().map(join_thread).collect()
    }
}

/// The address for an endpoint's `/metrics`: the scheme of `endpoint_flag` (its value in
/// `--endpoints`), if any, then `authority` (`host:port`). Unix sockets stay as given.
fn metrics_url(endpoint_flag: &str, authority: &str) -> String {
    match endpoint_flag.split_once("://") {
        _ if endpoint_flag.starts_with("unix:") || endpoint_flag.starts_with("unixs:") => {
            endpoint_flag.to_owned()
        }
        Some((scheme, _)) => format!("{scheme}://{authority}"),
        None => authority.to_owned(),
    }
}

impl Samples {
    fn fetch_sample(&mut self, url: &str, tls: &ClientTls) {
        let fetched = match http::send(url, tls, HttpRequest::new("GET", "/metrics"), TIMEOUTS) {
            Ok(answer) if answer.status == 200 => {
                let metrics = String::from_utf8_lossy(&answer.body);
                if self.program.is_empty() {
                    self.program = parse_program(&metrics);
                }
                parse_sample(&metrics)
                    .ok_or_else(|| "/metrics has no process_cpu_seconds_total".to_owned())
            }
            Ok(answer) => Err(format!("/metrics: HTTP status {}", answer.status)),
            Err(error) => Err(format!("/metrics: {error}")),
        };
        // Timestamp the sample after the response of `/metrics`: the server measures shortly before
        // it responds.
        self.samples.push((Instant::now(), fetched.as_ref().ok().copied()));
        if let Err(error) = fetched {
            self.error.get_or_insert(error);
        }
    }

    fn into_usage(self, endpoint: String, run_start: Instant, timeline: &Timeline) -> ServerUsage {
        let sample_at = |seconds| self.interpolate(run_start + Duration::from_secs_f64(seconds));
        let cpu_seconds_between = |begin: f64, end: f64| {
            let used_seconds = sample_at(end)?.cpu_seconds - sample_at(begin)?.cpu_seconds;
            // The difference is negative if a restart reset the counter.
            (used_seconds >= 0.0).then_some(used_seconds)
        };
        let cpu = timeline.interval_bounds().map(|(begin, end)| {
            let cores = cpu_seconds_between(begin, end)? / (end - begin).max(f64::EPSILON);
            Some((cores * 1000.0).round() / 1000.0)
        });
        let memory =
            timeline.interval_bounds().map(|(_, end)| Some(sample_at(end)?.memory_bytes as u64));
        let has_answered = self.samples.iter().any(|(_, sample)| sample.is_some());
        ServerUsage {
            endpoint,
            cpu_seconds: cpu_seconds_between(0.0, timeline.seconds),
            cpu: cpu.collect(),
            memory_bytes: memory.collect(),
            program: self.program.clone(),
            error: if has_answered { None } else { self.error.clone() },
        }
    }

    /// `None` if either of the samples around `at` failed.
    fn interpolate(&self, at: Instant) -> Option<Sample> {
        let next_index = self.samples.partition_point(|(time, _)| *time < at);
        let (after_time, after) = *self.samples.get(next_index).or(self.samples.last())?;
        let (before_time, before) = self.samples[next_index.saturating_sub(1)];
        let before = before?;
        let after = after?;
        let gap_seconds =
            after_time.saturating_duration_since(before_time).as_secs_f64().max(f64::EPSILON);
        let fraction =
            (at.saturating_duration_since(before_time).as_secs_f64() / gap_seconds).min(1.0);
        let between = |before: f64, after: f64| before + (after - before) * fraction;
        Some(Sample {
            cpu_seconds: between(before.cpu_seconds, after.cpu_seconds),
            memory_bytes: between(before.memory_bytes, after.memory_bytes),
        })
    }
}

fn parse_sample(metrics: &str) -> Option<Sample> {
    let metric = |name: &str| {
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok();
        metrics.lines().find_map(value)
    };
    Some(Sample {
        cpu_seconds: metric("process_cpu_seconds_total")?,
        memory_bytes: metric("process_resident_memory_bytes")?,
    })
}

/// The server's name and version, from its metrics. Urd has `etcd_server_version` too, with the
/// version of etcd's API.
fn parse_program(metrics: &str) -> String {
    let version = metrics.lines().find_map(|line| line.strip_prefix("etcd_server_version{"));
    let version = version.and_then(|labels| labels.split('"').nth(1)).unwrap_or_default();
    if metrics.lines().any(|line| line.starts_with("urd_")) {
        format!("Urd with the API of etcd {version}")
    } else if version.is_empty() {
        String::new()
    } else {
        format!("etcd {version}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_name_the_program_and_its_use() {
        let page = "# HELP x\nprocess_cpu_seconds_total 1.5\nprocess_resident_memory_bytes 2.8e+07\n\
                    etcd_server_version{server_version=\"3.7.1\"} 1\n";
        assert_eq!(parse_sample(page), Some(Sample { cpu_seconds: 1.5, memory_bytes: 2.8e7 }));
        assert_eq!(parse_program(page), "etcd 3.7.1");
        let urd = format!("{page}urd_cluster_version 6\n");
        assert_eq!(parse_program(&urd), "Urd with the API of etcd 3.7.1");
        assert_eq!((parse_sample(""), parse_program("")), (None, String::new()));
    }

    #[test]
    fn metrics_are_at_the_endpoint() {
        assert_eq!(metrics_url("a", "a:2379"), "a:2379");
        assert_eq!(metrics_url("https://a/", "a:2379"), "https://a:2379");
        assert_eq!(metrics_url("unix://s", "s"), "unix://s");
    }

    #[test]
    fn figures_lie_between_the_samples() {
        let begin = Instant::now() + Duration::from_secs(1);
        // The run begins half a second after the first sample.
        let at = |ms| begin + Duration::from_millis(ms) - Duration::from_millis(500);
        let member = |figures: &[Option<f64>], seconds: f64| {
            let sample = |cpu_seconds| Sample { cpu_seconds, memory_bytes: 1e6 };
            let samples = figures.iter().zip(0..);
            let samples = samples.map(|(cpu, nth)| (at(nth * 1000), cpu.map(sample))).collect();
            let rate = vec![1.0; seconds.ceil() as usize];
            let timeline = Timeline { seconds, interval: 1, rate, ..Timeline::default() };
            Samples { samples, ..Samples::default() }.into_usage("a:1".into(), begin, &timeline)
        };
        let short = member(&[Some(10.0), Some(12.0)], 0.5);
        assert_eq!((short.cpu, short.cpu_seconds), (vec![Some(2.0)], Some(1.0)));
        let broken = member(&[Some(10.0), Some(12.0), None, Some(13.0), Some(1.0)], 3.5);
        assert_eq!(broken.cpu, [None; 4], "no response, then a new start");
        assert_eq!(broken.memory_bytes, [None, None, Some(1_000_000), Some(1_000_000)]);
    }
}
