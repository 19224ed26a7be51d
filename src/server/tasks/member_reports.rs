//! Asks the other members for [reports](MemberReport) while somebody looks at the console, for
//! `urdctl progress`, and for each sample of the load. The same timer logs this member's progress.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message as _;
use urd_api::member_report::{MemberReport, Reported, UpkeepReport, operation_message};
use urd_base::ids::MemberId;
use urd_member::peer_request::PeerRequestKind;
use urd_peer::PeerTransport;
use urd_runtime as runtime;
use urd_shard::MemberShared;
use urd_system::clock::unix_nanoseconds;

/// Interval at which the log shard checks whether somebody has asked for the members' status
/// reports. It is a multiple of the scrubber's interval, so it adds no wakeups.
const INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(1);

pub async fn run(shared: Arc<MemberShared>, transport: Rc<PeerTransport>) {
    loop {
        runtime::tick(INTERVAL).await;
        for line in shared.metrics.operations.take_log_lines(Instant::now()) {
            tracing::info!("{line}");
        }
        // Each read of the reports sets this flag.
        if shared.console.member_reports.is_wanted.swap(false, Relaxed) {
            refresh(&shared, &transport).await;
        }
    }
}

/// Requests the status reports of all members, and caches them for the web console.
pub async fn refresh(shared: &MemberShared, transport: &PeerTransport) -> Arc<Vec<Reported>> {
    let own_entry = Reported { member: shared.identity.member, report: Ok(own_report(shared)) };
    let published = shared.publication.load_full();
    let members = published.view.members().iter().map(|member| MemberId(member.id));
    let others = members.filter(|member| *member != shared.identity.member);
    let ask = async |member| Reported { member, report: request(transport, member).await };
    let mut reports = vec![own_entry];
    reports.extend(join_all(others.map(ask)).await);
    let reports = Arc::new(reports);
    shared.console.member_reports.known.store(Arc::clone(&reports));
    reports
}

/// Requests the report of `member`. Earlier releases do not know this request, and respond with an
/// error.
pub async fn request(transport: &PeerTransport, member: MemberId) -> Result<MemberReport, String> {
    let response =
        transport.request(member, PeerRequestKind::Report as u8, Bytes::new(), TIMEOUT).await;
    let body = response.map_err(|error| error.to_string())?;
    MemberReport::decode(body).map_err(|error| error.to_string())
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
    }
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
