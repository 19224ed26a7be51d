//! Metrics of the member: leader, versions, proposals, health checks and alarms.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use urd_api::limits::ServiceLimits;
use urd_base::identity::MemberIdentity;
use urd_base::mutex::Mutex;
use urd_base::version::ETCD_VERSION;
use urd_member::published::Published;
use urd_proto::etcdserverpb::AlarmType;

use super::Metrics;
use super::page::MetricsPage;

#[derive(Debug, Default)]
pub struct ServerMetrics {
    pub requests_applied: AtomicU64,
    pub writes_applied: AtomicU64,
    pub(super) slow_applies: AtomicU64,
    pub(super) proposals_pending: AtomicU64,
    pub(super) proposals_failed: AtomicU64,
    pub(super) entries_prefetched: AtomicU64,
    /// Changes of the leader. As in etcd, a change counts only if the new leader is known.
    pub leader_changes: AtomicU64,
    pub heartbeats_late: AtomicU64,
    pub(super) read_indexes_failed: AtomicU64,
    pub read_indexes_repeated: AtomicU64,
    pub(super) is_installing_snapshot: AtomicU64,
    pub learners_promoted: AtomicU64,
    pub(super) retained_log_bytes: AtomicU64,
    pub(super) catch_up_overruns: AtomicU64,
    pub(super) quota_nearly_used: AtomicU64,
    /// Outcomes of health checks, by endpoint and check.
    checks: Mutex<BTreeMap<(&'static str, &'static str), CheckOutcomes>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct CheckOutcomes {
    passed: u64,
    failed: u64,
    passed_last_time: bool,
}

impl Metrics {
    /// Counts the result of a single named check within `/livez` or `/readyz`, or of `/health` as a
    /// whole.
    pub fn health_checked(&self, endpoint: &'static str, check: &'static str, passes: bool) {
        let mut checks = self.server.checks.lock();
        let outcomes = checks.entry((endpoint, check)).or_default();
        outcomes.passed += u64::from(passes);
        outcomes.failed += u64::from(!passes);
        outcomes.passed_last_time = passes;
    }
}

impl ServerMetrics {
    pub(super) fn render(
        &self,
        page: &mut MetricsPage,
        identity: &MemberIdentity,
        limits: &ServiceLimits,
        published: &Published,
    ) {
        let leads = published.leader == Some(identity.member);
        let has_leader = u8::from(published.leader.is_some());
        page.gauge("etcd_server_has_leader", "Whether a leader is known.", has_leader);
        page.gauge("etcd_server_is_leader", "Whether this member is the leader.", u8::from(leads));
        let is_learner = u8::from(published.view.members().is_learner(identity.member));
        page.gauge("etcd_server_is_learner", "Whether this member is a learner.", is_learner);
        let help =
            "Space quota in bytes, at which writes are rejected. Negative if there is no quota.";
        page.gauge("etcd_server_quota_backend_bytes", help, limits.quota_bytes);
        let help = "Whether at least 80% of the space quota is used.";
        let nearly_used = self.quota_nearly_used.load(Relaxed);
        page.gauge("urd_server_quota_nearly_used", help, nearly_used);
        let help = "Disk space used by log entries that are retained only for lagging members.";
        page.gauge("urd_server_retained_log_bytes", help, self.retained_log_bytes.load(Relaxed));
        let help = "Version of the etcd API that this member implements.";
        page.info("etcd_server_version", help, &[("server_version", &ETCD_VERSION)]);
        let members = published.view.members();
        // Keep only the major and the minor version.
        let cluster = members.etcd_version().rsplit_once('.').map_or("", |(version, _)| version);
        let help = "Cluster version of etcd's API.";
        page.info("etcd_cluster_version", help, &[("cluster_version", &cluster)]);
        let help =
            "Protocol version that all members support. It is raised at the end of an upgrade.";
        page.gauge("urd_cluster_version", help, members.version());
        let help = "Number of voting members in this member's list.";
        page.gauge("urd_cluster_voters", help, members.voters().count());
        page.info("etcd_server_id", "This member's id.", &[("server_id", &identity.member)]);
        self.render_proposals(page, published);
        self.render_events(page);
        self.render_health_checks(page);
        page.begin_metric(
            "etcd_debugging_server_alarms",
            "Raised alarms, by type and by the member that caused them.",
            "gauge",
        );
        // `AlarmType::None` selects the alarms of all types.
        for alarm in published.view.alarms(AlarmType::None) {
            let member = format!("{:x}", alarm.member_id);
            let kind = alarm.alarm().as_str_name();
            page.series(&[("alarm_type", &kind), ("server_id", &member)], 1);
        }
    }

