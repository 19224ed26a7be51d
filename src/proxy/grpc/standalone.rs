//! Serves clients with one executor and without a member, for a [`Service`] that forwards its calls.

use std::rc::Rc;
use std::sync::Arc;

use futures_lite::future::or;
use tokio::sync::watch;
use urd_base::limits;
use urd_net as net;
use urd_rpc::Service;
use urd_rpc::counters::CallCounters;
use urd_runtime as runtime;
use urd_system::executor::{join, spawn};
use urd_system::service_manager::ServiceManager;
use urd_system::stop::{POLL_INTERVAL, Stop};
use urd_system::{SystemError, cpus, resources};

/// The shutdown signal and the call counters that the proxy's listeners share with its service.
pub struct Front {
    /// True once the proxy is shutting down, and must end its gRPC streams.
    pub is_draining: watch::Receiver<bool>,
    /// Counters of the gRPC calls that the proxy serves.
    pub calls: Arc<CallCounters>,
}

/// Runs the gRPC proxy until SIGTERM or SIGINT. `make` creates the handler of its calls, on the proxy's executor. Fails if the
/// system lacks a resource.
pub fn serve<S: Service>(
    listeners: Vec<(net::Bound, net::ListenerOptions)>,
    options: net::Options,
    make: impl FnOnce(Front) -> Rc<S> + Send + 'static,
) -> Result<(), SystemError> {
    let stop = Stop::on_signals().map_err(SystemError::Signals)?;
    let manager = ServiceManager::of_environment();
    resources::raise_limits();
    resources::check(1)?;
    runtime::choose(None, 1)?;
    let addresses: Vec<_> = listeners.iter().map(|(bound, _)| bound.local_address()).collect();
    let cpu = cpus::one(&addresses)?;
    let stopping = stop.clone();
    let thread = spawn("urd-proxy", cpu, move || async move {
        let (draining, is_draining) = watch::channel(false);
        let connections = net::Connections::new(options);
        let calls = Arc::clone(&connections.statistics().methods);
        let service = make(Front { is_draining, calls });
        let accepting = net::accept_all(listeners, &service, &connections);
        while !stopping.is_set() {
            runtime::sleep(POLL_INTERVAL).await;
        }
        tracing::info!("stopping: no new connections, answering calls in flight");
        // Close the listeners, by dropping the tasks that accept connections.
        drop(accepting);
        draining.send_replace(true);
        connections.drain();
        or(connections.drained(), runtime::sleep(limits::SHUTDOWN_TIMEOUT)).await;
    })?;
    manager.ready("serving clients");
    while !stop.is_set() {
        std::thread::sleep(POLL_INTERVAL);
    }
    manager.stopping("answering calls in flight");
    join(thread)?;
    tracing::info!("stopped");
    Ok(())
}
