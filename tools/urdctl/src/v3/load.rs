//! Puts of random keys by many clients, each on its own connection, and their latencies. Also the
//! steps before and after the load that `check perf` and `check datascale` share.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use tokio::task::JoinSet;
use urd_proto::etcdserverpb as pb;
use urd_proto::keys::prefix_end;
use urd_tools::progress::ProgressLine;

use super::client::Client;
use super::interrupts::Interrupts;
use super::methods::{COMPACT, DEFRAGMENT, DELETE_RANGE, PUT, RANGE};
use crate::failure::Failure;
use crate::go;
use crate::output::print_report;

/// The puts that a `check` command sends, limited by duration or by count.
#[derive(Debug, Clone)]
pub(crate) struct PutLoad {
    pub clients: usize,
    pub prefix: String,
    pub key_bytes: usize,
    pub value_bytes: usize,
    /// Puts per second of all clients together. `None`: no limit.
    pub rate: Option<u32>,
    pub duration: Option<Duration>,
    pub puts_max: u64,
}

#[derive(Debug, Default)]
pub(crate) struct PutResults {
    /// The latency of each successful put.
    latency_seconds: Vec<f64>,
    error_counts: BTreeMap<String, u64>,
    elapsed: Duration,
    /// When the next put is due, as the time since the load began.
    next_put_due: Duration,
}

impl PutLoad {
    /// Sends the puts. Fails if a signal interrupts them. In any case, the caller must then call
    /// [`clean_up`].
    pub(crate) async fn run(
        &self,
        client: &Client,
        mut interrupts: Interrupts,
    ) -> Result<PutResults, Failure> {
        let results = interrupts.run_until_signal(self.run_clients(client)).await;
        results.unwrap_or_else(|| {
            Err(Failure::interrupted("interrupted; the keys of the check are deleted"))
        })
    }

    async fn run_clients(&self, client: &Client) -> Result<PutResults, Failure> {
        let started_at = Instant::now();
        let results = Rc::new(RefCell::new(PutResults::default()));
        let started_puts = Arc::new(AtomicU64::new(0));
        // A `JoinSet` aborts its tasks when it is dropped, so an interrupted `check` command stops
        // all its clients.
        let mut tasks = JoinSet::new();
        for _ in 0..self.clients {
            let load = self.clone();
            let client = client.with_separate_connection();
            let results = Rc::clone(&results);
            let started_puts = Arc::clone(&started_puts);
            tasks.spawn_local(async move {
                load.put_until_the_end(&client, started_at, &started_puts, &results).await;
            });
        }
        let load = self.clone();
        let _progress = ProgressLine::start(move || {
            let started_puts = started_puts.load(Ordering::Relaxed);
            let done_fraction = match load.duration {
                Some(duration) => started_at.elapsed().as_secs_f64() / duration.as_secs_f64(),
                None => started_puts as f64 / load.puts_max as f64,
            };
            (done_fraction.min(1.0), started_puts)
        });
        while let Some(joined) = tasks.join_next().await {
            joined.map_err(|error| Failure::error(format!("a client ended: {error}")))?;
        }
        let mut results = results.take();
        results.elapsed = started_at.elapsed();
        Ok(results)
    }

    /// One client's loop. Each put reserves the next time slot in the shared `results`, so that all
    /// clients together keep the target rate.
    async fn put_until_the_end(
        &self,
        client: &Client,
        started_at: Instant,
        started_puts: &AtomicU64,
        results: &RefCell<PutResults>,
    ) {
        let value: Bytes = vec![0; self.value_bytes].into();
        loop {
            let due_after_start =
                self.due_time(results.borrow().next_put_due, started_at.elapsed());
            let is_time_over = self
                .duration
                .is_some_and(|duration| due_after_start.max(started_at.elapsed()) >= duration);
            if started_puts.load(Ordering::Relaxed) >= self.puts_max || is_time_over {
                return;
            }
            started_puts.fetch_add(1, Ordering::Relaxed);
            results.borrow_mut().next_put_due = due_after_start + self.put_interval();
            tokio::time::sleep_until((started_at + due_after_start).into()).await;
            let request = pb::PutRequest {
                key: self.random_key(),
                value: value.clone(),
                ..Default::default()
            };
            let sent_at = Instant::now();
            let put = client.call_within(None, &PUT, &request).await;
            let mut results = results.borrow_mut();
            match put {
                Ok(_) => results.latency_seconds.push(sent_at.elapsed().as_secs_f64()),
                Err(failure) => *results.error_counts.entry(failure.to_string()).or_default() += 1,
            }
        }
    }

