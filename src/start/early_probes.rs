//! Serves `--listen-metrics-urls` while a start has no data yet: it waits for discovery or for
//! other members, or replays the log.
//!
//! The shards do not exist then, or the log shard is busy. A separate executor answers until the
//! log shard takes the listeners. A start that is faster than [`START_DELAY`] does not need that
//! executor: probes wait in the listen backlog.

use std::io;
use std::rc::Rc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_lite::future::yield_now;
use urd_api::http::starting::{NotReady, Starting};
use urd_net::{self as net, accept_all};
use urd_runtime::{sleep, within};
use urd_system::executor::spawn;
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
pub struct EarlyProbes(Option<(Sender<()>, JoinHandle<()>)>);

impl EarlyProbes {
    /// Failed probes show `reason`. `None` if there are no listeners, or if the thread or its
    /// descriptors cannot be created.
    pub fn start(listeners: &[Listening], reason: NotReady, cpus: &[usize]) -> Option<Self> {
        if listeners.is_empty() {
            return None;
        }
        // The log shard is busy on the first CPU.

        let cpu = *cpus.last()?;
        let start_thread = || -> io::Result<Self> {
            let listeners = listen::duplicate(listeners)?;
            let (stop_sender, stop_receiver) = mpsc::channel();
            let thread = urd_base::thread::spawn("urd-probes", move || {
                // Nothing is ever sent: dropping the sender stops this thread.
                if stop_receiver.recv_timeout(START_DELAY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                let body = move || serve(listeners, reason, stop_receiver, CLOSE_GRACE);
                match spawn("urd-probes", cpu, body) {
                    Ok(executor) => drop(executor.join()),
                    Err(error) => warn_of_failure(&error),
                }
            })?;
            Ok(Self(Some((stop_sender, thread))))
        };
        start_thread().inspect_err(|error| warn_of_failure(error)).ok()
    }
}

impl Drop for EarlyProbes {
    fn drop(&mut self) {
        if let Some((stop_sender, thread)) = self.0.take() {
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
    stop_receiver: Receiver<()>,
    grace: Duration,
) {
    let connections = net::Connections::new(net::Options::default());
    let accept_tasks = accept_all(listeners, &Rc::new(Starting { reason }), &connections);
    while stop_receiver.try_recv() == Err(TryRecvError::Empty) {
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
    tracing::warn!(%error, "--listen-metrics-urls is not served until the data is open");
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
