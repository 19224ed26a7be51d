//! Health checks: `/health`, and the named checks of `/livez` and `/readyz`.
//!
//! Each named check also has a path, as in Kubernetes. `/readyz` has a check that etcd does not
//! have: `disk_space`. A member with a full disk serves reads, so it stays ready, as with etcd's
//! NOSPACE alarm. `/readyz?verbose` shows the check when it fails, and `/readyz/disk_space` fails
//! then.
//!
//! A member without a complete copy of the etcd that it follows refuses all reads. It is alive, but
//! neither ready nor healthy.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use urd_proto::etcdserverpb::AlarmType;
use urd_rpc::responses::{TEXT, text, with_type};

use crate::node::{ApiMeasurement, HostUpkeep, LogAccess, MaintenanceAccess, linearizable};
use crate::required_auth;
use crate::v3::migration;

/// How long a shard may stall before the member is no longer ready, and no longer alive.
const STALL_WHILE_READY_MAX: Duration = Duration::from_secs(2);
const STALL_WHILE_ALIVE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    DiskSpace,
    LinearizableRead,
    NonLearner,
    /// The liveness check, which passes if all shards run. As in etcd, its name is
    /// `serializable_read`.
    Responsive,
    SerializableRead,
}

impl Check {
    /// The checks of `/livez`. A restart may help if one fails.
    const LIVE: &'static [Self] = &[Self::Responsive];
    /// The checks of `/readyz`. If one fails, clients should use another member.
    const READY: &'static [Self] = &[
        Self::DataCorruption,
        Self::DiskSpace,
        Self::LinearizableRead,
        Self::NonLearner,
        Self::SerializableRead,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::DiskSpace => "disk_space",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::Responsive | Self::SerializableRead => "serializable_read",
        }
    }

    /// The error is the reason shown in the probe's response.
    async fn run<N: LogAccess + MaintenanceAccess>(self, node: &Rc<N>) -> Result<(), String> {
        let limits = &node.state().limits;
        let serving = node.published().serving;
        match self {
            Self::DataCorruption => match node.published().view.alarms(AlarmType::Corrupt)[..] {
                [] => fail_if_some(damage_reason(&**node)),
                _ => Err("alarm activated: CORRUPT".to_owned()),
            },
            Self::DiskSpace if node.published().is_disk_full => {
                Err("the disk is full: writes are refused, reads go on".to_owned())
            }
            // An arbiter is usually far away. Like a learner, it must not get a load balancer's
            // traffic.
            Self::NonLearner if limits.is_arbiter => fail(ARBITER),
            Self::NonLearner if node.is_learner() && !limits.learner_serves_clients => {
                Err("not supported for learner".to_owned())
            }
            Self::Responsive if node.upkeep().longest_stop() > STALL_WHILE_ALIVE_MAX => {
                fail(SHARD_STALLED)
            }
            Self::LinearizableRead if node.upkeep().longest_stop() > STALL_WHILE_READY_MAX => {
                fail(SHARD_STALLED)
            }
            Self::DiskSpace | Self::NonLearner | Self::Responsive => Ok(()),
            Self::SerializableRead | Self::LinearizableRead if serving.has_yielded() => {
                fail(&serving.to_string())
            }
            // A starting member is exempt, because some manifests use `/health?serializable=true`
            // as their liveness probe.
            Self::SerializableRead | Self::LinearizableRead
                if required_auth::is_unmet(&**node) && !serving.is_starting() =>
            {
                fail(required_auth::REASON)
            }
            Self::SerializableRead => fail_if_some(migration::why_incomplete(&**node)),
            Self::LinearizableRead if serving.is_starting() => Err(format!(
                "{STARTING} ({serving}){}",
                super::etcd_peers::hint_if_peer_runs_etcd()
            )),
            Self::LinearizableRead if node.published().sheds_clients => fail(SHEDS_CLIENTS),
            // Without a leader or a quorum, this check fails when its linearizable read times out.
            Self::LinearizableRead => {
                fail_if_some(migration::why_incomplete(&**node))?;
                linearizable(node).await.map_err(|error| format!("etcdserver: {error}"))?;
                fail_if_some(migration::why_reads_blocked(node).await)
            }
        }
    }
}

/// The error text if a scrub has found damage. It names no file, since the endpoint needs no
/// credentials.
fn damage_reason(node: &impl LogAccess) -> Option<&'static str> {
    node.state().scrubs.get().damage.map(|_| "this member's files are damaged")
}

fn fail_if_some(obstacle: Option<&str>) -> Result<(), String> {
    obstacle.map_or(Ok(()), fail)
}

/// Fails a health check for a reason that etcd does not have.
fn fail(reason: &str) -> Result<(), String> {
    Err(format!("urd: {reason}"))
}

