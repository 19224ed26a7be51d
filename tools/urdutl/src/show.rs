//! Formats requests as one line of text, with sizes in place of values. A new kind of request gets
//! its arm in [`command_text`].

use urd_base::ids::LeaseId;
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use urd_store::auth;
use urd_store::command::Command;
use urd_store::migration::{self, Step};
use urd_store::v2;

/// A key in quotes, with escapes.
pub(crate) fn quoted_key(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
}

pub(crate) fn command_text(request: &Command) -> String {
    match request {
        Command::CompressedPut(_) | Command::CompressedTxn(_) => {
            let decompressed = request.decompressed();
            decompressed.map(|request| command_text(&request) + " compressed").unwrap_or_default()
        }
        Command::Put(request) => put_text(request),
        Command::DeleteRange(request) => delete_range_text(request),
        Command::Txn(request) => txn_text(request),
        Command::Compaction(request) => {
            let physical = if request.physical { " physical" } else { "" };
            format!("compaction revision={}{physical}", request.revision)
        }
        Command::LeaseGrant(request) => {
            format!("lease grant id={} ttl={}", LeaseId(request.id), request.ttl)
        }
        Command::LeaseRevoke(request) => format!("lease revoke id={}", LeaseId(request.id)),
        Command::LeaseCheckpoints(request) => {
            let remaining_ttls = request
                .checkpoints
                .iter()
                .map(|it| format!("{}:{}", LeaseId(it.id), it.remaining_ttl));
            let remaining_ttls = remaining_ttls.collect::<Vec<_>>().join(" ");
            format!("lease checkpoints as_of={} remaining=[{remaining_ttls}]", request.as_of)
        }
        Command::LeaseExpiry(request) => {
            let ids = request.leases.iter().map(|id| LeaseId(*id).to_string()).collect::<Vec<_>>();
            format!("lease expiry as_of={} ids=[{}]", request.as_of, ids.join(" "))
        }
        Command::Alarm(request) => {
            let action = request.action().as_str_name();
            let alarm = request.alarm().as_str_name();
            format!("alarm {} {alarm} member={:x}", action.to_lowercase(), request.member_id)
        }
        Command::MemberAdd(request) => {
            let learner = if request.is_learner { " learner" } else { "" };
            format!("member add id={:x} peers={:?}{learner}", request.id, request.peer_urls)
        }
        Command::MemberRemove(request) => format!("member remove id={:x}", request.id),
        Command::MemberPromote(request) => format!("member promote id={:x}", request.id),
        Command::MemberUpdate(request) => {
            format!("member update id={:x} peers={:?}", request.id, request.peer_urls)
        }
        Command::MemberPublish(published) => format!(
            "member publish id={:x} name={:?} clients={:?}",
            published.id, published.name, published.client_urls
        ),
        Command::V2(request) => v2_text(request),
        Command::V2Expiry(request) => {
            format!("v2 expiry cutoff={} nodes_max={}", request.cutoff, request.nodes_max)
        }
        Command::ClusterVersion(request) => format!("cluster version {}", request.version()),
        Command::Identify(request) if request.passes_gap => "pass gap".to_owned(),
        Command::Identify(request) => {
            let history = request.next_history().map(|history| format!(" {history}"));
            let directory_ids =
                request.directory_ids().map(|(member, disk)| format!(" disk {member}={disk}"));
            let nonce = request.nonce.map(|nonce| format!(" mark {:016x}", nonce.number));
            format!(
                "identify{}",
                history.into_iter().chain(nonce).chain(directory_ids).collect::<String>()
            )
        }
        Command::Downgrade(request) if request.target.is_empty() => "downgrade cancel".to_owned(),
        Command::Downgrade(request) => format!("downgrade to={:?}", request.target),
        Command::Auth(request) => auth_text(request),
        Command::Migration(request) => migration_text(request),
    }
}

