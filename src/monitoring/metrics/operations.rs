//! Metrics of long operations, and of the I/O budget that paces them.

use std::collections::BTreeMap;

use urd_base::io_scheduler;
use urd_base::progress::{OperationKind, Progress};

use super::page::MetricsPage;

pub(super) fn render(page: &mut MetricsPage, running: &[(OperationKind, Progress)]) {
    page.gauge(
        "urd_disk_background_budget_bytes_per_second",
        "The rate that background I/O may currently use.",
        io_scheduler::rate().round(),
    );
    // Concurrent backups have the same labels, so they must be combined into one series.
    let mut groups = BTreeMap::<_, Vec<Progress>>::new();
    for (kind, progress) in running {
        let peer = kind.peer().map(|peer| peer.to_string()).unwrap_or_default();
        groups.entry((kind.name(), peer, progress.phase.name())).or_default().push(*progress);
    }
    let mut gauge = |name, help: &str, combine: fn(&[Progress]) -> Option<u64>| {
        page.begin_metric(name, help, "gauge");
        for ((operation, peer, phase), group) in &groups {
            if let Some(value) = combine(group) {
                page.series(&[("operation", operation), ("peer", peer), ("phase", phase)], value);
            }
        }
    };
    gauge("urd_operation_done_bytes", "Bytes that a running operation has completed.", |group| {
        Some(group.iter().map(|it| it.done_bytes).sum())
    });
    gauge(
        "urd_operation_remaining_bytes",
        "Estimated bytes that an operation has left.",
        |group| group.iter().map(|it| it.remaining_bytes).sum(),
    );
    gauge("urd_operation_bytes_per_second", "The recent rate of a running operation.", |group| {
        Some(group.iter().map(|it| it.bytes_per_second).sum())
    });
    gauge(
        "urd_operation_remaining_seconds",
        "Estimated time that an operation has left.",
        |group| group.iter().filter_map(Progress::remaining_seconds).max(),
    );
}

#[cfg(test)]
mod tests {
    use urd_base::progress::OperationPhase;

    use super::*;

    #[test]
    fn concurrent_backups_share_a_series() {
        let backup = |bytes_per_second| {
            let phase = OperationPhase::Running;
            let progress =
                Progress { phase, done_bytes: 5, remaining_bytes: Some(60), bytes_per_second };
            (OperationKind::Backup, progress)
        };
        let mut page = MetricsPage::default();
        render(&mut page, &[backup(10), backup(20)]);
        let labels = r#"{operation="backup",peer="",phase="running"} "#;
        let values = page.text.lines().filter_map(|line| Some(line.split_once(labels)?.1));
        assert_eq!(Vec::from_iter(values), ["10", "120", "30", "6"]);
    }
}
