//! `PUT /config/local/log` changes the log level until the process ends. etcd has this path up to
//! 3.4.
//!
//! While authentication is enabled, only `root` may do so. `Authorization` has a token of v3, or a
//! password if only v2's authentication is enabled.

use std::rc::Rc;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use serde_json::Value;
use urd_rpc::Status;
use urd_rpc::call::ClientInfo;
use urd_rpc::responses::{method_not_allowed, text, with_status};

use super::user::{CallerRank, rank_by_local_state};
use crate::node::{HostUpkeep, LogAccess, MaintenanceAccess, linearizable};
use crate::{required_auth, v2};

pub(super) const PATH: &str = "/config/local/log";

pub(super) async fn serve<N: LogAccess + MaintenanceAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
) -> Response<Bytes> {
    if request.method() != Method::PUT {
        return method_not_allowed("PUT");
    }
    match is_root(node, client, request).await {
        Ok(true) => {}
        Ok(false) => return text(StatusCode::UNAUTHORIZED, "only root may change the log level\n"),
        Err(status) => {
            return text(StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message));
        }
    }
    let Some(level) = requested_level(request.body()) else {
        return text(StatusCode::BAD_REQUEST, "the body must be like {\"Level\":\"DEBUG\"}\n");
    };
    match node.upkeep().set_log_level(&level) {
        Ok(()) => {
            tracing::info!(to = level, "the level of this log was changed");
            with_status(StatusCode::NO_CONTENT)
        }
        Err(reason) => text(StatusCode::BAD_REQUEST, reason + "\n"),
    }
}

async fn is_root<N: LogAccess>(
    node: &Rc<N>,
    client: &ClientInfo,
    request: &Request<Bytes>,
) -> Result<bool, Status> {
    if required_auth::awaits_users(&**node) {
        return Ok(false);
    }
    if !node.is_auth_enabled() {
        return v2::is_root(node, client, request).await;
    }
    let is_root = || rank_by_local_state(&**node, request) == CallerRank::Root;
    // A new token may not have reached this shard yet, so catch up and check again.
    Ok(is_root() || (linearizable(node).await.is_ok() && is_root()))
}

/// The field `level` of a JSON body, translated to Urd's names of log levels. `None` if the body
/// has no such string.
fn requested_level(body: &[u8]) -> Option<String> {
    urd_rpc::body::check_json_value_count(body).ok()?;
    let body: Value = serde_json::from_slice(body).ok()?;
    let mut fields = body.as_object()?.iter();
    let (_, level) = fields.find(|(name, _)| name.eq_ignore_ascii_case("level"))?;
    let level = level.as_str()?.to_ascii_lowercase();
    Some(match &*level {
        "critical" => "error".to_owned(),
        "warning" => "warn".to_owned(),
        "notice" => "info".to_owned(),
        "trace" => "debug".to_owned(),
        _ => level,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_bodies_as_etcd_does() {
        for (body, expected) in [
            (r#"{"Level":"DEBUG"}"#, Some("debug")),
            (r#"{"level":"WARNING", "x": 1}"#, Some("warn")),
            (r#"{"Level":"loud"}"#, Some("loud")),
            (r#"{"Level":1}"#, None),
            ("DEBUG", None),
            ("", None),
        ] {
            assert_eq!(requested_level(body.as_bytes()).as_deref(), expected, "{body}");
        }
    }
}
