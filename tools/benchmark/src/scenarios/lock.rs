//! `lock`: all clients compete for one lock of the Lock service, each with its own lease.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Instant;

use clap::Args;
use urd_proto::etcdserverpb::RangeResponse;
use urd_proto::v3lockpb::{UnlockRequest, UnlockResponse};

use super::leases::{KIND_GRANT, Sessions};
use super::messages::get;
use super::mutex::lock_by_service;
use super::preparation::clear_and_add_past_keys;
use super::thread::{LoadClient, Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::Amount;

#[derive(Clone, Debug, Args)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Sessions that have held the lock before the run
    #[arg(long, default_value_t = 10_000)]
    past_holders: u64,
}

pub(crate) struct Lock {
    prefix: &'static str,
    past_holders: u64,
    /// The clients that have been granted the lock, and have not begun to release it.
    holders: AtomicU64,
}

impl Lock {
    pub(crate) fn new(args: &LockArgs, prefix: &'static str) -> Lock {
        Lock { prefix, past_holders: args.past_holders, holders: AtomicU64::new(0) }
    }

    async fn hold(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        lease: i64,
    ) -> Result<Instant, String> {
        let key = lock_by_service(thread, &client.channel, self.prefix, lease).await?;
        let other_holders = self.holders.fetch_add(1, SeqCst);
        let read = thread
            .call::<_, RangeResponse>(&client.channel, Method::Range, &get(key.clone()))
            .await;
        self.holders.fetch_sub(1, SeqCst);
        let (_, at): (UnlockResponse, _) =
            thread.call(&client.channel, Method::Unlock, &UnlockRequest { key }).await?;
        if other_holders > 0 || read?.0.kvs.is_empty() {
            thread
                .record_error("lock", "the lock had two holders, or its holder had no key".into());
        }
        Ok(at)
    }
}

impl Scenario for Lock {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["lock", KIND_GRANT]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            if thread.index == 0 {
                clear_and_add_past_keys(&thread, self.prefix, self.past_holders).await?;
            }
            let sessions = Rc::new(Sessions::open(&thread).await?);
            thread.begin_load()?;
            let of_clients = sessions.clone();
            thread
                .run_clients(async move |thread: &ScenarioThread, client: &LoadClient, _| {
                    ("lock", self.hold(thread, client, of_clients.of(client)).await)
                })
                .await;
            sessions.close(&thread).await;
            Ok(())
        })
    }
}
