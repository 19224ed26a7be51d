//! Metrics of the audit log and of traces.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::page::MetricsPage;
use crate::audit;
use crate::traces;

#[derive(Debug, Default)]
pub struct Observers {
    pub audit: Arc<audit::AuditCounts>,
    pub traces: Arc<traces::SpanCounts>,
}

/// Renders how many lines of the audit log and spans of traces were delivered, and how many were lost.
pub(super) fn render(page: &mut MetricsPage, Observers { audit, traces }: &Observers) {
    let name = "urd_audit_lines_total";
    page.counter(name, "Lines written to the audit log.", audit.written.load(Relaxed));
    let help = "Lines that are missing in the audit log, because the disk was too slow or full.";
    page.counter("urd_audit_lines_lost_total", help, audit.lost.load(Relaxed));
    let help = "Spans that the collector has accepted.";
    page.counter("urd_traces_spans_exported_total", help, traces.exported.load(Relaxed));
    let help = "Spans that were lost, because the collector was too slow or could not be reached.";
    page.counter("urd_traces_spans_lost_total", help, traces.lost.load(Relaxed));
}
