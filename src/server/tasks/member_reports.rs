//! Asks the other members for [reports](MemberReport) while somebody looks at the console, for
//! commands of `urdctl`, and for each sample of the load. The same timer logs this member's progress.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use prost::Message as _;
use urd_base::ids::MemberId;
use urd_base::link::LinkFailure;
use urd_base::traffic::PeerTraffic;
use urd_client::tls;
use urd_documents::diagnosis;
use urd_insight::member_report::{
    ConnectionsReport, HealthReport, LinkReport, MemberReport, ReportRequest, Reported,
    UpkeepReport, operation_message,
};
use urd_member::peer_request::PeerRequestKind;
use urd_monitoring::metrics::open_descriptors;
use urd_peer::PeerTransport;
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_system::clock::unix_nanoseconds;

/// Interval at which the log shard checks whether somebody has asked for the members' status
/// reports. It is a multiple of the scrubber's interval, so it adds no wakeups.
const INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// On a fast link, this allows for one lost packet, which TCP sends again after a second.
const LINK_TEST_MIN: Duration = Duration::from_secs(2);
const LINK_TEST_MAX: Duration = diagnosis::DURATION_MAX.saturating_sub(TIMEOUT_MAX);
/// Two of the longest intervals between pings.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub async fn run(shared: Arc<MemberShared>, transport: Rc<PeerTransport>) {
    loop {
        runtime::tick(INTERVAL).await;
        for line in shared.metrics.operations.take_log_lines(Instant::now()) {
            tracing::info!("{line}");
        }
        observe_growth(&shared);
        // Each read of the reports sets this flag.
        if shared.console.member_reports.is_wanted.swap(false, Relaxed) {
            refresh(&shared, &transport).await;
        }
    }
}

fn observe_growth(shared: &MemberShared) {
    let published = shared.publication.load();
    if !published.serving.is_starting() {
        shared.console.growth.lock().observe(Instant::now(), published.sizes.bytes_in_use);
    }
}

pub async fn record_symptoms(shared: Arc<MemberShared>) {
    loop {
        runtime::tick(urd_insight::symptoms::INTERVAL).await;
        shared.metrics.record_symptoms();
    }
}

/// Collects the reports for `urdctl doctor`. It has its own task because a test can take seconds.
pub async fn run_link_tests(shared: Arc<MemberShared>, transport: Rc<PeerTransport>) {
    let take_waiters = || shared.console.member_reports.take_link_test_waiters();
    loop {
        runtime::tick(INTERVAL).await;
        let waiters = take_waiters();
        if !waiters.is_empty() {
            let timeout = shared.limits.election_timeout.clamp(LINK_TEST_MIN, LINK_TEST_MAX);
            let request = ReportRequest {
                samples_load: false,
                link_test_ms: Some(timeout.as_millis() as u64),
            };
            let reports = collect(&shared, &transport, request).await;
            // A latecomer could time out if it had to wait for another round.
            for waiter in waiters.into_iter().chain(take_waiters()) {
                waiter.send(Arc::clone(&reports)).ok();
            }
        }
    }
}

/// Requests the status reports of all members, and caches them for the web console.
pub async fn refresh(shared: &MemberShared, transport: &PeerTransport) -> Arc<Vec<Reported>> {
    let samples_load = shared.console.member_reports.is_load_wanted.swap(false, Relaxed);
    let reports =
        collect(shared, transport, ReportRequest { samples_load, link_test_ms: None }).await;
    shared.console.member_reports.known.store(Arc::clone(&reports));
    reports
}

async fn collect(
    shared: &MemberShared,
    transport: &PeerTransport,
    request: ReportRequest,
) -> Arc<Vec<Reported>> {
    let body = Bytes::from(request.encode_to_vec());
    let timeout = shared.limits.election_timeout.clamp(TIMEOUT, TIMEOUT_MAX)
        + Duration::from_millis(request.link_test_ms.unwrap_or(0));
    let published = shared.publication.load_full();
    let members = published.view.members().iter().map(|member| MemberId(member.id));
    let others = members.filter(|member| *member != shared.identity.member);
    let ask = async |member| {
        let asked_at = unix_nanoseconds();
        let report = exchange(transport, member, body.clone(), timeout).await;
        // The report was made between the request and now.
        let offset = |it: &MemberReport| {
            it.time.saturating_sub(it.time.max(asked_at).min(unix_nanoseconds()))
        };
        Reported { member, clock_offset: report.as_ref().map_or(0, offset), report }
    };
    // The check for lag relies on this member's report being the first one made.
    let (own, mut reports) =
        join(respond(shared, transport, request), join_all(others.map(ask))).await;
    reports.insert(0, Reported::own(shared.identity.member, own));
    Arc::new(reports)
}

pub async fn request(
    transport: &PeerTransport,
    member: MemberId,
) -> Result<MemberReport, LinkFailure> {
    exchange(transport, member, Bytes::new(), TIMEOUT).await
}

async fn exchange(
    transport: &PeerTransport,
    member: MemberId,
    body: Bytes,
    timeout: Duration,
) -> Result<MemberReport, LinkFailure> {
    let response = transport.request(member, PeerRequestKind::Report as u8, body, timeout).await;
    MemberReport::decode(response?).map_err(|error| LinkFailure::other(error.to_string()))
}

