//! CPU and memory use of the servers. One thread per server reads them from `/metrics` every
//! second.

use crate::access::Access;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};
use urd_base::mutex::Mutex;
use urd_tools::grpc::endpoint::Endpoint;
use urd_tools::http::{self, HttpAnswer, HttpClientError, HttpRequest, Timeouts};
use urd_tools::report::per;
use urd_tools::tls::HTTP_1;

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

/// The threads that sample the servers' metrics. They end when this is dropped.
pub(crate) struct UsageSampler(Vec<SampledServer>);

struct SampledServer {
    authority: String,
    samples: Arc<Mutex<Samples>>,
    /// Asks for a sample, after which the thread drops the sender that it was given.
    requests: mpsc::Sender<mpsc::Sender<()>>,
}

impl UsageSampler {
    pub(crate) fn start(access: &Access, endpoints: &[Endpoint]) -> Result<UsageSampler, String> {
        let tls = access.tls(HTTP_1)?;
        let start = |(endpoint_flag, endpoint): (&String, &Endpoint)| {
            let (url, tls) = (metrics_url(endpoint_flag, &endpoint.authority), tls.clone());
            let (requests, requested) = mpsc::channel();
            let samples = Arc::<Mutex<Samples>>::default();
            let server = SampledServer {
                authority: endpoint.authority.clone(),
                samples: samples.clone(),
                requests,
            };
            thread::spawn(move || {
                loop {
                    let request = requested.recv_timeout(INTERVAL);
                    if matches!(request, Err(RecvTimeoutError::Disconnected)) {
                        return;
                    }
                    let answer =
                        http::send(&url, &tls, HttpRequest::new("GET", "/metrics"), TIMEOUTS);
                    samples.lock().add(answer);
                }
            });
            server
        };
        Ok(UsageSampler(access.endpoints.iter().zip(endpoints).map(start).collect()))
    }

    /// Returns once each server has a new sample, or has failed to give one.
    pub(crate) fn sample_now(&self) {
        let (done, all_done) = mpsc::channel();
        for server in &self.0 {
            server.requests.send(done.clone()).ok();
        }
        drop(done);
        while all_done.recv().is_ok() {}
    }

    /// Each server's CPU and memory use in intervals that consist of these spans of time.
    pub(crate) fn usage(&self, intervals: &[Vec<Range<Instant>>]) -> Vec<ServerUsage> {
        self.0.iter().map(|it| it.samples.lock().usage(it.authority.clone(), intervals)).collect()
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
    fn add(&mut self, answer: Result<HttpAnswer, HttpClientError>) {
        let fetched = match answer {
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

    fn usage(&self, endpoint: String, intervals: &[Vec<Range<Instant>>]) -> ServerUsage {
        let cpu_seconds_in = |span: &Range<Instant>| {
            let used =
                self.interpolate(span.end)?.cpu_seconds - self.interpolate(span.start)?.cpu_seconds;
            // The difference is negative if a restart reset the counter.
            (used >= 0.0).then_some(used)
        };
        let cpu = intervals.iter().map(|spans| {
            let seconds: Duration = spans.iter().map(|span| span.end - span.start).sum();
            let used = spans.iter().map(cpu_seconds_in).sum::<Option<f64>>()?;
            Some((per(used, seconds.as_secs_f64()) * 1000.0).round() / 1000.0)
        });
        let memory = intervals
            .iter()
            .map(|spans| Some(self.interpolate(spans.last()?.end)?.memory_bytes as u64));
        let has_answered = self.samples.iter().any(|(_, sample)| sample.is_some());
        ServerUsage {
            endpoint,
            cpu_seconds: intervals.iter().flatten().map(cpu_seconds_in).sum(),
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
            let time = |second: f64| begin + Duration::from_secs_f64(second.min(seconds));
            let spans = (0..seconds.ceil() as u32)
                .map(|it| Vec::from_iter([time(it.into())..time((it + 1).into())]));
            Samples { samples, ..Samples::default() }.usage("a:1".into(), &Vec::from_iter(spans))
        };
        let short = member(&[Some(10.0), Some(12.0)], 0.5);
        assert_eq!((short.cpu, short.cpu_seconds), (vec![Some(2.0)], Some(1.0)));
        let broken = member(&[Some(10.0), Some(12.0), None, Some(13.0), Some(1.0)], 3.5);
        assert_eq!(broken.cpu, [None; 4], "no response, then a new start");
        assert_eq!(broken.memory_bytes, [None, None, Some(1_000_000), Some(1_000_000)]);
    }
}
