//! Serves `--listen-metrics-urls` while a start has no data yet: it waits for discovery or for other members, or replays the log.
//!
//! The shards do not exist then, or the log shard is busy. A separate executor answers until the log shard takes the listeners.
//! A start that is faster than [`DELAY`] does not need it: its probes wait in the backlog.

use std::io;
use std::rc::Rc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures_lite::future::or;
use urd_runtime::sleep;

use crate::api::http::starting::Starting;
use crate::net;
use crate::net::accept_all;
use crate::server::listeners::listen::Listening;
use crate::system::executor::spawn;
use crate::system::stop::{POLL_INTERVAL, Stop};

/// A start that takes longer than this begins to answer probes. It is half of Kubernetes' default timeout for a probe.
const DELAY: Duration = Duration::from_millis(500);

/// Answers probes until it is dropped. Dropping it blocks until its descriptors of the listeners are closed.
pub struct EarlyProbes(Option<(Sender<()>, JoinHandle<()>)>);

impl EarlyProbes {
    /// `None` without listeners, or if the system refuses a descriptor or a thread. The start goes on in any case.
    pub fn start(
        listeners: &[Listening],
        reason: &'static str,
        cpus: &[usize],
        stop: &Stop,
    ) -> Option<Self> {
        // The log shard has the first CPU.
        let (cpu, stop) = (*cpus.last().filter(|_| !listeners.is_empty())?, stop.clone());
        let start = || -> io::Result<Self> {
            let listeners =
                listeners.iter().map(|(bound, options)| Ok((bound.try_clone()?, options.clone())));
            let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
            let (end, ended) = mpsc::channel();
            let thread = thread::Builder::new().name("urd-probes".to_owned()).spawn(move || {
                if ended.recv_timeout(DELAY) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                match spawn(
                    "urd-probes",
                    cpu,
                    &stop,
                    || {},
                    move || serve(listeners, reason, ended),
                ) {
                    Ok(executor) => drop(executor.join()),
                    Err(error) => warn(&error),
                }
            })?;
            Ok(Self(Some((end, thread))))
        };
        start().inspect_err(|error| warn(error)).ok()
    }
}

impl Drop for EarlyProbes {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.0.take() {
            drop(end);
            // A panic ends the process.
            thread.join().ok();
        }
    }
}

async fn serve(listeners: Vec<Listening>, reason: &'static str, ended: Receiver<()>) {
    let connections = net::Connections::new(net::Options::default());
    let accepting = accept_all(listeners, &Rc::new(Starting { reason }), &connections);
    while ended.try_recv() == Err(TryRecvError::Empty) {
        sleep(POLL_INTERVAL).await;
    }
    drop(accepting);
    connections.drain();
    or(connections.drained(), sleep(POLL_INTERVAL)).await;
}

fn warn(error: &dyn std::error::Error) {
    tracing::warn!(%error, "--listen-metrics-urls is not served until the data are open");
}
