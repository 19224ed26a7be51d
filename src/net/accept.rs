//! Accepts connections.

use std::rc::Rc;
use std::time::Duration;

use urd_base::throttle::Throttle;
use urd_rpc::{Scope, Service};
use urd_runtime::{self as runtime, AcceptedTcpStream};

use super::connection::serve;
use super::connections::Connections;
use super::descriptors;
use super::listener::{Bound, Listener, ListenerOptions};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two warnings about connections that wait for descriptors.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Passes each accepted connection to `on_accepted`. While too few file descriptors are left for a
/// listener of `scope`, connections wait in the backlog, as in etcd. Dropping the future closes the
/// listener.
pub async fn accept(listener: Listener, scope: Scope, on_accepted: impl Fn(AcceptedTcpStream)) {
    let mut warning_throttle = Throttle::new(WARNING_INTERVAL);
    loop {
        match listener.accept().await {
            Ok(accepted) => {
                while !descriptors::has_spare_descriptors(scope) {
                    if warning_throttle.admit() {
                        tracing::warn!(
                            "new connections at {} wait: few file descriptors are left; raise the \
                             open file limit (ulimit -n)",
                            scope.flag()
                        );
                    }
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
        runtime::spawn_local(accept(bound.listen(), options.scope, move |accepted| {
            let service = Rc::clone(&service);
            let connections = Rc::clone(&connections);
            let stream = accepted.bind_to_executor();
            runtime::spawn_local(serve(stream, options.clone(), service, connections)).detach();
        }))
    });
    accepting.collect()
}