    /// Time between two puts of all clients together. Zero without a rate limit.
    fn put_interval(&self) -> Duration {
        self.rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate)
    }

    /// When the next put is due, as the time since the load began: at `scheduled`, or later if the
    /// puts lag their target rate. As in etcdctl, the backlog is limited to one put for each
    /// client, so that a burst after a server's stall cannot hide the stall in the measured
    /// throughput.
    fn due_time(&self, scheduled: Duration, now: Duration) -> Duration {
        let lag_max =
            self.put_interval().saturating_mul(self.clients.try_into().unwrap_or(u32::MAX));
        scheduled.max(now.saturating_sub(lag_max))
    }

    fn random_key(&self) -> Bytes {
        let digits = self.key_bytes.max(20);
        format!("{}{:0digits$}", self.prefix, fastrand::u64(..)).into()
    }
}

impl PutResults {
    /// Successful puts per second.
    pub(crate) fn puts_per_second(&self) -> f64 {
        self.latency_seconds.len() as f64 / self.elapsed.as_secs_f64().max(f64::EPSILON)
    }

    pub(crate) fn slowest_seconds(&self) -> f64 {
        self.latency_seconds.iter().copied().fold(0.0, f64::max)
    }

    /// The standard deviation of the latencies of the successful puts, in seconds.
    pub(crate) fn standard_deviation(&self) -> f64 {
        let count = self.latency_seconds.len().max(1) as f64;
        let mean = self.latency_seconds.iter().sum::<f64>() / count;
        (self.latency_seconds.iter().map(|latency| (latency - mean).powi(2)).sum::<f64>() / count)
            .sqrt()
    }

    /// Returns true if no put has failed.
    pub(crate) fn print_errors(&self) -> Result<bool, Failure> {
        if self.error_counts.is_empty() {
            return Ok(true);
        }
        print_report("FAIL: too many errors\n")?;
        for (error, count) in &self.error_counts {
            print_report(format!("FAIL: ERROR({error}) -> {count}\n"))?;
        }
        Ok(false)
    }
}

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The cleanup after `check perf` and `check datascale`.
#[derive(Debug, Args)]
pub(crate) struct CleanupArgs {
    /// After the check, compact the history up to the deletion of the check's keys
    #[arg(long)]
    pub auto_compact: bool,
    /// Defragment all endpoints after the check
    #[arg(long)]
    pub auto_defrag: bool,
}

pub(crate) fn choose_workload<T>(
    name: &str,
    [small, medium, large, largest]: [T; 4],
) -> Result<T, Failure> {
    match name {
        "s" | "small" => Ok(small),
        "m" | "medium" => Ok(medium),
        "l" | "large" => Ok(large),
        "xl" | "xLarge" => Ok(largest),
        _ => Err(Failure::bad_flag_value(format!(
            "unknown load option {name}; use one of s, m, l and xl"
        ))),
    }
}

/// Fails if there are keys with `prefix`, because a `check` command deletes all such keys when it
/// ends.
pub(crate) async fn ensure_no_keys(client: &Client, prefix: &str) -> Result<(), Failure> {
    let request = pb::RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        limit: 1,
        ..Default::default()
    };
    if client.call(&RANGE, &request).await?.kvs.is_empty() {
        return Ok(());
    }
    Err(Failure::invalid_input(format!(
        "prefix {} has keys. Delete with 'urdctl del --prefix {prefix}' first",
        go::quote(prefix.as_bytes())
    )))
}

pub(crate) async fn clean_up(
    client: &Client,
    prefix: &str,
    flags: &CleanupArgs,
) -> Result<(), Failure> {
    let request = pb::DeleteRangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        prev_kv: false,
    };
    let timeout = Some(CLEANUP_TIMEOUT);
    let deleted = client.call_within(timeout, &DELETE_RANGE, &request).await;
    let deleted =
        deleted.map_err(|failure| failure.context("Cleanup failed during key deletion"))?;
    if flags.auto_compact {
        let revision = deleted.header.unwrap_or_default().revision;
        print_report(format!("Compacting with revision {revision}\n"))?;
        let request = pb::CompactionRequest { revision, physical: true };
        client.call_within(timeout, &COMPACT, &request).await?;
        print_report(format!("Compacted with revision {revision}\n"))?;
    }
    if flags.auto_defrag {
        for endpoint in client.endpoints() {
            let quoted = go::quote(endpoint.as_bytes());
            print_report(format!("Defragmenting {quoted}\n"))?;
            let client = client.for_endpoint(endpoint)?;
            client.call_within(timeout, &DEFRAGMENT, &pb::DefragmentRequest {}).await?;
            print_report(format!("Defragmented {quoted}\n"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_late_puts_are_made_up_for() {
        let load = PutLoad {
            clients: 50,
            prefix: String::new(),
            key_bytes: 1,
            value_bytes: 1,
            rate: Some(100),
            duration: None,
            puts_max: u64::MAX,
        };
        let ms = Duration::from_millis;
        assert_eq!(load.due_time(ms(1010), ms(1000)), ms(1010));
        assert_eq!(load.due_time(ms(1010), ms(1400)), ms(1010));
        assert_eq!(load.due_time(ms(1010), ms(9000)), ms(8500), "the server has stalled");
        assert_eq!(PutLoad { rate: None, ..load }.due_time(ms(0), ms(9000)), ms(9000));
    }
}
