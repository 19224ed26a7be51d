//! `discovery`: instances register under a prefix with a lease each, while clients watch the prefix.
//!
//! No lease is renewed after its registration, so instances that start together also expire
//! together. A registration's value is the time before its renewal, from which the watchers compute
//! how late they learn of it (`discovered`) and of its expiry (`expired`).

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use clap::Args;
use urd_proto::etcdserverpb::{PutRequest, PutResponse, WatchCreateRequest};
use urd_proto::keys::prefix_end;
use urd_tools::runtime::{self, Timer};

use super::events::{EventStream, ReceivedEvent};
use super::lease_keepalive::Renewals;
use super::leases::{KIND_GRANT, grant_lease};
use super::messages::put;
use super::preparation::{clear, key_number, run_key};
use super::thread::{LoadClient, Method, ScenarioThread};
use super::watching::{POLL_INTERVAL, WatchingArgs};
use super::{Scenario, ScenarioFuture};
use crate::args::Amount;
use crate::schedule::ScheduledRequest;

/// The server's clock may run slightly faster than ours.
const TTL_SHARE_MIN: f64 = 0.99;

#[derive(Clone, Debug, Args)]
pub(crate) struct DiscoveryArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Watchers of the prefix, each on its own stream
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    watchers: u32,
    /// Time to live of each lease in seconds. Servers raise anything below 2
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..))]
    ttl: u32,
    #[command(flatten)]
    watching: WatchingArgs,
}

pub(crate) struct Discovery {
    args: DiscoveryArgs,
    prefix: &'static str,
    registered: AtomicU64,
    finished_threads: AtomicUsize,
}

impl Discovery {
    pub(crate) fn new(args: &DiscoveryArgs, prefix: &'static str) -> Discovery {
        Discovery {
            prefix,
            args: args.clone(),
            registered: AtomicU64::new(0),
            finished_threads: AtomicUsize::new(0),
        }
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(self.args.ttl.into())
    }

    async fn open_watchers(&self, thread: &ScenarioThread) -> Result<Vec<EventStream>, String> {
        let request = WatchCreateRequest {
            key: self.prefix.into(),
            range_end: prefix_end(self.prefix.as_bytes()),
            start_revision: clear(thread, self.prefix).await? + 1,
            ..WatchCreateRequest::default()
        };
        thread.log_in_again().await?;
        let mut streams = Vec::new();
        for nth in 0..self.args.watchers as usize {
            let mut stream = EventStream::open(&thread.channel(nth));
            stream.create(thread, [request.clone()]).await?;
            streams.push(stream);
        }
        Ok(streams)
    }

    async fn register(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        renewals: &Renewals,
        number: u64,
    ) -> Result<Instant, String> {
        let lease = grant_lease(thread, &client.channel, self.args.ttl.into()).await?;
        let renewed_ns = thread.schedule.now_ns();
        renewals.renew(thread, client, lease).await?;
        let request = PutRequest {
            lease,
            ..put(run_key(self.prefix, 0, number), renewed_ns.to_string().into())
        };
        let (_, at): (PutResponse, _) = thread.call(&client.channel, Method::Put, &request).await?;
        self.registered.fetch_add(1, SeqCst);
        Ok(at)
    }

    /// Checks the events of one watcher, and counts its expiries. Returns only with an error.
    async fn follow(
        &self,
        thread: &ScenarioThread,
        mut stream: EventStream,
        expiries: &Cell<u64>,
    ) -> Result<(), String> {
        let mut renewals = HashMap::new();
        let mut last_revision = 0;
        loop {
            let ReceivedEvent { is_deletion, pair, at, .. } = stream.next(thread).await?;
            if std::mem::replace(&mut last_revision, pair.mod_revision) > pair.mod_revision {
                return Err("watch: an event came after a later one".into());
            }
            let instance = key_number(&pair.key)?;
            if is_deletion {
                let renewed: Instant =
                    renewals.remove(&instance).ok_or("watch: an unknown instance disappeared")?;
                if at < renewed + self.ttl().mul_f64(TTL_SHARE_MIN) {
                    return Err("an instance disappeared before its lease had ended".into());
                }
                thread.record_latency("expired", at.min(renewed + self.ttl()), at);
                expiries.update(|count| count + 1);
            } else {
                let renewed =
                    thread.schedule.start_time() + Duration::from_nanos(key_number(&pair.value)?);
                if renewals.insert(instance, renewed).is_some() {
                    return Err("watch: an event came twice".into());
                }
                thread.record_latency("discovered", renewed, at);
            }
        }
    }

    /// Waits until each watcher has seen every instance expire.
    async fn await_expiries(
        &self,
        thread: &ScenarioThread,
        expiries: &[Rc<Cell<u64>>],
    ) -> Result<(), String> {
        while self.finished_threads.load(SeqCst) < thread.thread_count {
            Timer::new(POLL_INTERVAL).await;
        }
        let registered = self.registered.load(SeqCst);
        let timeout = self.args.watching.event_timeout;
        let mut deadline = Instant::now() + self.ttl() + timeout;
        let mut missing_before = u64::MAX;
        loop {
            let missing: u64 =
                expiries.iter().map(|seen| registered.saturating_sub(seen.get())).sum();
            if missing == 0 {
                return Ok(());
            }
            if std::mem::replace(&mut missing_before, missing) > missing {
                deadline = deadline.max(Instant::now() + timeout);
            } else if Instant::now() > deadline {
                return Err(format!("watch: {missing} expiries missing, none within {timeout:?}"));
            }
            Timer::new(POLL_INTERVAL).await;
        }
    }
}

impl Scenario for Discovery {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["register", "discovered", "expired", KIND_GRANT]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let streams =
                if thread.index == 0 { self.open_watchers(&thread).await? } else { Vec::new() };
            let renewals = Renewals::new(&thread);
            thread.begin_load()?;
            let spawn_watcher = |stream| {
                let (this, thread, expiries) =
                    (self.clone(), thread.clone(), Rc::new(Cell::new(0)));
                let counted = expiries.clone();
                let task = runtime::spawn_local(async move {
                    if let Err(error) = this.follow(&thread, stream, &counted).await {
                        thread.abort::<()>("discovered", error).await;
                    }
                });
                (task, expiries)
            };
            let (_watchers, expiries): (Vec<_>, Vec<_>) =
                streams.into_iter().map(spawn_watcher).unzip();
            let this = self.clone();
            thread
                .run_clients(
                    async move |thread: &ScenarioThread,
                                client: &LoadClient,
                                request: ScheduledRequest| {
                        ("register", this.register(thread, client, &renewals, request.number).await)
                    },
                )
                .await;
            self.finished_threads.fetch_add(1, SeqCst);
            if let Err(error) = self.await_expiries(&thread, &expiries).await {
                thread.record_error("expired", error);
            }
            Ok(())
        })
    }
}
