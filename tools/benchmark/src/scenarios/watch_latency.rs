//! `watch-latency`: one put at a time, until every watcher has its event.
//!
//! The report has the time from each put to the last event (`all-events`), too. The puts have their
//! own connection, so that they do not wait for events. `--clients` has no effect.

use super::messages::put;
use super::server_memory::{ServerMemory, ServerMemoryArgs};
use super::thread::ScenarioThread;
use super::watching::{
    EventReceivers, KIND_EVENT, KIND_EVENT_FROM_PUT, KIND_WATCH_CREATE, Measure, WatchStream,
    WatchedWrites, WatcherPlan, WatchingArgs, value_with_due_time,
};
use super::{Scenario, ScenarioFuture};
use crate::args::LoadLimits;
use crate::generate::random_letters;
use bytes::Bytes;
use clap::Args;
use std::iter::repeat_n;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::WatchCreateRequest;
use urd_tools::runtime::Timer;

const KIND_PUT: &str = "put";
/// The report's name for the time from when a put was due until all watchers have its event.
const KIND_ALL_EVENTS: &str = "all-events";
/// Pause between checks whether all events of a put have arrived. Latencies are taken when events
/// arrive.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

#[derive(Clone, Debug, Args)]
pub(crate) struct WatchLatencyArgs {
    /// Number of watch streams
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    streams: u64,
    /// Watchers on each stream
    #[arg(long, default_value_t = 10)]
    watchers_per_stream: u64,
    /// Puts per second on a fixed schedule; with 0, each put is sent once all events of the
    /// previous one have arrived
    #[arg(long, default_value_t = 100)]
    put_rate: u64,
    /// Number of puts; 1000 unless --duration ends the run
    #[arg(long)]
    put_total: Option<u64>,
    /// Key size in bytes, without the prefix
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..))]
    key_size: u32,
    /// Value size in bytes. From 8 on, each value starts with the timestamp of its put
    #[arg(long, default_value_t = 32)]
    val_size: u32,
    /// Request the key's previous value with each event
    #[arg(long)]
    prevkv: bool,
    #[command(flatten)]
    watching: WatchingArgs,
    #[command(flatten)]
    memory: ServerMemoryArgs,
}

impl WatchLatencyArgs {
    pub(crate) fn limits(&self) -> LoadLimits {
        LoadLimits { rate: self.put_rate, total: self.put_total, total_default: Some(1000) }
    }
}

pub(crate) struct WatchLatency {
    args: WatchLatencyArgs,
    key: Bytes,
    value: Bytes,
    writes: Arc<WatchedWrites>,
    memory: ServerMemory,
}

impl WatchLatency {
    pub(crate) fn new(
        args: &WatchLatencyArgs,
        prefix: &str,
        seed: u64,
    ) -> Result<WatchLatency, String> {
        let writes = Arc::new(WatchedWrites::new(1, Measure::FromPutToo));
        let key = [prefix.as_bytes(), &random_letters(seed, args.key_size)].concat().into();
        let value = random_letters(seed, args.val_size);
        let memory = ServerMemory::new(args.memory)?;
        Ok(WatchLatency { args: args.clone(), key, value, writes, memory })
    }

    fn watcher_plans(&self) -> impl Iterator<Item = WatcherPlan> + use<> {
        let request = WatchCreateRequest {
            key: self.key.clone(),
            prev_kv: self.args.prevkv,
            ..WatchCreateRequest::default()
        };
        repeat_n(WatcherPlan { request, target: 0 }, self.args.watchers_per_stream as usize)
    }

    /// Sends the benchmark's puts on schedule, each only after all watchers have received the
    /// previous put's event.
    async fn put_all(&self, thread: &ScenarioThread, slot: usize, receivers: &EventReceivers) {
        let events_per_put = self.args.streams * self.args.watchers_per_stream;
        let mut expected_events = 0;
        while let Some(request) = thread.next_due_request(thread.schedule.now_ns()).await {
            let put = put(self.key.clone(), value_with_due_time(request.due_ns, &self.value));
            let awaited = thread.begin_request(&request);
            match self.writes.put(thread, &thread.connections.channel(slot), 0, &put).await {
                Ok(at) => thread.record_response(KIND_PUT, &request, at),
                // Stop after a failed put: it may have been applied or not, so the number of events
                // to expect is unknown.
                Err(error) => return thread.record_error(KIND_PUT, error),
            }
            drop(awaited);
            expected_events += events_per_put;
            let deadline = Instant::now() + self.args.watching.event_timeout;
            while self.writes.received_events() < expected_events {
                if receivers.has_failed() || Instant::now() > deadline {
                    let error = "watch: not all events of a put arrived".into();
                    return thread.record_error(KIND_EVENT, error);
                }
                Timer::new(POLL_INTERVAL).await;
            }
            thread.record_latency(
                KIND_ALL_EVENTS,
                thread.schedule.due_at(&request),
                Instant::now(),
            );
        }
    }
}

impl Scenario for WatchLatency {
    fn kinds(&self) -> Vec<&'static str> {
        vec![KIND_PUT, KIND_EVENT, KIND_EVENT_FROM_PUT, KIND_ALL_EVENTS, KIND_WATCH_CREATE]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let put_slot = match thread.index {
                0 => Some(thread.connections.open_extra(0).await?),
                _ => None,
            };
            if put_slot.is_some() {
                self.writes.register_writer();
            }
            let plans = |_| self.watcher_plans();
            let opening = WatchStream::open_all(
                &thread,
                &self.writes,
                self.args.streams,
                self.args.watching,
                plans,
            );
            let watch_streams = opening.await?;
            thread.begin_load()?;
            self.memory.record_bytes_per_watcher(
                &thread,
                self.args.streams * self.args.watchers_per_stream,
            );
            let receivers = EventReceivers::spawn(&thread, &self.writes, watch_streams);
            if let Some(slot) = put_slot {
                self.put_all(&thread, slot, &receivers).await;
                self.writes.finish_writer();
            }
            receivers.finish(&thread, &self.writes, self.args.watching.event_timeout).await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    #[test]
    fn defaults_equal_those_of_etcds_tool() {
        let cli = parsed("watch-latency");
        assert_eq!((cli.pace().rate, cli.pace().total), (100, Some(1000)));
        let WorkloadArgs::WatchLatency(args) = &cli.workload else { panic!("not watch-latency") };
        let latency = WatchLatency::new(args, "", 1).unwrap();
        assert_eq!((args.streams, latency.watcher_plans().count()), (10, 10));
        assert_eq!((latency.key.len(), latency.value.len()), (32, 32));
    }
}
