//! `lease-keepalive`: grants leases, then keeps them alive.
//!
//! Each client has a stream and a part of the leases, which take turns. The grants are a kind of
//! their own in the report. One keepalive per client precedes the load and is not in the report.

use super::leases::{KIND_GRANT, grant_lease};
use super::thread::{LoadClient, Method, PerRoute, ScenarioThread, with_timeout};
use super::{Scenario, ScenarioFuture};
use crate::args::{Amount, CommonArgs};
use crate::generate::even_share;
use crate::start::try_join;
use bytes::Bytes;
use clap::Args;
use prost::Message;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use urd_tools::grpc::channel::CallStream;
use urd_tools::grpc::unary::framed;
use urd_tools::runtime;

#[derive(Clone, Debug, Args)]
pub(crate) struct LeaseKeepaliveArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Number of leases, distributed over the clients; 0 for one per client
    #[arg(long, default_value_t = 0)]
    leases: u64,
    /// Time to live of a lease in seconds
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(i64).range(1..))]
    ttl: i64,
}

pub(crate) struct LeaseKeepalive {
    /// The number of leases of all clients together.
    leases: u64,
    clients: u64,
    ttl: i64,
    /// Timeout for opening a stream.
    timeout: Duration,
}

struct ClientLeases {
    leases: Vec<i64>,
    keepalives_sent: Cell<usize>,
}

/// The streams on which a thread's clients renew leases.
pub(super) struct Renewals(PerRoute<CallStream>);

impl LeaseKeepalive {
    pub(crate) fn new(args: &LeaseKeepaliveArgs, common: &CommonArgs) -> Result<Self, String> {
        let clients = u64::from(common.clients);
        let leases = if args.leases == 0 { clients } else { args.leases };
        if leases < clients {
            return Err(format!("--leases={leases} are too few for --clients={clients}"));
        }
        Ok(LeaseKeepalive { leases, clients, ttl: args.ttl, timeout: common.dial_timeout() })
    }

    /// Grants the client's share of the leases, and opens the streams on which it renews them.
    async fn prepare_client(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        renewals: &Renewals,
    ) -> Result<ClientLeases, String> {
        let mut leases = Vec::new();
        for _ in 0..even_share(self.leases, self.clients, client.number) {
            leases.push(grant_lease(thread, &client.channel, self.ttl).await?);
        }
        // Test each stream with one keepalive and a timeout: a stream beyond the server's stream limit
        // would hang.
        for client in thread.routes(client) {
            let renewal = renewals.renew(thread, &client, leases[0]);
            with_timeout(self.timeout, "a stream for each client", renewal).await?;
        }
        Ok(ClientLeases { leases, keepalives_sent: Cell::new(0) })
    }
}

impl ClientLeases {
    fn next(&self) -> i64 {
        let sent = self.keepalives_sent.replace(self.keepalives_sent.get() + 1);
        self.leases[sent % self.leases.len()]
    }
}

impl Renewals {
    pub(super) fn new(thread: &ScenarioThread) -> Renewals {
        Renewals(PerRoute::new(thread))
    }

    /// Returns the arrival time of the response.
    pub(super) async fn renew(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
        lease: i64,
    ) -> Result<Instant, String> {
        thread.with_valid_token(async || self.send_keepalive(client, lease).await).await
    }

    /// An error drops the stream, so that a delayed response is not matched with the next keepalive.
    async fn send_keepalive(&self, client: &LoadClient, lease: i64) -> Result<Instant, String> {
        let open = || client.channel.open(Method::LeaseKeepAlive.path_index());
        let stream = self.0.take(client).unwrap_or_else(open);
        stream.send(&framed(&LeaseKeepAliveRequest { id: lease }));
        let message = stream.next().await.map_err(|error| error.to_string())?;
        let message = message.ok_or("the server ended the stream")?;
        let response = LeaseKeepAliveResponse::decode(Bytes::from(message.bytes));
        let response = response.map_err(|error| format!("malformed response: {error}"))?;
        if response.id != lease {
            return Err("another lease was kept alive than was asked for".into());
        }
        self.0.put_back(client, stream);
        if response.ttl <= 0 {
            return Err("the lease had expired".into());
        }
        Ok(message.at)
    }
}

impl Scenario for LeaseKeepalive {
    fn kinds(&self) -> Vec<&'static str> {
        vec!["keepalive", KIND_GRANT]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let renewals = Rc::new(Renewals::new(&thread));
            let spawn_preparation = |client: &LoadClient| {
                let renewals = renewals.clone();
                let this = self.clone();
                let thread = thread.clone();
                let client = client.clone();
                runtime::spawn_local(async move {
                    this.prepare_client(&thread, &client, &renewals).await
                })
            };
            let leases_by_client = try_join(thread.clients().iter().map(spawn_preparation)).await?;
            thread.begin_load()?;
            thread
                .run_clients(async move |thread: &ScenarioThread, client: &LoadClient, _| {
                    let lease = leases_by_client[client.index_in_thread].next();
                    ("keepalive", renewals.renew(thread, client, lease).await)
                })
                .await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{WorkloadArgs, parsed};

    /// The number of leases of each client.
    fn leases(line: &str) -> Result<Vec<u64>, String> {
        let cli = parsed(line);
        let WorkloadArgs::LeaseKeepalive(args) = &cli.workload else { panic!("{line}") };
        let LeaseKeepalive { leases, clients, .. } = LeaseKeepalive::new(args, &cli.common)?;
        Ok((0..clients).map(|nth| even_share(leases, clients, nth)).collect())
    }

    #[test]
    fn leases_are_spread_over_the_clients() {
        assert_eq!(leases("lease-keepalive"), Ok(vec![1]));
        assert_eq!(leases("--clients=7 lease-keepalive"), Ok(vec![1; 7]));
        assert_eq!(
            leases("--clients=7 lease-keepalive --leases=30"),
            Ok(vec![5, 5, 4, 4, 4, 4, 4])
        );
        let error = leases("--clients=7 lease-keepalive --leases=6").unwrap_err();
        assert!(error.contains("--leases=6"), "{error}");
    }
}
