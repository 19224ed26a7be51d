//! Metrics of the member: leader, versions, proposals, health checks and alarms.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use urd_base::identity::Identity;
use urd_base::version::ETCD_VERSION;
use urd_member::published::Published;
use urd_proto::etcdserverpb::AlarmType;

use super::Metrics;
use super::page::Page;
use crate::api::limits::Limits;

#[derive(Debug, Default)]
pub(super) struct Server {
    requests_applied: AtomicU64,
    commits_slow: AtomicU64,
    proposals_pending: AtomicU64,
    proposals_failed: AtomicU64,
    entries_prefetched: AtomicU64,
    leader_changes: AtomicU64,
    heartbeats_late: AtomicU64,
    reads_failed: AtomicU64,
    reads_slow: AtomicU64,
    snapshot_being_installed: AtomicU64,
    learners_promoted: AtomicU64,
    quota_nearly_used: AtomicU64,
    /// By endpoint and check. Checks are few and rare, so each change copies the map.
    checks: ArcSwap<BTreeMap<(&'static str, &'static str), Checks>>,
}

/// Outcomes of one health check.
#[derive(Clone, Copy, Debug, Default)]
struct Checks {
    passed: u64,
    failed: u64,
    /// Result of the last check.
    passes: bool,
}

impl Metrics {
    /// The number of requests that this member has applied since its start.
    pub fn requests_applied_so_far(&self) -> u64 {
        self.server.requests_applied.load(Relaxed)
    }

    /// Sets the number of proposals that are not applied yet.
    pub fn pending(&self, proposals: usize) {
        self.server.proposals_pending.store(proposals as u64, Relaxed);
    }

    /// Counts an entry whose pages are prefetched because memory is short.
    pub fn prefetched(&self) {
        self.server.entries_prefetched.fetch_add(1, Relaxed);
    }

    /// Counts proposals that failed.
    pub fn failed(&self, requests: usize) {
        self.server.proposals_failed.fetch_add(requests as u64, Relaxed);
    }

    /// Counts a change of the leader. As in etcd, it only counts if the new leader is known.
    pub fn leader_changed(&self, is_known: bool) {
        self.server.leader_changes.fetch_add(u64::from(is_known), Relaxed);
    }

    /// Counts heartbeats that this member sent much too late as the leader.
    pub fn heartbeat_late(&self) {
        self.server.heartbeats_late.fetch_add(1, Relaxed);
    }

    /// Counts read index requests that were repeated because no response arrived in time.
    pub fn reads_slow(&self, reads: usize) {
        self.server.reads_slow.fetch_add(reads as u64, Relaxed);
    }

    /// Counts read index requests that failed.
    pub fn reads_failed(&self, reads: usize) {
        self.server.reads_failed.fetch_add(reads as u64, Relaxed);
    }

    /// Sets whether a snapshot from another member is being installed.
    pub fn installing(&self, is_installing: bool) {
        self.server.snapshot_being_installed.store(u64::from(is_installing), Relaxed);
    }

    /// Sets whether the space quota is nearly used up.
    pub fn quota_nearly_used(&self, is_so: bool) {
        self.server.quota_nearly_used.store(u64::from(is_so), Relaxed);
    }

    /// Counts learners that this member promoted as the leader.
    pub fn learners_promoted(&self, learners: usize) {
        self.server.learners_promoted.fetch_add(learners as u64, Relaxed);
    }

    /// Counts a health check: one of `/livez` or `/readyz`, or the whole of `/health`.
    pub fn health_checked(&self, endpoint: &'static str, check: &'static str, passes: bool) {
        self.server.checks.rcu(|checks| {
            let mut checks = BTreeMap::clone(checks);
            let outcomes = checks.entry((endpoint, check)).or_default();
            outcomes.passed += u64::from(passes);
            outcomes.failed += u64::from(!passes);
            outcomes.passes = passes;
            checks
        });
    }
}

impl Server {
    pub(super) fn requests_applied(&self, requests: u64) {
        self.requests_applied.fetch_add(requests, Relaxed);
    }

    pub(super) fn commit(&self, is_slow: bool) {
        self.commits_slow.fetch_add(u64::from(is_slow), Relaxed);
    }

