//! Serves clients with one executor and without a member, for the [`Proxy`].

use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::watch;
use urd_base::limits;
use urd_client::Client;
use urd_net as net;
use urd_runtime as runtime;
use urd_system::executor::{join, spawn};
use urd_system::service_manager::ServiceManager;
use urd_system::stop::{POLL_INTERVAL, Stop};
use urd_system::{SystemError, resources};

use super::proxy::Proxy;
use super::registration::stay_registered;
use super::settings::ProxySettings;

/// Runs the gRPC proxy until SIGTERM or SIGINT. Fails if the system lacks a resource.
pub fn serve(
    listeners: Vec<(net::Bound, net::ListenerOptions)>,
    options: net::Options,
    client: Client,
    settings: ProxySettings,
) -> Result<(), SystemError> {
    let stop = Stop::on_signals().map_err(SystemError::Signals)?;
    let service_manager = ServiceManager::of_environment();
    resources::raise_limits();
    // The proxy is one shard, on one executor.
    resources::check(1)?;
    // No kind of I/O is demanded (`None`): use io_uring if possible, else epoll.
    runtime::choose(None, 1)?;
    // A proxy usually shares its machine with its clients.
    runtime::disable_pinning();
    let stop_in_thread = stop.clone();
    let thread = spawn("urd-proxy", /* cpu */ 0, move || async move {
        let (draining_sender, is_draining) = watch::channel(false);
        let connections = net::Connections::new(options);
        let calls = Arc::clone(&connections.statistics().methods);
        let proxy = Rc::new(Proxy::new(client, settings, is_draining, calls));
        if let Some(resolver) = proxy.settings.resolver.clone() {
            runtime::spawn_local(stay_registered(Rc::clone(&proxy), resolver)).detach();
        }
        let accepting = net::accept_all(listeners, &proxy, &connections);
        while !stop_in_thread.must_stop() {
            runtime::sleep(POLL_INTERVAL).await;
        }
        tracing::info!("stopping: no new connections, answering calls in flight");
        // Close the listeners, by dropping the tasks that accept connections.
        drop(accepting);
        // End the streaming calls, which would otherwise keep their connections open.
        draining_sender.send_replace(true);
        connections.drain();
        runtime::within(limits::SHUTDOWN_TIMEOUT, connections.drained()).await;
    })?;
    service_manager.ready("serving clients");
    while !stop.must_stop() {
        std::thread::sleep(POLL_INTERVAL);
    }
    service_manager.stopping("answering calls in flight");
    join(thread)?;
    tracing::info!("stopped");
    Ok(())
}
