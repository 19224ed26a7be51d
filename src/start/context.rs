//! The state that the startup steps share, and a way to run a step that talks to other members
//! before any shard exists.

use std::cell::OnceCell;
use std::sync::mpsc::{self, RecvTimeoutError};

use urd_config::Config;
use urd_system::executor;
use urd_system::service_manager::ServiceManager;
use urd_system::stop::{POLL_INTERVAL, Stop};

use crate::data_dir::DirectoryPin;
use crate::early_probes::EarlyProbes;
use crate::error::RunError;
use crate::listeners::certificates::Certificates;
use crate::listeners::listen::Listeners;
use crate::repair::restart::Restarter;

#[derive(Clone, Copy)]
pub struct StartContext<'a> {
    /// The data directory that this process has locked.
    pub data_dir: &'a DirectoryPin,
    pub certificates: &'a Certificates,
    /// The ports for clients and peers, which the first admission opens. As in etcd, clients'
    /// connections wait there.
    pub listeners: &'a OnceCell<Listeners>,
    pub early_probes: &'a EarlyProbes,
    pub cpus: &'a [usize],
    pub stop: &'a Stop,
    pub manager: &'a ServiceManager,
    pub restarter: &'a Restarter,
}

impl<'a> StartContext<'a> {
    /// Opens the ports for clients and peers, unless an earlier step has.
    pub fn open_listeners(self, config: &Config) -> Result<&'a Listeners, RunError> {
        if let Some(listeners) = self.listeners.get() {
            return Ok(listeners);
        }
        let opened = Listeners::open(config, self.certificates, self.stop)?;
        self.early_probes.serve_diagnosis_at(&opened.clients, self.cpus.len());
        Ok(self.listeners.get_or_init(|| opened))
    }

    /// Runs `step` on a new executor with the thread `name`, and calls `report` at intervals until
    /// it has ended.
    ///
    /// # Errors
    /// The step's error, or [`RunError::Stopped`] after a signal. The executor is abandoned then.
    pub fn run_on_executor<T: Send + 'static, F: Future<Output = Result<T, RunError>> + 'static>(
        self,
        name: &str,
        step: impl FnOnce() -> F + Send + 'static,
        report: impl Fn(),
    ) -> Result<T, RunError> {
        let (sender, receiver) = mpsc::channel();
        let body = move || async move {
            // Sending fails only if the executor has been abandoned.
            sender.send(step().await).ok();
        };
        let thread = executor::spawn(name, self.cpus[0], body)?;
        let result = loop {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok(result) => break result,
                Err(RecvTimeoutError::Disconnected) => break Err(RunError::Stopped),
                Err(RecvTimeoutError::Timeout) => {
                    self.stop.check()?;
                    report();
                }
            }
        };
        executor::join(thread)?;
        result
    }
}
