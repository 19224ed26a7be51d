//! `watch`: many watchers, then puts of the watched keys.

use super::messages::put;
use super::server_memory::{ServerMemory, ServerMemoryArgs};
use super::thread::{LoadClient, ScenarioThread};
use super::watching::{
    EventReceivers, KIND_EVENT, KIND_EVENT_FROM_PUT, KIND_WATCH_CREATE, Measure, WatchStream,
    WatchedWrites, WatcherPlan, WatchingArgs, value_with_due_time,
};
use super::{Scenario, ScenarioFuture};
use crate::args::{CommonArgs, LoadLimits};
use crate::generate::{check_key_size, numbered_key, random_letters, scale_below, seeded_random};
use bytes::Bytes;
use clap::Args;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use urd_proto::etcdserverpb::WatchCreateRequest;
use urd_proto::keys::prefix_end;

#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// Number of watch streams
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    streams: u64,
    /// Watchers on each stream
    #[arg(long, default_value_t = 100)]
    watch_per_stream: u64,
    /// Number of watched keys. Watchers and puts are spread over them round robin
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    watched_key_total: u32,
    /// Puts per second on a fixed schedule; with 0, each is sent when the previous one completes
    #[arg(long, default_value_t = 0)]
    put_rate: u64,
    /// Number of puts; 1000 unless --duration ends the run
    #[arg(long)]
    put_total: Option<u64>,
    /// Key size in bytes, excluding the common prefix
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..))]
    key_size: u32,
    /// Size of the key space that the keys are from; 0 makes all watched keys different
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=i64::MAX as u64))]
    key_space_size: u64,
    /// Take keys from the key space in order instead of random ones
    #[arg(long, alias = "sequential")]
    sequential_keys: bool,
    /// Value size in bytes. Each value starts with the timestamp of its put
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(8..))]
    val_size: u32,
    /// Request the previous key-value pair with each event
    #[arg(long)]
    prevkv: bool,
    /// Request progress notifications
    #[arg(long)]
    progress_notify: bool,
    #[command(flatten)]
    watching: WatchingArgs,
    #[command(flatten)]
    memory: ServerMemoryArgs,
}

impl WatchArgs {
    pub(crate) fn limits(&self) -> LoadLimits {
        LoadLimits { rate: self.put_rate, total: self.put_total, total_default: Some(1000) }
    }
}

pub(crate) struct Watch {
    args: WatchArgs,
    prefix: &'static str,
    /// Whether every watcher watches the whole prefix instead of one key.
    watches_prefix: bool,
    value: Bytes,
    /// The watched keys, each with its index among the distinct keys.
    keys: Vec<(Bytes, usize)>,
    writes: Arc<WatchedWrites>,
    memory: ServerMemory,
}

impl Watch {
    /// Keys drawn from a key space may repeat. Equal keys share a target.
    pub(crate) fn new(
        args: &WatchArgs,
        prefix: &'static str,
        common: &CommonArgs,
    ) -> Result<Watch, String> {
        let (seed, watches_prefix) = (common.seed, common.has_prefix_switch());
        let key_count = u64::from(args.watched_key_total);
        let key_space_size = if args.key_space_size == 0 { key_count } else { args.key_space_size };
        check_key_size(args.key_size, key_space_size)?;
        let key_number = |nth| {
            if args.key_space_size == 0 || args.sequential_keys {
                nth % key_space_size
            } else {
                scale_below(seeded_random(seed, nth), key_space_size)
            }
        };
        let mut index_by_key = BTreeMap::new();
        let key_with_index = |nth| {
            let key = [prefix.as_bytes(), &numbered_key(key_number(nth), args.key_size)].concat();
            let new_index = index_by_key.len();
            (key.clone().into(), *index_by_key.entry(key).or_insert(new_index))
        };
        let keys: Vec<(Bytes, usize)> = (0..key_count).map(key_with_index).collect();
        // With `--prefix` every watcher gets every event, so one counter of writes serves all.
        let target_count = if watches_prefix { 1 } else { index_by_key.len() };
        let writes = Arc::new(WatchedWrites::new(target_count, Measure::FromPutToo));
        let value = random_letters(seed, args.val_size);
        let memory = ServerMemory::new(args.memory)?;
        Ok(Watch { args: args.clone(), prefix, watches_prefix, value, keys, writes, memory })
    }

    /// Assigns keys to puts or watchers round-robin.
    fn key_and_target(&self, nth: u64) -> (Bytes, usize) {
        let (key, target) = &self.keys[(nth % self.keys.len() as u64) as usize];
        (key.clone(), if self.watches_prefix { 0 } else { *target })
    }

