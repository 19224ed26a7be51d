//! The workloads. Each file has the flags and the steps of one.
//!
//! A scenario checks its flags when it is created. Then it runs once on every thread, with that
//! thread's [`ScenarioThread`]. The scenario holds the state that threads share.

mod compaction;
pub(crate) mod connect;
mod connections;
pub(crate) mod discovery;
mod events;
pub(crate) mod fairness;
pub(crate) mod gateway;
pub(crate) mod kubernetes;
pub(crate) mod leader;
pub(crate) mod lease_keepalive;
mod leases;
pub(crate) mod load;
pub(crate) mod lock;
mod messages;
mod mutex;
mod preparation;
pub(crate) mod queue;
pub(crate) mod range;
mod server_memory;
pub(crate) mod stm;
pub(crate) mod thread;
pub(crate) mod watch;
pub(crate) mod watch_get;
pub(crate) mod watch_latency;
pub(crate) mod watch_many;
pub(crate) mod watch_resume;
pub(crate) mod watching;

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use thread::{LoadClient, ScenarioThread};

pub(crate) type ScenarioFuture = Pin<Box<dyn Future<Output = Result<(), String>>>>;

pub(crate) trait Scenario: Send + Sync {
    /// The names under which the report may have latencies.
    fn kinds(&self) -> Vec<&'static str>;

    /// Prepares this thread's part of the scenario, calls [`ScenarioThread::begin_load`], and runs
    /// the load.
    ///
    /// Errors during the load are recorded for the report. Only errors that prevent its start are
    /// returned.
    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture;
}

/// A scenario without preparation: its clients only send requests.
pub(crate) trait RequestScenario: Send + Sync + 'static {
    fn kind(&self) -> &'static str;

    /// Returns the time of the response.
    async fn send(&self, thread: &ScenarioThread, client: &LoadClient) -> Result<Instant, String>;
}

impl<R: RequestScenario> Scenario for R {
    fn kinds(&self) -> Vec<&'static str> {
        vec![self.kind()]
    }

    fn run(self: Arc<Self>, thread: Rc<ScenarioThread>) -> ScenarioFuture {
        Box::pin(async move {
            thread.begin_load()?;
            thread
                .run_clients(async move |thread: &ScenarioThread, client: &LoadClient, _| {
                    (self.kind(), self.send(thread, client).await)
                })
                .await;
            Ok(())
        })
    }
}
