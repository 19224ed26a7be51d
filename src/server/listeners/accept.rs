//! Accepts connections.

use std::time::Duration;

use urd_runtime::{self as runtime, AcceptedTcpStream};

use crate::net::Listener;

/// Pause after an error, for example when no file descriptor is free.
const RETRY: Duration = Duration::from_millis(100);

/// Hands each connection to `take`. To stop, drop the task: that closes the listener as well.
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