/// Omits the keys, because there are many.
fn migration_text(request: &migration::MigrationRequest) -> String {
    let Some(step) = &request.step else { return "copy nothing".to_owned() };
    match step {
        Step::Begin(request) => format!("copy begin cluster={:x}", request.cluster_id),
        Step::Snapshot(request) => {
            format!("copy snapshot revision={} compacted={}", request.revision, request.compacted)
        }
        Step::Changes(request) => {
            let last_revision =
                request.changes.last().map_or(request.after, |change| change.revision);
            let more = if request.has_more { " has_more" } else { "" };
            let after_revision = request.after;
            let changes = request.changes.len();
            format!(
                "copy changes={changes} after={after_revision} to={last_revision} part={}{more}",
                request.part
            )
        }
        Step::Copied(_) => "copy end of snapshot".to_owned(),
        Step::Leases(request) => {
            format!("copy leases set={} gone={}", request.set.len(), request.gone.len())
        }
        Step::Users(request) => {
            format!("copy users={} roles={}", request.users.len(), request.roles.len())
        }
        Step::Compaction(request) => format!("copy compaction revision={}", request.revision),
        Step::Clear(request) => {
            format!("copy clear up_to={} is_last={}", request.up_to, request.is_last)
        }
        Step::SetPhase(request) => format!("copy phase {:?}", request.phase()),
        Step::SwitchOwner(owner) => format!("copy switch owner={owner:x}"),
        Step::Diverged(divergence) => format!("copy divergence={divergence}"),
        Step::Stage(staged) => {
            let step = staged.request.as_deref().map(migration_text).unwrap_or_default();
            format!("{step} staged={} replaces={}", staged.number, staged.replaces)
        }
        Step::Install(number) => format!("copy install staged={number}"),
        Step::Gaps(gaps) => format!("copy gaps source_revision={}", gaps.source_revision),
        Step::Settled(_) => "copy settled".to_owned(),
        Step::Finish(request) => format!("copy finish revision={}", request.revision),
        Step::Failover(request) => {
            format!("copy failover revision={} raised={}", request.revision, request.raised)
        }
        Step::Source(request) => {
            let history = request.history().map(|history| history.to_string()).unwrap_or_default();
            format!("copy source {history} index={}", request.index())
        }
        Step::Succession(request) => {
            // A take-over is a `Finish` or `Failover` step together with a new timeline.
            let end =
                migration_text(&migration::MigrationRequest { step: request.end.map(Step::from) });
            format!("{end} timeline={:016x}", request.timeline)
        }
        Step::Release(request) => {
            format!("copy release leases={} ends_hold={}", request.leases.len(), request.ends_hold)
        }
    }
}

/// Omits password hashes and tokens.
fn auth_text(request: &auth::AuthRequest) -> String {
    use auth::AuthRequest;
    match request {
        AuthRequest::Enable(_) => "auth enable".to_owned(),
        AuthRequest::Disable(_) => "auth disable".to_owned(),
        AuthRequest::Authenticate(request) => format!("login user={:?}", request.user),
        AuthRequest::UserAdd(request) => format!("user add {:?}", request.name),
        AuthRequest::UserDelete(request) => format!("user delete {:?}", request.name),
        AuthRequest::UserChangePassword(request) => format!("user passwd {:?}", request.name),
        AuthRequest::UserGrantRole(request) => {
            format!("user grant-role {:?} role={:?}", request.user, request.role)
        }
        AuthRequest::UserRevokeRole(request) => {
            format!("user revoke-role {:?} role={:?}", request.name, request.role)
        }
        AuthRequest::RoleAdd(request) => format!("role add {:?}", request.name),
        AuthRequest::RoleDelete(request) => format!("role delete {:?}", request.role),
        AuthRequest::RoleGrantPermission(request) => {
            let permission = request.perm.as_ref().map_or(String::new(), |permission| {
                let kind = permission.perm_type().as_str_name().to_lowercase();
                format!(" {kind} {}", key_range_text(&permission.key, &permission.range_end))
            });
            format!("role grant-permission {:?}{permission}", request.name)
        }
        AuthRequest::RoleRevokePermission(request) => {
            let keys = key_range_text(&request.key, &request.range_end);
            format!("role revoke-permission {:?} {keys}", request.role)
        }
    }
}

fn v2_text(request: &v2::V2Request) -> String {
    let mut line = format!("v2 {:?} path={:?}", request.action(), request.path);
    // Deletions, refreshes and directories have no value.
    if request.may_grow() && !request.dir {
        line += &format!(" value={} bytes", request.value.len());
    }
    for (is_set, word) in
        [(request.dir, "dir"), (request.recursive, "recursive"), (request.refresh, "refresh")]
    {
        if is_set {
            line += &format!(" {word}");
        }
    }
    if !request.prev_value.is_empty() {
        line += &format!(" prev_value={} bytes", request.prev_value.len());
    }
    if request.prev_index != 0 {
        line += &format!(" prev_index={}", request.prev_index);
    }
    if let Some(expiration) = request.expiration {
        line += &format!(" expiration={expiration}");
    }
    line
}

