//! Accepts the connections of clients, and hands each to a shard.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use urd_member::serving::ServingState;
use urd_net::{ClientGate, WaitingConnection, accept};
use urd_runtime::{self as runtime, Task};
use urd_shard::MemberShared;
use urd_shard::mesh::ToShard;
use urd_shard::mesh::port::{Port, post_to_all};
use urd_shard::table::LOG_SHARD;
use urd_start::listeners::listen::Listening;

/// The tasks that accept connections. Dropping this stops them.
pub struct Accepting {
    shard_channels: Rc<[Port]>,
    shared: Arc<MemberShared>,
    gate: ClientGate,
    accept_tasks: Vec<Task<()>>,
}

impl Accepting {
    /// Passes `metrics_listeners` to the probe shard. Client connections are held until
    /// [`Accepting::follow`] admits them.
    pub fn start(
        waiting_clients: Vec<WaitingConnection>,
        client_listeners: Vec<Listening>,
        metrics_listeners: Vec<Listening>,
        shard_channels: &Rc<[Port]>,
        shared: &Arc<MemberShared>,
    ) -> Self {
        assert_eq!(
            shard_channels.len(),
            shared.shards.count(),
            "invariant: every shard has a port"
        );
        if let Some(id) = shared.shards.probe_shard() {
            // Log replay has kept the log shard's timer from running. Record progress now, so that
            // probes do not consider it hung.
            shared.shards.progress.record_shard(LOG_SHARD, Instant::now());
            shard_channels[id].post(ToShard::Listeners(metrics_listeners));
        }
        let gate = ClientGate::Holding;
        post_to_all(shard_channels, || ToShard::Gate(gate));
        for connection in waiting_clients {
            hand_to_shard(connection, shard_channels, shared);
        }
        Self {
            accept_tasks: spawn_accept_tasks(client_listeners, shard_channels, shared),
            gate,
            shard_channels: Rc::clone(shard_channels),
            shared: Arc::clone(shared),
        }
    }

    /// Admits clients exactly while the member may serve. If it may never do so, they are refused
    /// instead of held, so that an operator reaches the console and the probes.
    pub fn follow(&mut self, state: ServingState) {
        let has_conflicts = || !self.shared.metrics.conflicts.get().is_empty();
        let gate = match state {
            ServingState::Serving => ClientGate::Open,
            _ if state.has_yielded() => ClientGate::Refusing,
            ServingState::AwaitingLeader if has_conflicts() => ClientGate::Refusing,
            _ => ClientGate::Holding,
        };
        if std::mem::replace(&mut self.gate, gate) != gate {
            post_to_all(&self.shard_channels, || ToShard::Gate(gate));
        }
    }

    /// Stops accepting clients.
    pub fn end(&mut self) {
        self.accept_tasks.clear();
    }
}

fn spawn_accept_tasks(
    listeners: Vec<Listening>,
    shard_channels: &Rc<[Port]>,
    shared: &Arc<MemberShared>,
) -> Vec<Task<()>> {
    let accept_tasks = listeners.into_iter().map(|(bound, options)| {
        let shard_channels = Rc::clone(shard_channels);
        let shared = Arc::clone(shared);
        let memory = Arc::clone(&shared.memory);
        runtime::spawn_local(accept(bound.listen(), options.scope, memory, move |accepted| {
            hand_to_shard((accepted, options.clone()), &shard_channels, &shared);
        }))
    });
    accept_tasks.collect()
}

fn hand_to_shard((accepted, options): WaitingConnection, ports: &[Port], shared: &MemberShared) {
    let port =
        ports.get(shared.shards.placement.place()).expect("invariant: every shard has a port");
    port.post(ToShard::Connection(accepted, options));
}
