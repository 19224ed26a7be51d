//! The gateway's routes, without their prefix `/v3/`.

use bytes::Bytes;
use urd_proto::{etcdserverpb as pb, v3electionpb, v3lockpb};

use super::json;
use crate::Method;
use crate::status::Status;

pub(super) struct GatewayRoute {
    pub(super) method: Method,
    /// Converts a response from protobuf, and appends the JSON to the buffer.
    pub(super) write_response: fn(Bytes, &mut Vec<u8>) -> Result<(), Status>,
}

macro_rules! routes {
    ($($path:literal $(| $alias:literal)? $method:ident $response:ty)+) => {
        /// `path` is, for example, `kv/put`.
        pub(super) fn find(path: &str) -> Option<&'static GatewayRoute> {
            Some(match path {
                $($path $(| $alias)? => const {
                    &GatewayRoute { method: Method::$method, write_response: json::write_response::<$response> }
                },)+
                _ => return None,
            })
        }

        /// All paths of the gateway, without `/v3/`.
        #[cfg(test)]
        pub(super) const PATHS: &[&str] = &[$($path, $($alias,)?)+];
    };
}

routes! {
    "kv/range" Range pb::RangeResponse
    "kv/put" Put pb::PutResponse
    "kv/deleterange" DeleteRange pb::DeleteRangeResponse
    "kv/txn" Txn pb::TxnResponse
    "kv/compaction" Compact pb::CompactionResponse
    "watch" Watch pb::WatchResponse
    "lease/grant" LeaseGrant pb::LeaseGrantResponse
    "lease/revoke" | "kv/lease/revoke" LeaseRevoke pb::LeaseRevokeResponse
    "lease/keepalive" LeaseKeepAlive pb::LeaseKeepAliveResponse
    "lease/timetolive" | "kv/lease/timetolive" LeaseTimeToLive pb::LeaseTimeToLiveResponse
    "lease/leases" | "kv/lease/leases" LeaseLeases pb::LeaseLeasesResponse
    "cluster/member/add" MemberAdd pb::MemberAddResponse
    "cluster/member/remove" MemberRemove pb::MemberRemoveResponse
    "cluster/member/update" MemberUpdate pb::MemberUpdateResponse
    "cluster/member/list" MemberList pb::MemberListResponse
    "cluster/member/promote" MemberPromote pb::MemberPromoteResponse
    "maintenance/alarm" Alarm pb::AlarmResponse
    "maintenance/status" Status pb::StatusResponse
    "maintenance/defragment" Defragment pb::DefragmentResponse
    "maintenance/hash" Hash pb::HashResponse
    "maintenance/hashkv" HashKv pb::HashKvResponse
    "maintenance/downgrade" Downgrade pb::DowngradeResponse
    "maintenance/snapshot" Snapshot pb::SnapshotResponse
    "maintenance/transfer-leadership" MoveLeader pb::MoveLeaderResponse
    "auth/enable" AuthEnable pb::AuthEnableResponse
    "auth/disable" AuthDisable pb::AuthDisableResponse
    "auth/status" AuthStatus pb::AuthStatusResponse
    "auth/authenticate" Authenticate pb::AuthenticateResponse
    "auth/user/add" AuthUserAdd pb::AuthUserAddResponse
    "auth/user/get" AuthUserGet pb::AuthUserGetResponse
    "auth/user/list" AuthUserList pb::AuthUserListResponse
    "auth/user/delete" AuthUserDelete pb::AuthUserDeleteResponse
    "auth/user/changepw" AuthUserChangePassword pb::AuthUserChangePasswordResponse
    "auth/user/grant" AuthUserGrantRole pb::AuthUserGrantRoleResponse
    "auth/user/revoke" AuthUserRevokeRole pb::AuthUserRevokeRoleResponse
    "auth/role/add" AuthRoleAdd pb::AuthRoleAddResponse
    "auth/role/get" AuthRoleGet pb::AuthRoleGetResponse
    "auth/role/list" AuthRoleList pb::AuthRoleListResponse
    "auth/role/delete" AuthRoleDelete pb::AuthRoleDeleteResponse
    "auth/role/grant" AuthRoleGrantPermission pb::AuthRoleGrantPermissionResponse
    "auth/role/revoke" AuthRoleRevokePermission pb::AuthRoleRevokePermissionResponse
    "lock/lock" Lock v3lockpb::LockResponse
    "lock/unlock" Unlock v3lockpb::UnlockResponse
    "election/campaign" Campaign v3electionpb::CampaignResponse
    "election/proclaim" Proclaim v3electionpb::ProclaimResponse
    "election/leader" Leader v3electionpb::LeaderResponse
    "election/observe" Observe v3electionpb::LeaderResponse
    "election/resign" Resign v3electionpb::ResignResponse
}
