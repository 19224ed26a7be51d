//! The audit log and the traces, if they are enabled.

use std::sync::Arc;

use urd_config::Config;
use urd_monitoring::audit::{self, AuditLog};
use urd_monitoring::metrics::Metrics;
use urd_monitoring::traces::Tracer;
use urd_rpc::Call;
use urd_runtime as runtime;
use urd_system::SystemError;

use crate::error::RunError;

/// The audit log and the tracer, which observe calls. At least one of them is enabled.
pub struct Observers {
    pub audit: Option<Arc<AuditLog>>,
    pub tracer: Option<Arc<Tracer>>,
}

impl Observers {
    /// Starts the audit log and the tracer. `None` if neither is enabled.
    pub fn start(
        config: &Config,
        metrics: &Metrics,
        cpus: &[usize],
    ) -> Result<Option<Self>, RunError> {
        let begin = || {
            let cpus = cpus.to_vec();
            // Ignore a failure to lower the priority of the audit and trace threads: they then run at normal priority.
            move || drop(runtime::make_background(&cpus))
        };
        let monitoring = &config.monitoring;
        let audit = monitoring.audit_log.as_ref().map(|path| {
            let status = Arc::clone(&metrics.observers.audit);
            AuditLog::start(path, config.log.rotation.as_ref(), status, begin())
        });
        let audit = audit.transpose()?;
        let start =
            |options| Tracer::start(options, Arc::clone(&metrics.observers.traces), begin());
        let tracer = monitoring.traces.as_ref().map(start).transpose().map_err(|error| {
            SystemError::Executor { what: format!("start the export of traces: {error}") }
        })?;
        if audit.is_none() && tracer.is_none() {
            return Ok(None);
        }
        Ok(Some(Self { audit, tracer }))
    }

    /// Wraps a call, so that the tracer and the audit log record it and its response.
    #[cold]
    pub fn observe(&self, call: Call) -> Call {
        let call = match &self.tracer {
            Some(tracer) => tracer.observe(call),
            None => call,
        };
        match &self.audit {
            Some(audit) => audit::calls::observe(audit, call),
            None => call,
        }
    }

    /// Waits briefly until the audit log's lines are written and the tracer's spans are sent.
    pub fn flush(&self) {
        if let Some(audit) = &self.audit {
            audit.flush();
        }
        if let Some(tracer) = &self.tracer {
            tracer.flush();
        }
    }
}