fn put_text(request: &PutRequest) -> String {
    let mut line = format!("put key={}", quoted_key(&request.key));
    if request.ignore_value {
        line += " ignore_value";
    } else {
        line += &format!(" value={} bytes", request.value.len());
    }
    if request.ignore_lease {
        line += " ignore_lease";
    } else if request.lease != 0 {
        line += &format!(" lease={}", LeaseId(request.lease));
    }
    line
}

fn delete_range_text(request: &DeleteRangeRequest) -> String {
    format!("delete range {}", key_range_text(&request.key, &request.range_end))
}

fn range_text(request: &RangeRequest) -> String {
    format!("range {}", key_range_text(&request.key, &request.range_end))
}

fn key_range_text(first: &[u8], end: &[u8]) -> String {
    let end = if end.is_empty() { String::new() } else { format!(" end={}", quoted_key(end)) };
    format!("key={}{end}", quoted_key(first))
}

fn txn_text(request: &TxnRequest) -> String {
    let compares = request.compare.len();
    let success = operations_text(&request.success);
    format!("txn compares={compares} then=[{success}] else=[{}]", operations_text(&request.failure))
}

fn operations_text(operations: &[RequestOp]) -> String {
    let shown = operations.iter().map(|operation| match &operation.request {
        Some(Request::RequestRange(request)) => range_text(request),
        Some(Request::RequestPut(request)) => put_text(request),
        Some(Request::RequestDeleteRange(request)) => delete_range_text(request),
        Some(Request::RequestTxn(request)) => txn_text(request),
        None => "nothing".to_owned(),
    });
    shown.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use urd_proto::etcdserverpb::{
        CompactionRequest, Compare, LeaseCheckpoint, LeaseGrantRequest, LeaseRevokeRequest,
    };
    use urd_store::command::{LeaseCheckpoints, LeaseExpiry};

    use super::*;

    fn put_request() -> PutRequest {
        let key = Bytes::from_static(b"a\0\"");
        let value = Bytes::from_static(b"12345");
        PutRequest { key, value, lease: 255, ..PutRequest::default() }
    }

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    #[test]
    fn requests_are_one_line() {
        let put = command_text(&Command::Put(put_request()));
        assert_eq!(put, r#"put key="a\x00\"" value=5 bytes lease=ff"#);
        let ignoring = PutRequest { ignore_value: true, ignore_lease: true, ..put_request() };
        let ignoring = command_text(&Command::Put(ignoring));
        assert_eq!(ignoring, r#"put key="a\x00\"" ignore_value ignore_lease"#);
        let compaction = CompactionRequest { revision: 7, physical: true };
        assert_eq!(
            command_text(&Command::Compaction(compaction)),
            "compaction revision=7 physical"
        );
    }

    #[test]
    fn leases_are_named_by_their_ids() {
        let grant = LeaseGrantRequest { id: 255, ttl: 60 };
        assert_eq!(command_text(&Command::LeaseGrant(grant)), "lease grant id=ff ttl=60");
        let revoke = LeaseRevokeRequest { id: 255 };
        assert_eq!(command_text(&Command::LeaseRevoke(revoke)), "lease revoke id=ff");
        let checkpoints = vec![LeaseCheckpoint { id: 255, remaining_ttl: 7 }];
        let checkpoints = Command::LeaseCheckpoints(LeaseCheckpoints { as_of: 3, checkpoints });
        assert_eq!(command_text(&checkpoints), "lease checkpoints as_of=3 remaining=[ff:7]");
        let expiry = Command::LeaseExpiry(LeaseExpiry { as_of: 3, leases: vec![255, 16] });
        assert_eq!(command_text(&expiry), "lease expiry as_of=3 ids=[ff 10]");
    }

    #[test]
    fn transaction_shows_its_shape() {
        let key = Bytes::from_static(b"k");
        let range_end = Bytes::from_static(b"l");
        let delete = DeleteRangeRequest { key: key.clone(), range_end, prev_kv: true };
        let range = RangeRequest { key, ..RangeRequest::default() };
        let inner =
            TxnRequest { success: vec![op(Request::RequestRange(range))], ..TxnRequest::default() };
        let request = TxnRequest {
            compare: vec![Compare::default()],
            success: vec![op(Request::RequestDeleteRange(delete)), op(Request::RequestTxn(inner))],
            failure: vec![RequestOp::default()],
        };
        let expected = r#"txn compares=1 then=[delete range key="k" end="l"; txn compares=0 then=[range key="k"] else=[]] else=[nothing]"#;
        assert_eq!(command_text(&Command::Txn(request)), expected);
    }
}
