//! Serves `--listen-metrics-urls` while a start has no data yet: it waits for discovery or for
//! other members, or replays the log. Once the client ports are open, it also answers
//! `urdctl doctor` there.
//!
//! The shards do not exist then, or the log shard is busy. A separate executor answers until the
//! log shard takes the listeners. A start that is faster than [`START_DELAY`] does not need that
//! executor: probes wait in the listen backlog.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_lite::future::yield_now;
use urd_base::mutex::Mutex;
use urd_insight::starting::{AwaitingPeers, NotReady, Starting};
use urd_net::{self as net, Backlog, WaitingConnection, accept_all};
use urd_runtime::{sleep, spawn_local, within};
use urd_system::executor::spawn;
use urd_system::resources::spare_descriptors;
use urd_system::stop::POLL_INTERVAL;

use crate::listeners::listen::{self, Listening};

/// Time after which a member that is still starting begins to answer health probes: half of
/// Kubernetes' default probe timeout.
const START_DELAY: Duration = Duration::from_millis(500);

/// How long open connections get to finish when the listeners are handed over. An idle connection
/// delays startup by this whole time.
const CLOSE_GRACE: Duration = Duration::from_millis(250);

/// A thread that answers health probes while the member starts. Dropping this blocks until the
/// thread has closed its listeners.
pub struct EarlyProbes {
    thread: Option<(Sender<()>, JoinHandle<()>)>,
    state: Arc<Mutex<State>>,
}

/// What the startup steps share with the thread.
#[derive(Default)]
struct State {
    clients: Backlog,
    awaits_peers: Option<AwaitingPeers>,
}

impl EarlyProbes {
    /// Failed probes show `reason`. If the thread cannot be started, startup goes on without it.
    pub fn start(listeners: &[Listening], reason: NotReady, cpus: &[usize]) -> Self {
        // The log shard is busy on the first CPU.
        let cpu = *cpus.last().expect("invariant: a member has a CPU");
        let state = Arc::default();
        let start_thread = || -> io::Result<_> {
            let state = Arc::clone(&state);
            let listeners = listen::duplicate(listeners)?;
            let (stop_sender, stop_receiver) = mpsc::channel();
            let thread = urd_base::thread::spawn("urd-probes", move || {
                // Nothing is ever sent: dropping the sender stops this thread.
                if stop_receiver.recv_timeout(START_DELAY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                let body = move || serve(listeners, reason, state, stop_receiver, CLOSE_GRACE);
                match spawn("urd-probes", cpu, body) {
                    Ok(executor) => drop(executor.join()),
                    Err(error) => warn_of_failure(&error),
                }
            })?;
            Ok((stop_sender, thread))
        };
        Self { thread: start_thread().inspect_err(|error| warn_of_failure(error)).ok(), state }
    }

    pub(crate) fn serve_diagnosis_at(&self, client_listeners: &[Listening], shards: usize) {
        match listen::duplicate(client_listeners) {
            Ok(listeners) => {
                self.state.lock().clients = Backlog::new(listeners, spare_descriptors(shards))
            }
            Err(error) => warn_of_failure(&error),
        }
    }

    /// Runs `step`, during which the diagnosis says that the member waits for its peers.
    pub(crate) fn awaiting_peers<T>(&self, is_restored: bool, step: impl FnOnce() -> T) -> T {
        self.state.lock().awaits_peers = Some(AwaitingPeers { is_restored });
        let result = step();
        self.state.lock().awaits_peers = None;
        result
    }

    /// Stops the thread, and returns the clients that it has accepted but not served.
    pub fn finish(self) -> Vec<WaitingConnection> {
        std::mem::take(&mut self.state.lock().clients).into_connections()
    }
}

impl Drop for EarlyProbes {
    fn drop(&mut self) {
        if let Some((stop_sender, thread)) = self.thread.take() {
            drop(stop_sender);
            // Joining cannot fail, since a panic in the thread aborts the process.
            thread.join().ok();
        }
    }
}

/// Answers health probes with `reason` until the sender of `stop_receiver` is dropped. Open
/// connections then get `grace` to finish.
async fn serve(
    listeners: Vec<Listening>,
    reason: NotReady,
    state: Arc<Mutex<State>>,
    stop_receiver: Receiver<()>,
    grace: Duration,
) {
    let connections = net::Connections::new(net::Options::default());
    let service = Rc::new(Starting { reason, awaits_peers: None.into() });
    let accept_tasks = accept_all(listeners, &service, &connections);
    while stop_receiver.try_recv() == Err(TryRecvError::Empty) {
        service.awaits_peers.set(state.lock().awaits_peers);
        for (accepted, options) in state.lock().clients.take_diagnosis_requests() {
            let stream = accepted.bind_to_executor();
            spawn_local(net::serve(stream, options, Rc::clone(&service), Rc::clone(&connections)))
                .detach();
        }
        sleep(POLL_INTERVAL).await;
    }
    drop(accept_tasks);
    // Let the task of the last accepted connection run, so that the connection counts as open.
    yield_now().await;
    // Let open probe connections finish first: `drain` would close those whose request has not been
    // read yet.
    within(grace, connections.drained()).await;
    connections.drain();
    within(POLL_INTERVAL, connections.drained()).await;
}

fn warn_of_failure(error: &dyn std::error::Error) {
    tracing::warn!(%error, "probes and `urdctl doctor` get no response until the data is open");
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use urd_rpc::Scope;

    use super::*;

    fn probe(mut stream: TcpStream) -> String {
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: urd\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn a_probe_that_is_connected_at_the_end_gets_its_response() {
        let bound = net::Bound::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.local_address().unwrap();
        let options =
            net::ListenerOptions { scope: Scope::Metrics, identity: None, is_tls_optional: false };
        let (end, ended) = mpsc::channel();
        let serving = std::thread::spawn(move || {
            let serving = serve(
                vec![(bound, options)],
                NotReady::Other("starting"),
                Arc::default(),
                ended,
                Duration::from_secs(60),
            );
            urd_runtime::Executor::new().unwrap().run(serving);
        });
        let late = TcpStream::connect(address).unwrap();
        // Connections are accepted in order, so this response shows that `late` is.
        assert!(probe(TcpStream::connect(address).unwrap()).starts_with("HTTP/1.1 200"));
        drop(end);
        std::thread::sleep(POLL_INTERVAL * 4);
        assert!(probe(late).starts_with("HTTP/1.1 200"));
        serving.join().unwrap();
    }
}
