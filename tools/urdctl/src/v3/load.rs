//! Puts of random keys by many clients, each on its own connection, and their latencies. Also the steps before and after
//! the load that `check perf` and `check datascale` share.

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
use super::global::Global;
use super::interrupts::Interrupts;
use super::methods::{COMPACT, DEFRAGMENT, DELETE_RANGE, PUT, RANGE};
use crate::failure::Failure;
use crate::go;
use crate::output::report;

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
    pub count: u64,
}

/// The latencies and errors of the puts of `check perf` or `check datascale`.
#[derive(Debug, Default)]
pub(crate) struct PutResults {
    seconds: Vec<f64>,
    errors: BTreeMap<String, u64>,
    took: Duration,
    /// When the next put is due, as the time since the load began.
    next: Duration,
}

impl PutLoad {
    /// Sends the puts. Fails if a signal interrupts them. In any case, the caller must then call [`clean_up`].
    pub(crate) async fn run(
        &self,
        global: &Global,
        mut interrupts: Interrupts,
    ) -> Result<PutResults, Failure> {
        let outcome = interrupts.unless(self.run_clients(global)).await;
        outcome.unwrap_or_else(|| {
            Err(Failure::interrupted("interrupted; the keys of the check are deleted"))
        })
    }

    async fn run_clients(&self, global: &Global) -> Result<PutResults, Failure> {
        let begin = Instant::now();
        let outcome = Rc::new(RefCell::new(PutResults::default()));
        let begun = Arc::new(AtomicU64::new(0));
        // A `JoinSet` aborts its tasks when it is dropped, so an interrupted `check` command stops all its clients.
        let mut tasks = JoinSet::new();
        for _ in 0..self.clients {
            let load = self.clone();
            let client = Client::new(global)?;
            let outcome = Rc::clone(&outcome);
            let begun = Arc::clone(&begun);
            tasks.spawn_local(async move {
                load.put_until_the_end(&client, begin, &begun, &outcome).await;
            });
        }
        let load = self.clone();
        let _progress = ProgressLine::start(move || {
            let begun = begun.load(Ordering::Relaxed);
            let done = match load.duration {
                Some(duration) => begin.elapsed().as_secs_f64() / duration.as_secs_f64(),
                None => begun as f64 / load.count as f64,
            };
            (done.min(1.0), begun)
        });
        while let Some(ended) = tasks.join_next().await {
            ended.map_err(|error| Failure::error(format!("a client ended: {error}")))?;
        }
        let mut outcome = outcome.take();
        outcome.took = begin.elapsed();
        Ok(outcome)
    }

    async fn put_until_the_end(
        &self,
        client: &Client,
        begin: Instant,
        begun: &AtomicU64,
        outcome: &RefCell<PutResults>,
    ) {
        let value: Bytes = vec![0; self.value_bytes].into();
        loop {
            let due = self.due(outcome.borrow().next, begin.elapsed());
            let over = self.duration.is_some_and(|end| due.max(begin.elapsed()) >= end);
            if begun.load(Ordering::Relaxed) >= self.count || over {
                return;
            }
            begun.fetch_add(1, Ordering::Relaxed);
            outcome.borrow_mut().next = due + self.interval();
            tokio::time::sleep_until((begin + due).into()).await;
            let request = pb::PutRequest {
                key: self.random_key(),
                value: value.clone(),
                ..Default::default()
            };
            let asked = Instant::now();
            let put = client.call_within(None, &PUT, &request).await;
            let mut outcome = outcome.borrow_mut();
            match put {
                Ok(_) => outcome.seconds.push(asked.elapsed().as_secs_f64()),
                Err(failure) => *outcome.errors.entry(failure.to_string()).or_default() += 1,
            }
        }
    }

    /// Time between two puts of all clients together. Zero without a rate limit.
    fn interval(&self) -> Duration {
        self.rate.map_or(Duration::ZERO, |rate| Duration::from_secs(1) / rate)
    }

