//! `Maintenance.Downgrade`: announces that the cluster will go back to the previous minor version
//! of etcd.
//!
//! While a downgrade is enabled, `Status`, `/version` and the metrics report its target as the
//! version of the cluster and its storage. Nothing else changes: all members of Urd have the same
//! version of etcd's API. A downgrade lasts until it is canceled, and Urd's [cluster
//! version](urd_base::version) never decreases.

use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use urd_base::error::Rejected;
use urd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use urd_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use urd_rpc::encoded::Encoded;
use urd_rpc::reply::Reply;
use urd_rpc::status::{Code, DOWNGRADE_TARGET, DOWNGRADE_VERSION_FORMAT, Status};
use urd_store::command::{CommandKind, Downgrade};

use super::answers::{CallPlan, plan_in_task};
use super::requests::decode;
use crate::node::{LogAccess, linearizable};

pub fn downgrade<N: LogAccess>(node: &Rc<N>, message: Bytes, reply: Box<dyn Reply>) {
    plan_in_task(node, reply, async move |node, _| plan_downgrade(node, decode(&message)?).await);
}

/// Checks a request against the cluster's newest version and downgrade, and decides whether it
/// needs an entry.
async fn plan_downgrade<N: LogAccess>(
    node: &Rc<N>,
    request: DowngradeRequest,
) -> Result<CallPlan, Status> {
    let action = DowngradeAction::try_from(request.action)
        .map_err(|_| Status::new(Code::Unknown, "etcdserver: unknown method"))?;
    let requested = match action {
        DowngradeAction::Cancel => None,
        _ => Some(parse_version(&request.version).ok_or(DOWNGRADE_VERSION_FORMAT)?),
    };
    linearizable(node).await?;
    let published = node.published();
    let members = published.view.members();
    let (major, minor) = parse_version(members.etcd_version()).ok_or(DOWNGRADE_VERSION_FORMAT)?;
    let cluster_version = format!("{major}.{minor}");
    let previous_minor = minor - 1;
    let is_enabled = members.downgrade().is_some();
    let target = match requested {
        // An entry with an empty target cancels the downgrade.
        None if is_enabled => String::new(),
        Some(requested) if requested != (major, previous_minor) => return Err(DOWNGRADE_TARGET),
        Some(_) if is_enabled => return Err(Rejected::DowngradeInProgress.into()),
        Some(_) if action == DowngradeAction::Enable => format!("{major}.{previous_minor}.0"),
        // A validation needs no entry. As in etcd, it is no error to cancel while no downgrade is
        // enabled.
        Some(_) | None => {
            let response = DowngradeResponse {
                header: Some(node.header(&published)),
                version: cluster_version,
            };
            return Ok(CallPlan::Respond(Encoded::new(&response)));
        }
    };
    let change = Downgrade { target, version: cluster_version };
    Ok(CallPlan::Propose(CommandKind::Downgrade, change.encode_to_vec().into()))
}

/// The major and the minor number of a version such as `3.6`, `3.6.1` or `3.6.0-rc.1+build`. `None`
/// if it is malformed.
fn parse_version(text: &str) -> Option<(i64, i64)> {
    let (version, metadata) = text.split_once('+').unwrap_or((text, ""));
    let (version, pre_release) = version.split_once('-').unwrap_or((version, ""));
    let is_identifier = |part: &str| {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        !part.is_empty() && part.bytes().all(is_valid)
    };
    let are_identifiers = |text: &str| text.is_empty() || text.split('.').all(is_identifier);
    let numbers: Option<Vec<i64>> = version.split('.').map(|part| part.parse().ok()).collect();
    match numbers?[..] {
        // A version without a patch number is valid only if it has no suffix such as `-rc.1`.
        [major, minor] if version == text => Some((major, minor)),
        [major, minor, _] if are_identifiers(metadata) && are_identifiers(pre_release) => {
            Some((major, minor))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_versions_as_etcd_does() {
        for text in ["3.6", "3.6.0", "3.6.11", "3.6.0-rc.1", "3.6.0-rc.1+build.5", "3.6.0-"] {
            assert_eq!(parse_version(text), Some((3, 6)), "{text}");
        }
        let others =
            ["", "3", "v3.6", "3.6.", "3.6.0.1", "3.x", "3.6-rc", "3.6.0-a..b", "3.6 ", "+3.6.0"];
        for text in others {
            assert_eq!(parse_version(text), None, "{text}");
        }
    }
}
