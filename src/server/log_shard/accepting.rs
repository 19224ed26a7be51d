//! Accepts the connections of clients, and hands each to a shard.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::pending;
use urd_net::{ListenerOptions, accept};
use urd_rpc::Scope;
use urd_runtime::{self as runtime, Task};
use urd_shard::MemberShared;
use urd_shard::mesh::ToShard;
use urd_shard::mesh::port::Port;
use urd_shard::table::LOG_SHARD;
use urd_start::listeners::listen::Listening;

/// Time for which a starting member lets clients wait, as etcd does, before it refuses them and serves its console.
const CONSOLE_DELAY: Duration = Duration::from_secs(10);
/// How often a member that is not ready checks whether a peer's data conflict with its own.
const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The tasks that accept connections. Dropping this stops them.
pub struct Accepting {
    shard_channels: Rc<[Port]>,
    shared: Arc<MemberShared>,
    /// The clients' listeners, until the member is ready.
    client_listeners: Vec<Listening>,
    /// The task that serves their addresses meanwhile, if the member may never be ready.
    console_task: Option<Task<()>>,
    accept_tasks: Vec<Task<()>>,
}

impl Accepting {
    /// Passes the `metrics_listeners` to the probe shard, which serves only them, and exists if there are any. The connections of
    /// clients wait in the backlog until `admit_clients`. If that takes long, a task serves the web console at their addresses,
    /// to show why.
    pub fn start(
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
            // The replay of the log has kept the timer of the log shard from running. Record that it runs, so that probes do
            // not take it for hung.
            shared.shards.progress.record_shard(LOG_SHARD, Instant::now());
            shard_channels[id].post(ToShard::Listeners(metrics_listeners));
        }
        Self {
            accept_tasks: Vec::new(),
            console_task: Some(spawn_console_task(&client_listeners, shard_channels, shared)),
            client_listeners,
            shard_channels: Rc::clone(shard_channels),
            shared: Arc::clone(shared),
        }
    }

    /// Begins to accept clients once the member is ready, and ends the task that served only the console and probes until then.
    pub fn admit_clients(&mut self) {
        let was_waiting = self.console_task.take().is_some();
        assert!(was_waiting, "invariant: clients are admitted once, and not after the stop");
        let listeners = std::mem::take(&mut self.client_listeners);
        self.accept_tasks = spawn_accept_tasks(listeners, &self.shard_channels, &self.shared);
    }

    /// Stops accepting clients: dropping the tasks cancels them.
    pub fn end(&mut self) {
        self.console_task = None;
        self.accept_tasks.clear();
    }
}

/// Spawns a task for each listener, which hands each accepted connection to a shard through that shard's channel in
/// `shard_channels`.
fn spawn_accept_tasks(
    listeners: Vec<Listening>,
    shard_channels: &Rc<[Port]>,
    shared: &Arc<MemberShared>,
) -> Vec<Task<()>> {
    let accept_tasks = listeners.into_iter().map(|(bound, options)| {
        let shard_channels = Rc::clone(shard_channels);
        let shared = Arc::clone(shared);
        runtime::spawn_local(accept(bound.listen(), options.scope, move |accepted| {
            let port = shard_channels
                .get(shared.shards.placement.place())
                .expect("invariant: every shard has a port");
            port.post(ToShard::Connection(accepted, options.clone()));
        }))
    });
    accept_tasks.collect()
}

/// Serves only the console and health probes at the clients' addresses, so that an operator sees why this member is not ready.
/// That begins when a peer's data conflict with this member's, or after [`CONSOLE_DELAY`] if the console is enabled.
/// The caller drops the task when the member is ready. The shards get the connections.
fn spawn_console_task(
    listeners: &[Listening],
    shard_channels: &Rc<[Port]>,
    shared: &Arc<MemberShared>,
) -> Task<()> {
    let duplicate_for_console = |(bound, options): &Listening| {
        Some((
            bound.try_clone().ok()?,
            ListenerOptions { scope: Scope::NotReady, ..options.clone() },
        ))
    };
    let listeners = listeners.iter().filter_map(duplicate_for_console).collect();
    let shard_channels = Rc::clone(shard_channels);
    let shared = Arc::clone(shared);
    runtime::spawn_local(async move {
        let console_at = Instant::now() + CONSOLE_DELAY;
        let is_console_due = || shared.limits.console && Instant::now() >= console_at;
        while shared.metrics.conflicts.get().is_empty() && !is_console_due() {
            runtime::sleep(CONFLICT_CHECK_INTERVAL).await;
        }
        let _accept_tasks = spawn_accept_tasks(listeners, &shard_channels, &shared);
        // Keep those tasks until this one is dropped.
        pending().await
    })
}