    /// When the next put is due: at `next`, or later if the puts lag their target rate. As in etcdctl, the backlog is limited to
    /// one put for each client, so that a burst after a server's stall cannot hide the stall in the measured throughput.
    fn due(&self, next: Duration, now: Duration) -> Duration {
        let late_max = self.interval().saturating_mul(self.clients.try_into().unwrap_or(u32::MAX));
        next.max(now.saturating_sub(late_max))
    }

    fn random_key(&self) -> Bytes {
        let random = format!("{:020}", fastrand::u64(..));
        let key = format!("{}{random:0>width$}", self.prefix, width = self.key_bytes);
        key.into()
    }
}

impl PutResults {
    /// Successful puts per second.
    pub(crate) fn rate(&self) -> f64 {
        self.seconds.len() as f64 / self.took.as_secs_f64().max(f64::EPSILON)
    }

    pub(crate) fn slowest(&self) -> f64 {
        self.seconds.iter().copied().fold(0.0, f64::max)
    }

    pub(crate) fn standard_deviation(&self) -> f64 {
        let count = self.seconds.len().max(1) as f64;
        let mean = self.seconds.iter().sum::<f64>() / count;
        (self.seconds.iter().map(|seconds| (seconds - mean).powi(2)).sum::<f64>() / count).sqrt()
    }

    /// Prints each error of a `check` command's puts, with its count. Returns true if no put has failed.
    pub(crate) fn print_errors(&self) -> Result<bool, Failure> {
        if self.errors.is_empty() {
            return Ok(true);
        }
        report("FAIL: too many errors\n")?;
        for (error, count) in &self.errors {
            report(format!("FAIL: ERROR({error}) -> {count}\n"))?;
        }
        Ok(false)
    }
}

/// Timeout of the deletion, compaction and defragmentation that clean up after a `check` command.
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

/// Picks one of four workloads by the value of `--load`: `s`, `m`, `l` or `xl`.
pub(crate) fn size_of<T>(
    name: &str,
    [small, medium, large, largest]: [T; 4],
) -> Result<T, Failure> {
    match name {
        "s" | "small" => Ok(small),
        "m" | "medium" => Ok(medium),
        "l" | "large" => Ok(large),
        "xl" | "xLarge" => Ok(largest),
        _ => Err(Failure::bad_feature(format!(
            "unknown load option {name}; there are s, m, l and xl"
        ))),
    }
}

/// Fails if there are keys with `prefix`, because a `check` command deletes all such keys when it ends.
pub(crate) async fn expect_empty(client: &Client, prefix: &str) -> Result<(), Failure> {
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

/// Deletes the keys that a `check` command has put, then carries out `--auto-compact` and `--auto-defrag` if they are set.
pub(crate) async fn clean_up(
    client: &Client,
    prefix: &str,
    after: &CleanupArgs,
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
    if after.auto_compact {
        let revision = deleted.header.unwrap_or_default().revision;
        report(format!("Compacting with revision {revision}\n"))?;
        let request = pb::CompactionRequest { revision, physical: true };
        client.call_within(timeout, &COMPACT, &request).await?;
        report(format!("Compacted with revision {revision}\n"))?;
    }
    if after.auto_defrag {
        for endpoint in client.endpoints() {
            let quoted = go::quote(endpoint.as_bytes());
            report(format!("Defragmenting {quoted}\n"))?;
            let client = client.only(endpoint)?;
            client.call_within(timeout, &DEFRAGMENT, &pb::DefragmentRequest {}).await?;
            report(format!("Defragmented {quoted}\n"))?;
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
            count: u64::MAX,
        };
        let ms = Duration::from_millis;
        assert_eq!(load.due(ms(1010), ms(1000)), ms(1010));
        assert_eq!(load.due(ms(1010), ms(1400)), ms(1010));
        assert_eq!(load.due(ms(1010), ms(9000)), ms(8500), "the server has stalled");
        assert_eq!(PutLoad { rate: None, ..load }.due(ms(0), ms(9000)), ms(9000));
    }
}
