//! `queue`: a work queue under one prefix.
//!
//! A worker claims the first item by reading it, and deleting it if it is unchanged. It adds an item
//! before it claims one, so it can never find the queue empty.

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;

use clap::Args;
use urd_proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse};

use super::messages::{delete_op, mod_revision_equals, prefix_range, put};
use super::preparation::{clear_and_add_past_keys, key_number, run_key};
use super::thread::{LoadClient, Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::Amount;
use crate::schedule::ScheduledRequest;

#[derive(Clone, Debug, Args)]
pub(crate) struct QueueArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Items that pass through the queue before the run
    #[arg(long, default_value_t = 10_000)]
    past_items: u64,
}

pub(crate) struct Queue {
    prefix: &'static str,
    past_items: u64,
    /// The revision that the keys of this run are named after.
    revision: OnceLock<i64>,
    /// The numbers of the items that may be in the queue.
    unclaimed: Mutex<HashSet<u64>>,
}

impl Queue {
    pub(crate) fn new(args: &QueueArgs, prefix: &'static str) -> Queue {
        Queue {
            prefix,
            past_items: args.past_items,
            revision: OnceLock::new(),
            unclaimed: Mutex::default(),
        }
    }

    fn unclaimed(&self) -> MutexGuard<'_, HashSet<u64>> {
        self.unclaimed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn add_and_claim(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        number: u64,
    ) -> Result<Instant, String> {
        let revision = *self.revision.get().expect("invariant: it is set before the load");
        self.unclaimed().insert(number);
        let item = put(run_key(self.prefix, revision, number), "work".into());
        let _: (PutResponse, _) = thread.call(&client.channel, Method::Put, &item).await?;
        let first = RangeRequest { limit: 1, ..prefix_range(self.prefix) };
        loop {
            let (found, _): (RangeResponse, _) =
                thread.call(&client.channel, Method::Range, &first).await?;
            let Some(item) = found.kvs.first() else {
                return thread.abort("item", "the queue has lost an item".into()).await;
            };
            let claim = TxnRequest {
                compare: vec![mod_revision_equals(item.key.clone(), item.mod_revision)],
                success: vec![delete_op(item.key.clone())],
                failure: Vec::new(),
            };
            let (claimed, at): (TxnResponse, _) =
                thread.call(&client.channel, Method::Txn, &claim).await?;
            if claimed.succeeded {
                if !self.unclaimed().remove(&key_number(&item.key)?) {
                    thread.record_error("item", "an item was claimed twice".into());
                }
                return Ok(at);
            }
            thread.add_to_counter("conflicts", 1);
        }
    }
}

impl Scenario for Queue {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["item"]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            if thread.index == 0 {
                let revision =
                    clear_and_add_past_keys(&thread, self.prefix, self.past_items).await?;
                self.revision.get_or_init(|| revision);
            }
            thread.begin_load()?;
            thread
                .run_clients(
                    async move |thread: &ScenarioThread,
                                client: &LoadClient,
                                request: ScheduledRequest| {
                        ("item", self.add_and_claim(thread, client, request.number).await)
                    },
                )
                .await;
            Ok(())
        })
    }
}
