//! `connect`: each request makes a new connection and closes it when HTTP/2 is ready.
//!
//! With TLS most of the time is the handshake. With `--rate` it shows what new connections cost the
//! requests of another `benchmark`.
//!
//! Each connection uses a port that the kernel does not give out again for a minute, and there are
//! some 28,000. So a run without limits makes 10,000 connections.

use super::RequestScenario;
use super::thread::{LoadClient, ScenarioThread};
use crate::args::Amount;
use clap::Args;
use std::time::Instant;

#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    pub(crate) amount: Amount,
    /// Resume TLS sessions, which saves the server a signature
    #[arg(long)]
    resume: bool,
}

impl RequestScenario for ConnectArgs {
    fn kind(&self) -> &'static str {
        "connection"
    }

    async fn send(&self, thread: &ScenarioThread, client: &LoadClient) -> Result<Instant, String> {
        let mut dial = thread.connections.dial(client.slot);
        if !self.resume {
            dial.encryption = dial.encryption.map(|tls| tls.without_resumption());
        }
        dial.connect::<()>().await.map_err(|error| error.to_string())?;
        Ok(Instant::now())
    }
}
