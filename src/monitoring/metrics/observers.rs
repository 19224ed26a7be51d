//! Metrics of the audit log and of traces.

use std::sync::Arc;

use super::page::MetricsPage;
use crate::audit;
use crate::traces;

#[derive(Debug, Default)]
pub struct Observers {
    pub audit: Arc<audit::AuditCounts>,
    pub traces: Arc<traces::SpanCounts>,
}

pub(super) fn render(page: &mut MetricsPage, Observers { audit, traces }: &Observers) {
    #[rustfmt::skip] // Keeps the form of a table.
    page.counters(&[
        ("urd_audit_lines_total", "Lines written to the audit log.", &audit.written),
        ("urd_audit_lines_lost_total", "Audit log lines dropped because the disk was too slow or full.",
            &audit.lost),
        ("urd_traces_spans_exported_total", "Spans that the collector has accepted.", &traces.exported),
        ("urd_traces_spans_lost_total", "Spans that were lost, because the collector was too slow or could not be reached.",
            &traces.lost),
    ]);
}
