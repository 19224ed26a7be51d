//! `lock`: all clients compete for one lock of the Lock service, each with its own lease.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Instant;

use clap::Args;
use urd_proto::etcdserverpb::{LeaseRevokeRequest, LeaseRevokeResponse, RangeResponse};
use urd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::lease_keepalive::grant_lease;
use super::messages::get;
use super::preparation::clear_and_add_past_keys;
use super::thread::{LoadClient, Method, ScenarioThread};
use super::{Scenario, ScenarioFuture};
use crate::args::Amount;

const NAME: &str = "benchmark-lock";
/// The Lock service keeps its keys here.
const PREFIX: &str = "benchmark-lock/";
/// Longer than a run, so that the leases need no renewals. The next run deletes the keys of one that
/// was killed.
const LEASE_SECONDS: i64 = 7 * 24 * 3600;

#[derive(Clone, Debug, Args)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Sessions that have held the lock before the run
    #[arg(long, default_value_t = 10_000)]
    past_holders: u64,
}

pub(crate) struct Lock {
    past_holders: u64,
    /// The clients that have been granted the lock, and have not begun to release it.
    holders: AtomicU64,
}

impl Lock {
    pub(crate) fn new(args: &LockArgs) -> Lock {
        Lock { past_holders: args.past_holders, holders: AtomicU64::new(0) }
    }

    async fn hold(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        lease: i64,
    ) -> Result<Instant, String> {
        let request = LockRequest { name: NAME.into(), lease };
        let (LockResponse { key, .. }, _) =
            thread.call(&client.channel, Method::Lock, &request).await?;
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
    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            if thread.index == 0 {
                clear_and_add_past_keys(&thread, PREFIX, self.past_holders).await?;
            }
            let mut leases = Vec::new();
            for client in thread.clients() {
                leases.push(grant_lease(&thread, client, LEASE_SECONDS).await?);
            }
            thread.begin_load()?;
            let of_clients = leases.clone();
            thread
                .run_clients(async move |thread: &ScenarioThread, client: &LoadClient, _| {
                    ("lock", self.hold(thread, client, of_clients[client.index_in_thread]).await)
                })
                .await;
            for id in leases {
                let request = LeaseRevokeRequest { id };
                let revoked = thread
                    .call::<_, LeaseRevokeResponse>(
                        &thread.channel(0),
                        Method::LeaseRevoke,
                        &request,
                    )
                    .await;
                if let Err(error) = revoked {
                    thread.record_error("lease-revoke", error);
                }
            }
            Ok(())
        })
    }
}
