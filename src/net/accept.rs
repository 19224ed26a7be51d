//! Accepts connections.

use std::rc::Rc;
use std::time::Duration;

use urd_runtime::{self as runtime, AcceptedTcpStream};

use super::connection::serve;
use super::connections::Connections;
use super::listener::{Bound, Listener, ListenerOptions};
use crate::rpc::Service;

/// Pause after `accept` has failed.
const RETRY: Duration = Duration::from_millis(100);

/// Passes each accepted connection to `take`. Dropping the future stops that, and closes the listener.
pub async fn accept(listener: Listener, take: impl Fn(AcceptedTcpStream)) {
    loop {
        match listener.accept().await {
            Ok(accepted) => take(accepted),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                runtime::sleep(RETRY).await;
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
        let (service, connections) = (Rc::clone(service), Rc::clone(connections));
        runtime::spawn_local(accept(bound.listen(), move |accepted| {
            let (service, connections) = (Rc::clone(&service), Rc::clone(&connections));
            let stream = accepted.bind_to_executor();
            runtime::spawn_local(serve(stream, options.clone(), service, connections)).detach();
        }))
    });
    accepting.collect()
}