/// The checks of `/livez` or `/readyz`.
pub(super) struct HealthChecks {
    endpoint: &'static str,
    chosen: Vec<Check>,
    /// The request's path names a single check, as in `/readyz/disk_space`.
    is_single_check: bool,
}

impl HealthChecks {
    /// The checks that a path selects: all of `/livez` or `/readyz`, or one, as in
    /// `/readyz/disk_space`. Otherwise `None`.
    pub(super) fn parse(path: &str) -> Option<Self> {
        let (endpoint, checks, rest) =
            match (path.strip_prefix("/livez"), path.strip_prefix("/readyz")) {
                (Some(rest), _) => ("livez", Check::LIVE, rest),
                (_, Some(rest)) => ("readyz", Check::READY, rest),
                (None, None) => return None,
            };
        if rest.is_empty() {
            return Some(Self { endpoint, chosen: checks.to_vec(), is_single_check: false });
        }
        let name = rest.strip_prefix('/')?;
        let check = checks.iter().find(|check| check.name() == name)?;
        Some(Self { endpoint, chosen: vec![*check], is_single_check: true })
    }

    /// The query parameter `exclude` skips checks, unless the path names a single one.
    pub(super) async fn run<N: LogAccess + MaintenanceAccess>(
        self,
        node: &Rc<N>,
        parameters: &HealthQuery<'_>,
    ) -> Response<Bytes> {
        let Self { endpoint, chosen, is_single_check } = self;
        let mut report = String::new();
        let mut healthy = true;
        for check in chosen {
            if !is_single_check && parameters.values("exclude").any(|name| name == check.name()) {
                continue;
            }
            let outcome = check.run(node).await;
            node.upkeep().measure(ApiMeasurement::HealthCheck {
                endpoint,
                check: check.name(),
                passes: outcome.is_ok(),
            });
            let is_only_reported = check == Check::DiskSpace && !is_single_check;
            match outcome {
                Ok(()) if is_only_reported => {}
                Ok(()) => report += &format!("[+]{} ok\n", check.name()),
                Err(error) => {
                    healthy &= is_only_reported;
                    report += &format!("[-]{} failed: {error}\n", check.name());
                }
            }
        }
        if !healthy {
            return text(StatusCode::SERVICE_UNAVAILABLE, report + "\n");
        }
        let details = if parameters.has("verbose") { report } else { String::new() };
        text(StatusCode::OK, details + "ok\n")
    }
}

/// A query string. The values are names of checks and alarms, which are never escaped.
pub(super) struct HealthQuery<'a>(pub(super) &'a str);

impl HealthQuery<'_> {
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.split('&').filter_map(move |pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (key == name).then_some(value)
        })
    }

    fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }
}

/// `/health`: whether a leader is known and a linearizable read works. With `serializable=true`, no
/// leader is needed. The parameter `exclude` names alarms to ignore.
pub(super) async fn health<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    parameters: &HealthQuery<'_>,
) -> Response<Bytes> {
    let fault = find_fault(node, parameters).await;
    let healthy = fault.is_none();
    node.upkeep().measure(ApiMeasurement::HealthCheck {
        endpoint: "health",
        check: "",
        passes: healthy,
    });
    let reason = fault.unwrap_or_default();
    // The JSON is formatted by hand, so that its fields have the same order as in etcd.
    let body = format!("{{\"health\":\"{healthy}\",\"reason\":{}}}", serde_json::json!(reason));
    if healthy {
        with_type(StatusCode::OK, TEXT, body)
    } else {
        text(StatusCode::SERVICE_UNAVAILABLE, body + "\n")
    }
}

/// The reason why a member is not healthy, as etcd words it. `None` if it is healthy.
async fn find_fault<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    parameters: &HealthQuery<'_>,
) -> Option<String> {
    let published = node.published();
    let alarms = published.view.alarms(AlarmType::None);
    let mut raised = alarms.iter().map(|alarm| alarm.alarm().as_str_name());
    let alarm = raised.find(|name| parameters.values("exclude").all(|excluded| excluded != *name));
    if let Some(alarm) = alarm {
        return Some(format!("ALARM {alarm}"));
    }
    let check = match parameters.values("serializable").next() {
        Some("true") => Check::SerializableRead,
        _ if published.serving.has_yielded() => Check::LinearizableRead,
        _ if damage_reason(&**node).is_some() => return Some("DAMAGED FILES".to_owned()),
        _ if published.leader.is_none() => return Some("RAFT NO LEADER".to_owned()),
        _ => Check::LinearizableRead,
    };
    check.run(node).await.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// The reason in a failed probe of a member that does not accept clients yet.
pub const STARTING: &str = "the member is starting";
const SHEDS_CLIENTS: &str =
    "this member cannot keep up with the cluster, and sends its clients to the others";
const SHARD_STALLED: &str = "a shard of this member does not run: it may wait for the disk";
const ARBITER: &str = "an arbiter takes no traffic from load balancers";
