//! Metrics of a migration from etcd. They are missing unless the cluster copies an etcd, or holds
//! its leases.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use urd_member::published::Published;

use super::page::MetricsPage;

#[derive(Debug, Default)]
pub struct MigrationMetrics {
    /// Errors that interrupted the copying from etcd.
    pub failures: AtomicU64,
    /// Unix time in seconds up to which all of etcd's changes are copied; 0 while it is not known.
    pub caught_up: AtomicU64,
    pub held_leases: AtomicU64,
    /// Watchers that are still connected to etcd after the switch to this cluster.
    pub watchers: AtomicU64,
}

impl MigrationMetrics {
    pub(super) fn render(&self, page: &mut MetricsPage, published: &Published) {
        if published.view.lease_hold().is_some() {
            let help =
                "Leases that do not expire because etcd may still renew them. 0 on followers.";
            page.gauge("urd_migration_held_leases", help, self.held_leases.load(Relaxed));
            let help = "Watchers still connected to etcd after the switch. 0 on followers.";
            page.gauge("urd_migration_source_watchers", help, self.watchers.load(Relaxed));
        }
        if let Some(migration_record) = published.view.migration_record() {
            #[rustfmt::skip] // Keeps the form of a table.
            page.gauges(&[
                ("urd_migration_phase", "Phase of the migration: 0 copying, 1 following, 2 switching, 3 aborted.",
                    &migration_record.phase),
                ("urd_migration_revision", "Newest revision that was copied from etcd.", &migration_record.revision),
                ("urd_migration_source_revision", "Newest revision that etcd has reported.", &migration_record.source_revision),
                ("urd_migration_caught_up_time_seconds",
                    "Unix time up to which all changes of etcd are copied. Only the leader updates it.",
                    &self.caught_up.load(Relaxed)),
            ]);
        }
        if published.view.lease_hold().is_some() || published.view.migration_record().is_some() {
            let help = "Errors that interrupted replication from etcd.";
            page.counter("urd_migration_failures_total", help, self.failures.load(Relaxed));
        }
    }
}