    fn render_proposals(&self, page: &mut MetricsPage, published: &Published) {
        #[rustfmt::skip] // Keeps the form of a table.
        page.gauges(&[
            ("etcd_server_proposals_committed_total", "Newest committed entry.", &published.committed.0),
            ("etcd_server_proposals_applied_total", "Newest applied entry.", &published.view.applied().0),
            ("etcd_server_proposals_pending", "Entries not yet applied.", &self.proposals_pending.load(Relaxed)),
        ]);
        #[rustfmt::skip] // Keeps the form of a table.
        page.counters(&[
            ("etcd_server_proposals_failed_total", "Failed proposals.", &self.proposals_failed),
            ("etcd_server_slow_apply_total", "Times that applying entries took longer than --warning-apply-duration.",
                &self.slow_applies),
            ("urd_server_requests_applied_total", "Requests applied.", &self.requests_applied),
            ("urd_server_writes_applied_total", "Requests applied, excluding refused requests and alarms.", &self.writes_applied),
            ("urd_server_entries_touched_total", "Entries whose pages were prefetched because memory was short.",
                &self.entries_prefetched),
            ("urd_server_catch_up_overruns_total", "Snapshots after which the receiver has not caught up in time.",
                &self.catch_up_overruns),
        ]);
    }

    fn render_events(&self, page: &mut MetricsPage) {
        #[rustfmt::skip] // Keeps the form of a table.
        page.counters(&[
            ("etcd_server_leader_changes_seen_total", "Leader changes that this member has seen.", &self.leader_changes),
            ("etcd_server_heartbeat_send_failures_total",
                "Heartbeats that this member sent too late as the leader, because it was overloaded.",
                &self.heartbeats_late),
            ("etcd_server_slow_read_indexes_total",
                "Read index requests that were retried because no response arrived in time.",
                &self.read_indexes_repeated),
            ("etcd_server_read_indexes_failed_total", "Read index requests that failed.", &self.read_indexes_failed),
            ("etcd_server_learner_promote_successes", "Learners that this member promoted as the leader.",
                &self.learners_promoted),
        ]);
        let installing = self.is_installing_snapshot.load(Relaxed);
        let help = "Whether a snapshot from another member is being installed.";
        page.gauge("etcd_server_snapshot_apply_in_progress_total", help, installing);
    }

    fn render_health_checks(&self, page: &mut MetricsPage) {
        let checks = self.checks.lock();
        let health = checks.get(&HEALTH_ENDPOINT_KEY).copied().unwrap_or_default();
        page.counter("etcd_server_health_success", "Passed checks of /health.", health.passed);
        page.counter("etcd_server_health_failures", "Failed checks of /health.", health.failed);
        let named_checks = checks.iter().filter(|(check, _)| **check != HEALTH_ENDPOINT_KEY);
        let help = "Last result of each check of /livez and /readyz: 1 if it passed.";
        page.begin_metric("etcd_server_healthcheck", help, "gauge");
        for ((endpoint, check), outcomes) in named_checks.clone() {
            page.series(
                &[("name", check), ("type", endpoint)],
                u8::from(outcomes.passed_last_time),
            );
        }
        page.begin_metric(
            "etcd_server_healthchecks_total",
            "Checks of /livez and /readyz.",
            "counter",
        );
        for ((endpoint, check), outcomes) in named_checks {
            for (status, count) in [("success", outcomes.passed), ("error", outcomes.failed)] {
                page.series(&[("name", check), ("status", &status), ("type", endpoint)], count);
            }
        }
    }
}

/// The (endpoint, check name) under which results of `/health` are counted. It is counted as a
/// whole, so the name is empty.
const HEALTH_ENDPOINT_KEY: (&str, &str) = ("health", "");
