//! The monitors of calls beside the metrics: the audit log, traces, warnings about slow requests,
//! and the statistics of v2.

use std::sync::Arc;

use urd_api::v2::hub::V2Tally;
use urd_monitoring::audit::{self, AuditLog};
use urd_monitoring::traces::Tracer;
use urd_rpc::Call;
use urd_rpc::slow::SlowLog;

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