    pub(super) fn show(
        &self,
        page: &mut Page,
        identity: &Identity,
        limits: &Limits,
        published: &Published,
    ) {
        let leads = published.leader == Some(identity.member);
        let has_leader = u8::from(published.leader.is_some());
        page.gauge("etcd_server_has_leader", "Whether a leader is known.", has_leader);
        page.gauge("etcd_server_is_leader", "Whether this member leads.", u8::from(leads));
        let is_learner = u8::from(published.view.members().is_learner(identity.member));
        page.gauge("etcd_server_is_learner", "Whether this member is a learner.", is_learner);
        let help = "Bytes of data at which writes are rejected; negative: no quota.";
        page.gauge("etcd_server_quota_backend_bytes", help, limits.quota_bytes);
        let help = "Whether 80 % of the space quota are used.";
        let nearly_used = self.quota_nearly_used.load(Relaxed);
        page.gauge("urd_server_quota_nearly_used", help, nearly_used);
        page.fact(
            "etcd_server_version",
            "Version of etcd whose API this member has.",
            ("server_version", &ETCD_VERSION),
        );
        let cluster = published
            .view
            .members()
            .etcd_version()
            .rsplit_once('.')
            .map_or("", |(version, _)| version);
        let help = "Cluster version of etcd's API.";
        page.fact("etcd_cluster_version", help, ("cluster_version", &cluster));
        let help =
            "Protocol version that all members understand. It is raised at the end of an upgrade.";
        page.gauge("urd_cluster_version", help, published.view.members().version());
        page.fact("etcd_server_id", "This member's id.", ("server_id", &identity.member));
        self.show_proposals(page, published);
        self.show_events(page);
        self.show_checks(page);
        let name = "etcd_debugging_server_alarms";
        page.head(name, "Raised alarms, by type and by the member that caused them.", "gauge");
        for alarm in published.view.alarms(AlarmType::None) {
            let (member, kind) = (format!("{:x}", alarm.member_id), alarm.alarm().as_str_name());
            page.series(name, &[("alarm_type", &kind), ("server_id", &member)], 1);
        }
    }

    fn show_proposals(&self, page: &mut Page, published: &Published) {
        let committed = published.committed.0;
        page.gauge("etcd_server_proposals_committed_total", "Newest committed entry.", committed);
        let applied = published.view.applied().0;
        page.gauge("etcd_server_proposals_applied_total", "Newest applied entry.", applied);
        let pending = self.proposals_pending.load(Relaxed);
        page.gauge("etcd_server_proposals_pending", "Entries not yet applied.", pending);
        let counters = [
            ("etcd_server_proposals_failed_total", "Failed proposals.", &self.proposals_failed),
            (
                "etcd_server_slow_apply_total",
                "Times that applying entries took longer than --warning-apply-duration.",
                &self.commits_slow,
            ),
            ("urd_server_requests_applied_total", "Requests applied.", &self.requests_applied),
            (
                "urd_server_entries_touched_total",
                "Entries whose pages were prefetched because memory was short.",
                &self.entries_prefetched,
            ),
        ];
        page.counters(&counters);
    }

    fn show_events(&self, page: &mut Page) {
        let counters = [
            (
                "etcd_server_leader_changes_seen_total",
                "Changes of the leader that this member has seen.",
                &self.leader_changes,
            ),
            (
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats that this member sent too late as the leader, because it was overloaded.",
                &self.heartbeats_late,
            ),
            (
                "etcd_server_slow_read_indexes_total",
                "Read index requests that were repeated because no response arrived in time.",
                &self.reads_slow,
            ),
            (
                "etcd_server_read_indexes_failed_total",
                "Read index requests that failed.",
                &self.reads_failed,
            ),
            (
                "etcd_server_learner_promote_successes",
                "Learners that this member promoted as the leader.",
                &self.learners_promoted,
            ),
        ];
        page.counters(&counters);
        let installing = self.snapshot_being_installed.load(Relaxed);
        let help = "Whether a snapshot from another member is being installed.";
        page.gauge("etcd_server_snapshot_apply_in_progress_total", help, installing);
    }

    fn show_checks(&self, page: &mut Page) {
        let checks = self.checks.load();
        let whole = checks.get(&WHOLE).copied().unwrap_or_default();
        page.counter("etcd_server_health_success", "Passed checks of /health.", whole.passed);
        page.counter("etcd_server_health_failures", "Failed checks of /health.", whole.failed);
        let named = checks.iter().filter(|(check, _)| **check != WHOLE);
        let name = "etcd_server_healthcheck";
        page.head(
            name,
            "Last result of each check of /livez and /readyz: 1 if it passed.",
            "gauge",
        );
        for ((endpoint, check), outcomes) in named.clone() {
            let labels: [(&str, &dyn std::fmt::Display); 2] = [("name", check), ("type", endpoint)];
            page.series(name, &labels, u8::from(outcomes.passes));
        }
        let name = "etcd_server_healthchecks_total";
        page.head(name, "Checks of /livez and /readyz.", "counter");
        for ((endpoint, check), outcomes) in named {
            for (status, count) in [("success", outcomes.passed), ("error", outcomes.failed)] {
                let labels: [(&str, &dyn std::fmt::Display); 3] =
                    [("name", check), ("status", &status), ("type", endpoint)];
                page.series(name, &labels, count);
            }
        }
    }
}

/// The key of `/health` in [`Server::checks`].
const WHOLE: (&str, &str) = ("health", "");
