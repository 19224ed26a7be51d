//! Accepts connections.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use urd_base::throttle::Throttle;
use urd_memory::Pool;
use urd_rpc::{Scope, Service};
use urd_runtime::{self as runtime, AcceptedTcpStream};

use super::connection::serve;
use super::connections::Connections;
use super::descriptors::{self, RETRY_PAUSE, Shortage};
use super::listener::{Bound, Listener, ListenerOptions};
use super::options::{CONNECTION_BYTES, HTTP1_BYTES, TLS_BYTES};

/// Pause between two warnings about connections that wait for descriptors.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Passes each accepted connection to `on_accepted`. While too few file descriptors are left for a
/// listener of `scope`, or too little of `memory`, connections wait in the backlog. Dropping the
/// future closes the listener.
pub async fn accept(
    listener: Listener,
    scope: Scope,
    memory: Arc<Pool>,
    on_accepted: impl Fn(AcceptedTcpStream),
) {
    let mut warning_throttle = Throttle::new(WARNING_INTERVAL);
    let mut warn = |reason: &str| {
        if warning_throttle.admit() {
            tracing::warn!("new connections at {} wait: {reason}", scope.flag());
        }
    };
    loop {
        match listener.accept().await {
            Ok(accepted) => {
                while !descriptors::has_spare_descriptors(scope) {
                    let _shortage = Shortage::of_descriptors();
                    warn("few file descriptors are left; raise the open file limit (ulimit -n)");
                    runtime::sleep(RETRY_PAUSE).await;
                }
                let bytes_max = CONNECTION_BYTES + HTTP1_BYTES + TLS_BYTES;
                while !memory.admits_connection(bytes_max, scope == Scope::Metrics) {
                    let _shortage = Shortage::of_memory();
                    warn("the open connections use up their memory; raise --memory-limit");
                    runtime::sleep(RETRY_PAUSE).await;
                }
                on_accepted(accepted);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                runtime::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Serves the connections of `listeners` on this executor. Dropping the tasks closes the listeners.
pub fn accept_all<S: Service>(
    listeners: Vec<(Bound, ListenerOptions)>,
    service: &Rc<S>,
    connections: &Rc<Connections>,
) -> Vec<runtime::Task<()>> {
    let accepting = listeners.into_iter().map(|(bound, options)| {
        let service = Rc::clone(service);
        let connections = Rc::clone(connections);
        let memory = Arc::clone(&connections.options().memory);
        runtime::spawn_local(accept(bound.listen(), options.scope, memory, move |accepted| {
            let service = Rc::clone(&service);
            let connections = Rc::clone(&connections);
            let stream = accepted.bind_to_executor();
            runtime::spawn_local(serve(stream, options.clone(), service, connections)).detach();
        }))
    });
    accepting.collect()
}
