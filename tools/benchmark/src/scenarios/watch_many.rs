//! `watch-many`: one client has a watcher for each of many keys, all on one stream.
//!
//! Requests take turns over the keys. Each puts its own number as the value, by which the events
//! find their request.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use futures_lite::FutureExt;
use urd_base::waker::WakerSlot;
use urd_proto::etcdserverpb::{TxnRequest, TxnResponse, WatchCreateRequest};

use super::events::{EventStream, ReceivedEvent};
use super::messages::{put, put_op};
use super::preparation::{key_number, run_key};
use super::thread::{LoadClient, Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::{Amount, CommonArgs, LoadLimits};
use crate::schedule::ScheduledRequest;

const CREATIONS_AT_ONCE: u64 = 1000;

#[derive(Clone, Debug, Args)]
#[command(mut_arg("total", |it| it.help("Total number of requests; 1000 unless --duration ends the run")))]
pub(crate) struct WatchManyArgs {
    #[command(flatten)]
    amount: Amount,
    /// Number of watchers, each with its own key
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    watchers: u64,
    /// Keys that each request updates
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    txn_ops: u64,
    /// Watch a small range from each key, which is not a prefix
    #[arg(long)]
    ranges: bool,
}

impl WatchManyArgs {
    pub(crate) fn limits(&self) -> LoadLimits {
        LoadLimits { total_default: Some(1000), ..self.amount.limits() }
    }
}

pub(crate) struct WatchMany {
    args: WatchManyArgs,
    prefix: &'static str,
}

/// The requests that wait for their events, by number.
#[derive(Default)]
struct Updates(RefCell<HashMap<u64, Rc<Update>>>);

#[derive(Default)]
struct Update {
    missing_events: Cell<u64>,
    waker: RefCell<WakerSlot>,
}

impl WatchMany {
    pub(crate) fn new(
        args: &WatchManyArgs,
        prefix: &'static str,
        common: &CommonArgs,
    ) -> Result<WatchMany, String> {
        if args.txn_ops > args.watchers {
            return Err(format!("--txn-ops={} exceeds --watchers={}", args.txn_ops, args.watchers));
        }
        if common.threads > 1 {
            return Err("watch-many has one stream, so it needs --threads=1".into());
        }
        Ok(WatchMany { args: args.clone(), prefix })
    }

    fn key(&self, number: u64) -> Bytes {
        run_key(self.prefix, 0, number)
    }

    async fn create_watchers(&self, thread: &ScenarioThread) -> Result<EventStream, String> {
        let watcher = |nth| WatchCreateRequest {
            key: self.key(nth),
            range_end: if self.args.ranges {
                [&self.key(nth)[..], b"~"].concat().into()
            } else {
                Bytes::new()
            },
            ..WatchCreateRequest::default()
        };
        thread.log_in_again().await?;
        thread.catch_up(&thread.channel(0), self.key(0)).await?;
        let mut stream = EventStream::open(&thread.channel(0));
        for first in (0..self.args.watchers).step_by(CREATIONS_AT_ONCE as usize) {
            let numbers = first..self.args.watchers.min(first + CREATIONS_AT_ONCE);
            stream.create(thread, numbers.map(watcher)).await?;
        }
        Ok(stream)
    }

    async fn update(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        updates: &Updates,
        number: u64,
    ) -> Result<Instant, String> {
        let WatchManyArgs { watchers, txn_ops, .. } = self.args;
        let value = Bytes::from(number.to_string());
        let put_key = |nth| put_op(put(self.key(nth % watchers), value.clone()));
        let first = number % watchers * txn_ops;
        let success = (first..first + txn_ops).map(put_key).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        let update = Rc::new(Update { missing_events: Cell::new(txn_ops), ..Update::default() });
        // After an error the entry stays, because the transaction may still be applied.
        updates.0.borrow_mut().insert(number, update.clone());
        let _: (TxnResponse, _) = thread.call(&client.channel, Method::Txn, &txn).await?;
        poll_fn(|context| {
            update.waker.borrow_mut().register(context.waker());
            if update.missing_events.get() == 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        thread.add_to_counter("events-received", txn_ops);
        Ok(Instant::now())
    }

    /// Returns only with an error.
    async fn receive(
        &self,
        thread: &ScenarioThread,
        mut stream: EventStream,
        updates: &Updates,
    ) -> Result<(), String> {
        let mut last_revisions = vec![0; self.args.watchers as usize];
        loop {
            let ReceivedEvent { watcher, pair, .. } = stream.next(thread).await?;
            let is_own_key = key_number(&pair.key)? == watcher;
            let last = last_revisions.get_mut(watcher as usize).filter(|_| is_own_key);
            let last = last.ok_or("watch: a watcher got the event of another key")?;
            if std::mem::replace(last, pair.mod_revision) >= pair.mod_revision {
                return Err("watch: an event came twice, or after a later one".into());
            }
            updates.count_event(key_number(&pair.value)?)?;
        }
    }
}

impl Updates {
    fn count_event(&self, number: u64) -> Result<(), String> {
        let mut updates = self.0.borrow_mut();
        let update = updates.get(&number).ok_or("watch: more events than updates")?;
        update.missing_events.update(|missing| missing - 1);
        if update.missing_events.get() == 0 {
            update.waker.borrow_mut().wake();
            updates.remove(&number);
        }
        Ok(())
    }
}

impl Scenario for WatchMany {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["update"]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let stream = self.create_watchers(&thread).await?;
            thread.begin_load()?;
            let updates = Rc::new(Updates::default());
            let (this, awaited) = (self.clone(), updates.clone());
            let load = thread.run_clients(
                async move |thread: &ScenarioThread,
                            client: &LoadClient,
                            request: ScheduledRequest| {
                    ("update", this.update(thread, client, &awaited, request.number).await)
                },
            );
            let receiving = async {
                if let Err(error) = self.receive(&thread, stream, &updates).await {
                    thread.abort::<()>("event", error).await;
                }
            };
            load.or(receiving).await;
            Ok(())
        })
    }
}