/// Only the links are read after their test, so that the members' indexes stay comparable.
pub async fn respond(
    shared: &MemberShared,
    transport: &PeerTransport,
    request: ReportRequest,
) -> MemberReport {
    if request.samples_load {
        shared.console.busiest.keep_sampling();
    }
    let mut report = own_report(shared);
    if let Some(timeout_ms) = request.link_test_ms
        && let Some(health) = &mut report.health
    {
        transport.test_dials(Duration::from_millis(timeout_ms).min(LINK_TEST_MAX)).await;
        let published = shared.publication.load();
        let peers =
            published.view.members().iter().filter_map(|it| transport.traffic(MemberId(it.id)));
        health.links = peers.map(|peer| link_report(&peer)).collect();
    }
    report
}

pub fn own_report(shared: &MemberShared) -> MemberReport {
    let published = shared.publication.load();
    MemberReport {
        committed: published.committed.0,
        revision: published.view.revision().0,
        applied: published.view.applied().0,
        term: published.term.0,
        leader: published.leader.map_or(0, |leader| leader.0),
        bytes: published.sizes.bytes,
        bytes_in_use: published.sizes.bytes_in_use,
        quota_bytes: shared.limits.quota_bytes,
        calls: shared.metrics.calls_started(),
        requests_applied: shared.metrics.server.requests_applied.load(Relaxed),
        time: unix_nanoseconds(),
        started: shared.startup.started_unix_nanoseconds,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        is_disk_full: published.is_disk_full,
        damage: shared.metrics.scrubs.get().damage.unwrap_or_default(),
        upkeep: Some(upkeep_report(shared)),
        operations: shared.metrics.operations.running().iter().map(operation_message).collect(),
        writes_applied: shared.metrics.server.writes_applied.load(Relaxed),
        health: Some(health_report(shared)),
        load: Some(shared.console.busiest.load()),
    }
}

fn health_report(shared: &MemberShared) -> HealthReport {
    let published = shared.publication.load();
    let MemberShared { metrics, startup, .. } = shared;
    let certificates =
        tls::expiries().into_iter().map(|it| (it.path.display().to_string(), it.time.0));
    let growth = *shared.console.growth.lock();
    HealthReport {
        starting: published.serving.is_starting().then(|| published.serving.to_string()),
        links: metrics.peers.load().iter().map(link_report).collect(),
        conflicts: metrics.conflicts.get().into_iter().map(|(id, text)| (id.0, text)).collect(),
        pending_write_ms: shared.shards.progress.pending_write_age(Instant::now()).as_millis()
            as u64,
        slow_disks: published.slow_disks.iter().map(|id| id.0).collect(),
        settings: startup.cluster_wide_flags.clone(),
        certificates: certificates.collect(),
        is_auth_enabled: published.view.auth().is_enabled(),
        compacted_at: metrics.last_compaction_unix_seconds().cast_signed(),
        backed_up_at: shared.console.backed_up.load(Relaxed) / 1_000_000_000,
        archive_interval_seconds: startup.archive_interval.unwrap_or_default().as_secs(),
        forces_new_cluster: startup.forces_new_cluster,
        awaits_checkpoint: published.awaits_checkpoint && !published.is_disk_full,
        source_fault: shared.migration.source_fault(Instant::now()).map(Into::into),
        archive_needs_name: metrics.archive.needs_name.load(Relaxed),
        missing_snapshot_bytes: published.missing_snapshot_bytes,
        lacks_inodes: published.lacks_inodes,
        growth_bytes_per_second: growth
            .bytes_per_second(Instant::now(), published.sizes.bytes_in_use),
        symptoms: metrics.symptoms(),
        connections: Some(ConnectionsReport {
            clients: metrics.client_connections(),
            descriptors: open_descriptors().unwrap_or(0),
            descriptors_max: urd_net::descriptors_max().unwrap_or(0),
            lacks_descriptors: urd_net::connections_await_descriptors(),
            lacks_memory: urd_net::connections_await_memory(),
        }),
        token_probe: shared.access.token_probe(),
    }
}

fn link_report(peer: &PeerTraffic) -> LinkReport {
    let is_up = peer.is_active && peer.silence <= SILENCE_MAX;
    let error =
        peer.dial_error.clone().or_else(|| (!is_up).then(|| LinkFailure::other("no response")));
    LinkReport::new(peer.member, is_up, error)
}

fn upkeep_report(shared: &MemberShared) -> UpkeepReport {
    let scrubs = shared.metrics.scrubs.get();
    let archive = &shared.metrics.archive;
    UpkeepReport {
        is_scrubbing: scrubs.is_scrubbing(),
        scrubbed: scrubs.scrubbed,
        repaired: scrubs.repaired.as_secs(),
        has_archive: archive.is_on.load(Relaxed),
        is_archive_failing: archive.is_failing.load(Relaxed),
        archived_revision: archive.revision.load(Relaxed),
        archive_age: archive.age().as_secs(),
        caught_up: shared.metrics.migration.caught_up.load(Relaxed),
    }
}
