//! A shard with its connections.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use urd_api::node::StateAccess;
use urd_api::shard::ShardHost;
use urd_base::limits;
use urd_member::ShardRequest;
use urd_monitoring::metrics::ConnectionCounts;
use urd_net::{self as net, ListenerOptions, PeerHttp};
use urd_runtime::{self as runtime, AcceptedTcpStream, Task, TcpStream};

use crate::mesh::ToShard;
use crate::service::{ServerShard, ShardService, start_shard};

/// Interval at which a shard adds the counters of its connections to the member's metrics.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);

pub struct Frontend {
    shard: Rc<ServerShard>,
    service: Rc<ShardService>,
    connections: Rc<net::Connections>,
    /// The tasks that accept connections for this shard alone.
    accept_tasks: RefCell<Vec<Task<()>>>,
}

impl Frontend {
    /// Starts the shard's tasks.
    pub fn start(shard: Rc<ServerShard>, options: net::Options) -> Rc<Self> {
        start_shard(&shard);
        let connections = net::Connections::new(options);
        shard
            .host()
            .shared
            .metrics
            .register_call_counters(shard.host().id, &connections.statistics().methods);
        connections.set_slow_calls(Rc::clone(&shard.state().slow_calls));
        let frontend = Rc::new(Self {
            service: Rc::new(ShardService(Rc::clone(&shard))),
            shard,
            connections,

            accept_tasks: RefCell::default(),
        });
        runtime::spawn_local(Rc::clone(&frontend).update_metrics_periodically()).detach();
        frontend
    }

    /// Handles a message of the log shard.
    pub fn receive(self: &Rc<Self>, message: ToShard) {
        match message {
            ToShard::Connection(accepted, listener) => {
                self.shard.host().spawn(Rc::clone(self).serve_accepted(accepted, listener))
            }
            ToShard::Listeners(listeners) => {
                assert!(self.is_probe_shard(), "invariant: only the probe shard gets listeners");
                self.accept_tasks.replace(net::accept_all(
                    listeners,
                    &self.service,
                    &self.connections,
                ));
            }
            // Shutdown does not wait for probes.
            ToShard::Drain if self.is_probe_shard() => {
                // Dropping the tasks cancels them.
                self.accept_tasks.take();
                self.connections.drain();
            }
            ToShard::Shed(sheds_clients) => self.connections.set_shedding(sheds_clients),
            ToShard::Gate(gate) => self.connections.set_gate(gate),
            ToShard::Drain => self.shard.host().spawn(Rc::clone(self).drain()),
            // Nothing to do here: `End` only stops the loop in which a shard receives the log
            // shard's messages.
            ToShard::End => {}
            ToShard::Response(response) => self.shard.receive(response),
            ToShard::Tokens(created) => {
                self.shard.state().authenticator.learn(&created.tokens, created.invalidate_earlier)
            }
            ToShard::Published => self.shard.wake_watchers(),
        }
    }

    /// Serves a connection that the log shard has placed on this shard.
    async fn serve_accepted(
        self: Rc<Self>,
        accepted: AcceptedTcpStream,
        listener: ListenerOptions,
    ) {
        self.serve(accepted.bind_to_executor(), listener).await;
        self.shard.host().shared.shards.placement.release(self.shard.host().id);
    }

    /// Refuses new calls, and waits for those in flight, for `SHUTDOWN_TIMEOUT` at most. Then
    /// notifies the log shard.
    async fn drain(self: Rc<Self>) {
        self.shard.drain();
        self.connections.drain();
        if runtime::within(limits::SHUTDOWN_TIMEOUT, self.connections.drained()).await.is_none() {
            tracing::warn!("closing connections whose calls did not finish in time");
        }
        self.shard.host().post(ShardRequest::Drained);
    }

    async fn serve(&self, stream: TcpStream, listener: ListenerOptions) {
        net::serve(stream, listener, Rc::clone(&self.service), Rc::clone(&self.connections)).await;
    }

    fn is_probe_shard(&self) -> bool {
        self.shard.host().shared.shards.probe_shard() == Some(self.shard.host().id)
    }

    async fn update_metrics_periodically(self: Rc<Self>) {
        let mut previous_counts = ConnectionCounts::default();
        loop {
            runtime::tick(COUNT_INTERVAL).await;
            self.shard.host().update_metrics(self.shard.state());
            let statistics = self.connections.statistics();
            let current_counts = ConnectionCounts {
                connections: self.connections.count() as u64,
                bytes_received: statistics.message_received_bytes.get(),
                bytes_sent: statistics.message_sent_bytes.get(),
            };
            self.shard.host().shared.metrics.add_network_counts(previous_counts, current_counts);
            previous_counts = current_counts;
        }
    }
}

impl PeerHttp for Frontend {
    fn connections(&self) -> &net::Connections {
        &self.connections
    }

    fn serve_plain(&self, stream: TcpStream, listener: ListenerOptions) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.serve(stream, listener))
    }

    fn serve_encrypted(
        &self,
        stream: net::ClientStream,
        listener: ListenerOptions,
    ) -> LocalBoxFuture<'_, ()> {
        let service = Rc::clone(&self.service);
        let connections = Rc::clone(&self.connections);
        Box::pin(net::serve_encrypted(stream, listener, service, connections))
    }
}
