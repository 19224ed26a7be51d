//! What watches calls beside the metrics: the audit log, traces, warnings about slow requests, and the statistics of v2.

use std::sync::Arc;

use urd_api::v2::hub::V2Tally;
use urd_config::Config;
use urd_monitoring::audit::{self, AuditLog};
use urd_monitoring::metrics::Metrics;
use urd_monitoring::traces::Tracer;
use urd_rpc::Call;
use urd_rpc::slow::SlowLog;
use urd_runtime as runtime;
use urd_system::SystemError;

use crate::error::RunError;

/// Everything that records calls, apart from the metrics.
pub struct CallMonitors {
    /// `None` without `--audit-log` and `--enable-distributed-tracing`.
    pub observers: Option<Observers>,
    /// Warnings about slow requests.
    pub slow: Arc<SlowLog>,
    /// Counters for the statistics pages of the v2 API.
    pub v2_tally: Arc<V2Tally>,
}

impl CallMonitors {
    /// Starts the threads of the audit log and the tracer on `cpus`, if they are enabled.
    pub fn start(config: &Config, metrics: &Metrics, cpus: &[usize]) -> Result<Self, RunError> {
        let slow = SlowLog::new(config.monitoring.slow_apply, config.monitoring.slow_request);
        Ok(Self {
            observers: Observers::start(config, metrics, cpus)?,
            slow: Arc::new(slow),
            v2_tally: Arc::default(),
        })
    }

    pub fn audit_log(&self) -> Option<&Arc<AuditLog>> {
        self.observers.as_ref()?.audit.as_ref()
    }

    pub fn has_tracer(&self) -> bool {
        self.observers.as_ref().is_some_and(|observers| observers.tracer.is_some())
    }
}

/// The audit log and the tracer, which observe calls. At least one of them is enabled.
pub struct Observers {
    audit: Option<Arc<AuditLog>>,
    tracer: Option<Arc<Tracer>>,
}

impl Observers {
    /// Starts the audit log and the tracer. `None` if neither is enabled.
    fn start(config: &Config, metrics: &Metrics, cpus: &[usize]) -> Result<Option<Self>, RunError> {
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
