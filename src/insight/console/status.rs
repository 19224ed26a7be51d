//! `/console/status`: what the console's page shows and the JSON gateway does not have.
//!
//! Metrics are for everybody, like `/metrics`. While authentication is enabled, the members need a
//! token of any user, as `MemberList` does. The busiest prefixes show other users' keys, so they
//! are for `root`.
//!
//! With `?samples=TIME`, the status has the samples of the load after that time, in milliseconds of
//! Unix time.

use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use serde_json::{Value, json};
use urd_base::ids::MemberId;
use urd_proto::etcdserverpb::{AlarmMember, AlarmType, Member};
use urd_proto::urdpb::{LoadRow, Operation};
use urd_rpc::responses;

use crate::data::ConsoleData;
use crate::diagnosis::{connected_voters, diagnose, may_lack_users};
use crate::member_report::{MemberReport, Reported, UpkeepReport, cluster_load};
use crate::samples::LoadSample;
use urd_api::busiest::weight;
use urd_api::http::paths::query_number;
use urd_api::http::user::{CallerRank, caller_rank};
use urd_api::node::{HostUpkeep, LogAccess, MaintenanceAccess, StateAccess};
use urd_api::v2;
use urd_api::v3::migration;

const SHOWN_NAMES_MAX: usize = 8;

pub(super) async fn serve<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    data: &ConsoleData,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    let rank = caller_rank(node, request).await;
    let samples = query_number(request.uri().query(), "samples")
        .map(|after| data.samples.after(after))
        .unwrap_or_default();
    // `why_reads_blocked` makes a linearizable read, which needs a leader. The console reports a
    // missing leader separately.
    let migration_obstacle = if node.is_leaderless() {
        migration::why_incomplete(&**node)
    } else {
        migration::why_reads_blocked(node).await
    };
    let reports = (rank >= CallerRank::User).then(|| data.member_reports.get());
    let reports = reports.filter(|it| !may_lack_users(&**node, it));
    let serving = node.published().serving;
    let status = json!({
        "member": node.state().identity.member.to_string(),
        "cluster": node.state().identity.cluster.to_string(),
        "time": node.unix_nanoseconds() / 1_000_000,
        "gateway": node.state().limits.gateway,
        "authentication": node.is_auth_enabled(),
        "v2_open": v2::is_open_to_guests(&node.state().limits, &node.published().view),
        "refusal": migration_obstacle,
        "user": rank >= CallerRank::User,
        "root": rank == CallerRank::Root,
        "members": if rank >= CallerRank::User { members_json(&**node, data) } else { Value::Null },
        "alarms": if rank >= CallerRank::User { alarms_json(&**node) } else { Value::Null },
        "findings": diagnose(&**node, reports.as_ref().map(|it| &it[..]), None).findings,
        "busiest": reports.as_ref().filter(|_| rank == CallerRank::Root).map(|it| busiest_json(data, it)),
        "serving": {"state": serving.name(), "text": serving.to_string()},
        "majority": majority_json(&**node),
        "conflicts": conflicts_json(&**node),
        "samples": samples.iter().map(|load_sample| sample_json(load_sample, rank)).collect::<Value>(),
        "metrics": shorten_metrics(&node.upkeep().metrics(node.state())),
    });
    responses::json(StatusCode::OK, status.to_string())
}

/// Whether a leader is known, and how many voters are connected. Everybody may see this, since the
/// metrics show it as well.
fn majority_json<N: MaintenanceAccess>(node: &N) -> Value {
    let published = node.published();
    json!({
        "has_leader": published.leader.is_some(),
        "voters": published.view.members().voter_ids().count(),
        "connected": connected_voters(node, &published.view, &[]),
    })
}

/// Conflicts are public, because nobody can log in without a leader.
fn conflicts_json<N: MaintenanceAccess>(node: &N) -> Value {
    let entry =
        |(member, text): (MemberId, String)| json!({"member": member.to_string(), "text": text});
    node.upkeep().conflicts().into_iter().map(entry).collect()
}

/// An anonymous caller sees this member's calls instead of the cluster's. The other values are
/// public, like `/metrics`.
fn sample_json(sample: &LoadSample, rank: CallerRank) -> Value {
    let calls = if rank >= CallerRank::User { sample.calls } else { sample.own_calls };
    let rounded = |value: f32| (f64::from(value) * 10.0).round() / 10.0;
    let microseconds =
        |median_and_p99: [f32; 2]| median_and_p99.map(|seconds| rounded(seconds * 1e6));
    let stages = sample.stages.map(|stage| stage.map(microseconds));
    json!([sample.time, rounded(calls), rounded(sample.writes), stages])
}