    fn watcher_plans(
        self: &Arc<Self>,
        stream_number: u64,
    ) -> impl Iterator<Item = WatcherPlan> + use<> {
        let this = self.clone();
        let per_stream = self.args.watch_per_stream;
        (stream_number * per_stream..(stream_number + 1) * per_stream).map(move |nth| {
            let (key, target) = this.key_and_target(nth);
            let (key, range_end) = if this.watches_prefix {
                (this.prefix.into(), prefix_end(this.prefix.as_bytes()))
            } else {
                (key, Bytes::new())
            };
            let request = WatchCreateRequest {
                key,
                range_end,
                prev_kv: this.args.prevkv,
                progress_notify: this.args.progress_notify,
                ..WatchCreateRequest::default()
            };
            WatcherPlan { request, target }
        })
    }
}

impl Scenario for Watch {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["put", KIND_EVENT, KIND_EVENT_FROM_PUT, KIND_WATCH_CREATE]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            self.writes.register_writer();
            let plans = |stream| self.watcher_plans(stream);
            let opening = WatchStream::open_all(
                &thread,
                &self.writes,
                self.args.streams,
                self.args.watching,
                plans,
            );
            let watch_streams = opening.await?;
            thread.begin_load()?;
            self.memory
                .record_bytes_per_watcher(&thread, self.args.streams * self.args.watch_per_stream);
            let receivers = EventReceivers::spawn(&thread, &self.writes, watch_streams);
            let this = self.clone();
            thread
                .run_clients(async move |thread: &ScenarioThread, client: &LoadClient, request| {
                    let (key, target) = this.key_and_target(request.number);
                    let put = put(key, value_with_due_time(request.due_ns, &this.value));
                    ("put", this.writes.put(thread, &client.channel, target, &put).await)
                })
                .await;
            self.writes.finish_writer();
            receivers.finish(&thread, &self.writes, self.args.watching.event_timeout).await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};
    use std::collections::BTreeSet;

    fn watch(line: &str) -> Result<Arc<Watch>, String> {
        let cli = parsed(line);
        let WorkloadArgs::Watch(args) = &cli.workload else { panic!("{line}") };
        Watch::new(args, "a/", &cli.common).map(Arc::new)
    }

    fn different_keys(watch: &Watch) -> usize {
        watch.keys.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len()
    }

    #[test]
    fn defaults_equal_those_of_etcds_tool() {
        let cli = parsed("watch");
        assert_eq!((cli.pace().rate, cli.pace().total), (0, Some(1000)));
        assert_eq!(parsed("watch --duration=3s").pace().total, None);
        let watch = watch("watch").unwrap();
        assert_eq!((watch.args.streams, watch.watcher_plans(0).count()), (10, 100));
        assert_eq!(watch.keys.len(), 1);
    }

    #[test]
    fn watchers_and_puts_take_turns_over_the_keys() {
        let watch = watch("watch --watched-key-total=30 --watch-per-stream=20").unwrap();
        assert_eq!(different_keys(&watch), 30);
        let targets: Vec<usize> =
            (0..3).flat_map(|stream| watch.watcher_plans(stream)).map(|plan| plan.target).collect();
        assert_eq!(targets, (0..60).map(|nth| nth % 30).collect::<Vec<_>>());
        assert_eq!(watch.key_and_target(31), watch.key_and_target(1));
    }

    #[test]
    fn equal_keys_are_one_target() {
        let line = "watch --watched-key-total=30 --key-space-size=7";
        for (line, keys) in [(format!("{line} --sequential-keys"), 7..=7), (line.into(), 2..=7)] {
            let watch = watch(&line).unwrap();
            assert!(keys.contains(&different_keys(&watch)));
            let pairs: BTreeSet<_> = watch.keys.iter().collect();
            assert_eq!(pairs.len(), different_keys(&watch), "one target for each key");
        }
    }

    #[test]
    fn prefix_is_one_target_for_all() {
        let watch =
            watch("watch --prefix --watched-key-total=5 --prevkv --progress-notify").unwrap();
        for plan in watch.watcher_plans(0) {
            assert_eq!(plan.target, 0);
            assert!(plan.request.prev_kv && plan.request.progress_notify);
            for (key, _) in &watch.keys {
                assert!(plan.request.key <= *key && *key < plan.request.range_end);
            }
        }
        assert_eq!(watch.key_and_target(4).1, 0);
    }

    #[test]
    fn invalid_flags_are_refused() {
        let line = "watch --key-size=1 --watched-key-total=65";
        assert!(watch(line).err().unwrap().contains("--key-size=1"));
    }
}
