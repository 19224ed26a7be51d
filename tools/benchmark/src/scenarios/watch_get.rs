//! `watch-get`: serializable gets while watchers catch up from an old revision.
//!
//! Before the clock starts, a key is put a few times. Then watchers start at the first of these
//! revisions. Until each has all events, the clients get a key over a separate connection.
//! The report has the gets, the creations, and the time from each watcher's creation to its last
//! event (catch-up).

use super::messages::{get, put};
use super::thread::{LoadClient, Method, ScenarioThread};
use super::watching::{
    EventReceivers, KIND_WATCH_CREATE, Measure, WatchStream, WatchedWrites, WatcherPlan,
    WatchingArgs,
};
use super::{Scenario, ScenarioFuture};
use crate::args::{CommonArgs, LoadLimits};
use crate::generate::even_share;
use bytes::Bytes;
use clap::Args;
use std::iter::repeat_n;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;
use urd_proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse, WatchCreateRequest};
use urd_tools::grpc::channel::Channel;
use urd_tools::runtime;

#[derive(Clone, Debug, Args)]
pub(crate) struct WatchGetArgs {
    /// Number of watchers
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    watchers: u64,
    /// Number of watch streams
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    streams: u64,
    /// Number of events that each watcher has to catch up with
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..))]
    events: u64,
    /// Gets per second on a fixed schedule; with 0, each is sent when the previous one completes
    #[arg(long, default_value_t = 0)]
    rate: u64,
    /// The key that the gets read; the watched one by default
    #[arg(long)]
    get_key: Option<String>,
    #[command(flatten)]
    watching: WatchingArgs,
}

impl WatchGetArgs {
    pub(crate) fn limits(&self) -> LoadLimits {
        // The number of gets has no limit: the run ends when the watchers have all events.
        LoadLimits { rate: self.rate, total: None, total_default: None }
    }
}

pub(crate) struct WatchGet {
    args: WatchGetArgs,
    watched_key: Bytes,
    get_key: Bytes,
    writes: Arc<WatchedWrites>,
    /// Revision of the first event, at which the watchers start.
    first_event_revision: AtomicI64,
}

impl WatchGet {
    pub(crate) fn new(args: &WatchGetArgs, prefix: &str, common: &CommonArgs) -> WatchGet {
        let watched_key = Bytes::from(format!("{prefix}key"));
        let within = |key| format!("{}{key}", common.prefix().unwrap_or_default()).into();
        let get_key = args.get_key.as_ref().map_or(watched_key.clone(), within);
        let writes = Arc::new(WatchedWrites::new(1, Measure::CatchingUp));
        WatchGet {
            args: args.clone(),
            watched_key,
            get_key,
            writes,
            first_event_revision: AtomicI64::new(0),
        }
    }

    /// Puts the watched key `--events` times before the run: these are the events that the watchers
    /// catch up with.
    async fn put_events(&self, thread: &ScenarioThread, channel: &Channel) -> Result<(), String> {
        for nth in 0..self.args.events {
            let put = put(self.watched_key.clone(), nth.to_string().into());
            let (response, _): (PutResponse, _) = thread.call(channel, Method::Put, &put).await?;
            let revision = response.header.map_or(0, |header| header.revision);
            if nth == 0 {
                self.first_event_revision.store(revision, Ordering::SeqCst);
            }
            // The time is 0, because this scenario does not measure event delays.
            self.writes.record_acknowledged(0, revision, 0);
        }
        Ok(())
    }

    fn watcher_count_of(&self, stream: u64) -> u64 {
        even_share(self.args.watchers, self.args.streams, stream)
    }

    /// Creates this thread's watchers and waits until they have all events. Then ends the thread's
    /// gets.
    async fn catch_up(self: Arc<Self>, thread: Rc<ScenarioThread>) {
        let request = WatchCreateRequest {
            key: self.watched_key.clone(),
            start_revision: self.first_event_revision.load(Ordering::SeqCst),
            ..WatchCreateRequest::default()
        };
        let plan = WatcherPlan { request, target: 0 };
        let plans = |stream| repeat_n(plan.clone(), self.watcher_count_of(stream) as usize);
        let opened = WatchStream::open_all(
            &thread,
            &self.writes,
            self.args.streams,
            self.args.watching,
            plans,
        );
        let watch_streams = opened.await.unwrap_or_else(|error| {
            thread.record_error(KIND_WATCH_CREATE, error);
            Vec::new()
        });
        let receivers = EventReceivers::spawn(&thread, &self.writes, watch_streams);
        receivers.finish(&thread, &self.writes, self.args.watching.event_timeout).await;
        thread.stop_load();
    }

    async fn get(&self, thread: &ScenarioThread, channel: &Channel) -> Result<Instant, String> {
        let get = RangeRequest { serializable: true, ..get(self.get_key.clone()) };
        let (found, at): (RangeResponse, _) = thread.call(channel, Method::Range, &get).await?;
        thread.measurements.borrow_mut().count_read(!found.kvs.is_empty());
        Ok(at)
    }
}

impl Scenario for WatchGet {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["get", "catch-up", KIND_WATCH_CREATE]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let slot = thread.connections.open_extra(0).await?;
            if thread.index == 0 {
                self.put_events(&thread, &thread.connections.channel(slot)).await?;
            }
            thread.log_in_again().await?;
            thread.begin_load()?;
            let catching_up = runtime::spawn_local(self.clone().catch_up(thread.clone()));
            thread
                .run_clients(async move |thread: &ScenarioThread, _: &LoadClient, _| {
                    ("get", self.get(thread, &thread.connections.channel(slot)).await)
                })
                .await;
            catching_up.await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    #[test]
    fn watchers_are_spread_over_the_streams() {
        let cli = parsed("watch-get --watchers=10 --streams=4");
        assert_eq!((cli.pace().rate, cli.pace().total), (0, None));
        let WorkloadArgs::WatchGet(args) = &cli.workload else { panic!("not watch-get") };
        let watch_get = WatchGet::new(args, "", &cli.common);
        let counts: Vec<u64> = (0..4).map(|stream| watch_get.watcher_count_of(stream)).collect();
        assert_eq!((counts, args.events), (vec![3, 3, 2, 2], 8));
    }
}
