//! `lease-keepalive`: grants leases, then keeps them alive.
//!
//! Each client has a stream and a part of the leases, which take turns. The grants are a kind of
//! their own in the report. One keepalive per client precedes the load and is not in the report.

use super::thread::{LoadClient, Method, ScenarioThread, with_timeout};
use super::{Scenario, ScenarioFuture};
use crate::args::{Amount, CommonArgs};
use crate::generate::even_share;
use crate::start::try_join;
use bytes::Bytes;
use clap::Args;
use prost::Message;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use urd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
};
use urd_tools::grpc::channel::{CallStream, Channel};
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

pub(super) struct ClientLeases {
    leases: Vec<i64>,
    keepalives_sent: Cell<usize>,
    channel: Rc<Channel>,
    stream: RefCell<Rc<CallStream>>,
}

impl LeaseKeepalive {
    pub(crate) fn new(args: &LeaseKeepaliveArgs, common: &CommonArgs) -> Result<Self, String> {
        let clients = u64::from(common.clients);
        let leases = if args.leases == 0 { clients } else { args.leases };
        if leases < clients {
            return Err(format!("--leases={leases} are too few for --clients={clients}"));
        }
        Ok(LeaseKeepalive { leases, clients, ttl: args.ttl, timeout: common.dial_timeout() })
    }

    /// Grants the client's share of the leases, and opens the stream on which it renews them.
    async fn prepare_client(
        &self,
        thread: &ScenarioThread,
        client: &LoadClient,
    ) -> Result<ClientLeases, String> {
        let mut leases = Vec::new();
        for _ in 0..even_share(self.leases, self.clients, client.number) {
            leases.push(grant_lease(thread, client, self.ttl).await?);
        }
        let client_leases = ClientLeases::new(client, leases);
        // Test the client's stream with one keepalive and a timeout: a stream beyond the server's
        // stream limit would hang.
        with_timeout(
            self.timeout,
            "a stream for each client",
            client_leases.renew(client_leases.leases[0]),
        )
        .await?;
        Ok(client_leases)
    }
}

/// Grants a lease, records the latency, and returns its id, which the server chooses.
pub(super) async fn grant_lease(
    thread: &ScenarioThread,
    client: &LoadClient,
    ttl_seconds: i64,
) -> Result<i64, String> {
    let begin = Instant::now();
    let request = LeaseGrantRequest { ttl: ttl_seconds, id: 0 };
    let granted = thread.call(&client.channel, Method::LeaseGrant, &request).await;
    let (response, _): (LeaseGrantResponse, _) =
        granted.map_err(|error| format!("granting a lease: {error}"))?;
    if !response.error.is_empty() {
        return Err(format!("granting a lease: {}", response.error));
    }
    thread.record_latency("lease-grant", begin, Instant::now());
    Ok(response.id)
}

fn open_keepalive_stream(channel: &Channel) -> CallStream {
    channel.open(Method::LeaseKeepAlive.path_index())
}

impl ClientLeases {
    pub(super) fn new(client: &LoadClient, leases: Vec<i64>) -> ClientLeases {
        let channel = client.channel.clone();
        let stream = RefCell::new(Rc::new(open_keepalive_stream(&channel)));
        ClientLeases { leases, keepalives_sent: Cell::new(0), channel, stream }
    }

    /// Renews one of this client's leases, round robin. Returns the arrival time of the response.
    async fn renew_next_lease(&self) -> Result<Instant, String> {
        let lease = self.leases[self.keepalives_sent.get() % self.leases.len()];
        self.keepalives_sent.update(|keepalives_sent| keepalives_sent + 1);
        self.renew(lease).await
    }

    pub(super) async fn renew(&self, lease: i64) -> Result<Instant, String> {
        let renewed = self.send_keepalive(lease).await;
        if renewed.is_err() {
            // Open a new stream after an error, so that a delayed response is not matched with the
            // next keepalive.
            self.stream.replace(Rc::new(open_keepalive_stream(&self.channel)));
        }
        renewed
    }

    async fn send_keepalive(&self, lease: i64) -> Result<Instant, String> {
        let stream = self.stream.borrow().clone();
        stream.send(&framed(&LeaseKeepAliveRequest { id: lease }));
        let message = stream.next().await.map_err(|error| error.to_string())?;
        let message = message.ok_or("the server ended the stream")?;
        let response = LeaseKeepAliveResponse::decode(Bytes::from(message.bytes));
        let response = response.map_err(|error| format!("malformed response: {error}"))?;
        if response.id != lease {
            return Err("another lease was kept alive than was asked for".into());
        }
        if response.ttl <= 0 {
            return Err("the lease had expired".into());
        }
        Ok(message.at)
    }
}

impl Scenario for LeaseKeepalive {
    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            let spawn_preparation = |client: &LoadClient| {
                let this = self.clone();
                let thread = thread.clone();
                let client = client.clone();
                runtime::spawn_local(async move { this.prepare_client(&thread, &client).await })
            };
            let leases_by_client = try_join(thread.clients().iter().map(spawn_preparation)).await?;
            thread.begin_load()?;
            thread
                .run_clients(async move |_: &ScenarioThread, client: &LoadClient, _| {
                    ("keepalive", leases_by_client[client.index_in_thread].renew_next_lease().await)
                })
                .await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parsed;
    use super::*;
    use crate::cli::WorkloadArgs;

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
