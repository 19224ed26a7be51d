//! The monitors of calls beside the metrics: the audit log, traces, warnings about slow requests,
//! and the statistics of v2.

use std::sync::Arc;

use urd_api::v2::hub::V2Tally;
use urd_config::Config;
use urd_monitoring::audit::{self, AuditLog};
use urd_monitoring::metrics::Metrics;
use urd_monitoring::traces::Tracer;
use urd_rpc::Call;
use urd_rpc::slow::SlowLog;
use urd_runtime as runtime;
use urd_start::RunError;
use urd_system::SystemError;

/// Everything that records calls, apart from the metrics.
pub struct CallMonitors {
    /// `None` without `--audit-log`.
    pub audit: Option<Arc<AuditLog>>,
    /// `None` without `--enable-distributed-tracing`.
    pub tracer: Option<Arc<Tracer>>,
    /// Warnings about slow requests.
    pub slow: Arc<SlowLog>,
    /// Counters for the statistics pages of the v2 API.
    pub v2_tally: Arc<V2Tally>,
}

impl CallMonitors {
    /// Starts the threads of the audit log and the tracer on `cpus`, if they are enabled.
    pub fn start(
        config: &Config,
        memory_limit: u64,
        metrics: &Metrics,
        cpus: &[usize],
    ) -> Result<Self, RunError> {
        let thread_setup = || {
            let cpus = cpus.to_vec();
            // If this fails, the thread runs at normal priority.
            move || drop(runtime::make_background(&cpus))
        };
        let monitoring = &config.monitoring;
        let audit = monitoring.audit_log.as_ref().map(|path| {
            let status = Arc::clone(&metrics.observers.audit);
            AuditLog::start(
                path,
                config.log.rotation.as_ref(),
                memory_limit,
                status,
                thread_setup(),
            )
        });
        let audit = audit.transpose()?;
        let start_tracer =
            |options| Tracer::start(options, Arc::clone(&metrics.observers.traces), thread_setup());
        let tracer = monitoring.traces.as_ref().map(start_tracer).transpose().map_err(|error| {
            SystemError::Executor { what: format!("start the export of traces: {error}") }
        })?;
        let slow = SlowLog::new(monitoring.slow_apply, monitoring.slow_request);
        Ok(Self { audit, tracer, slow: Arc::new(slow), v2_tally: Arc::default() })
    }

    /// Wraps a call, so that the tracer and the audit log record it and its response.
    #[inline]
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