fn members_json<N: MaintenanceAccess>(node: &N, data: &ConsoleData) -> Value {
    let published = node.published();
    let reports = data.member_reports.get();
    let traffic = node.upkeep().peer_traffic();
    let entry = |member: &Member| {
        let id = MemberId(member.id);
        let member_report = reports.iter().find(|member_report| member_report.member == id);
        let failure = member_report.and_then(|it| it.report.as_ref().err());
        let peer = traffic.iter().find(|peer| peer.member == id);
        json!({
            "id": id.to_string(),
            "name": member.name,
            "client_urls": member.client_urls,
            "learner": member.is_learner,
            "leader": published.leader == Some(id),
            "report": member_report.and_then(|member_report| member_report.report.as_ref().ok()).map(report_json),
            "error": failure.map(|it| &it.text),
            "error_cause": failure.map(|it| it.cause),
            // `null` for this member itself.
            "round_trip_seconds": peer.map(|peer| peer.round_trips.last.as_secs_f64()),
            "connected": peer.map(|peer| peer.is_active),
        })
    };
    published.view.members().iter().map(entry).collect()
}

/// `time` and `started` are converted to Unix seconds.
fn report_json(report: &MemberReport) -> Value {
    json!({
        "committed": report.committed,
        "applied": report.applied,
        "term": report.term,
        "bytes": report.bytes,
        "bytes_in_use": report.bytes_in_use,
        "quota_bytes": report.quota_bytes,
        "calls": report.calls,
        "requests_applied": report.requests_applied,
        "writes_applied": report.writes_applied,
        "time": report.time as f64 / 1e9,
        "started": report.started / 1_000_000_000,
        "version": report.version,
        "disk_full": report.is_disk_full,
        "has_leader": report.leader != 0,
        "damaged": !report.damage.is_empty(),
        "upkeep": report.upkeep.as_ref().map(upkeep_json),
        "operations": report.operations.iter().map(operation_json).collect::<Value>(),
    })
}

fn operation_json(operation: &Operation) -> Value {
    json!({
        "kind": operation.kind,
        "peer": (operation.peer != 0).then(|| MemberId(operation.peer).to_string()),
        "phase": operation.phase,
        "done_bytes": operation.done_bytes,
        "total_bytes": operation.total_bytes,
        "bytes_per_second": operation.bytes_per_second,
        "remaining_seconds": operation.remaining_seconds,
    })
}

fn upkeep_json(report: &UpkeepReport) -> Value {
    json!({
        "scrubbing": report.is_scrubbing,
        "scrubbed": report.scrubbed,
        "repaired": report.repaired,
        "has_archive": report.has_archive,
        "archive_failing": report.is_archive_failing,
        "archived_revision": report.archived_revision,
        "archive_age": report.archive_age,
        "caught_up": report.caught_up,
    })
}

/// `AlarmType::None` selects every kind of alarm.
fn alarms_json<N: StateAccess>(node: &N) -> Value {
    let alarms = node.published().view.alarms(AlarmType::None);
    let entry = |alarm: &AlarmMember| {
        let member = MemberId(alarm.member_id).to_string();
        json!({"member": member, "alarm": alarm.alarm().as_str_name()})
    };
    alarms.iter().map(entry).collect()
}

/// Prefixes are in base64, because keys may contain any bytes.
fn busiest_json(data: &ConsoleData, reports: &[Reported]) -> Value {
    data.member_reports.request_load();
    let load = cluster_load(reports);
    let rows = |rows: &[LoadRow], field: &str, name: fn(&[u8]) -> String| -> Value {
        let entry = |row: &LoadRow| {
            json!({
                field: name(&row.name),
                "rate": row.requests,
                "bytes": row.received_bytes + row.sent_bytes,
                "errors": row.errors,
                "watchers": row.watchers.round(),
                "weight": weight(row),
            })
        };
        rows.iter().take(SHOWN_NAMES_MAX).map(entry).collect()
    };
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    json!({
        "prefixes": rows(&load.prefixes, "prefix", |name| BASE64.encode(name)),
        "users": rows(&load.users, "user", text),
        "clients": rows(&load.clients, "address", text),
    })
}

/// The text of `/metrics` without its comments and its `grpc_` series of value 0, which leaves
/// about a tenth.
fn shorten_metrics(metrics: &str) -> String {
    let is_shown =
        |line: &&str| !(line.starts_with('#') || line.starts_with("grpc_") && line.ends_with(" 0"));
    metrics.lines().filter(is_shown).flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_out_comments_and_idle_methods() {
        let metrics = "# HELP a\na 0\ngrpc_x{m=\"Put\"} 0\ngrpc_x{m=\"Range\"} 10\n";
        assert_eq!(shorten_metrics(metrics), "a 0\ngrpc_x{m=\"Range\"} 10\n");
    }
}
