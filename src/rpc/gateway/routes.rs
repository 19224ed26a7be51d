//! The gateway's routes, without their prefix `/v3/`.

use urd_proto::{etcdserverpb as pb, v3electionpb, v3lockpb};

use super::json::{self, Codec};
use crate::Method;

pub(super) struct Route {
    pub(super) method: Method,
    pub(super) codec: Codec,
}

macro_rules! routes {
    ($($path:literal $(| $alias:literal)? $method:ident $request:ty => $response:ty)+) => {
        /// The gRPC method and the JSON conversions for a gateway path without its prefix `/v3/`, such as `kv/put`.
        pub(super) fn find(path: &str) -> Option<&'static Route> {
            Some(match path {
                $($path $(| $alias)? => const {
                    &Route { method: Method::$method, codec: json::codec::<$request, $response>() }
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
    "kv/range" Range pb::RangeRequest => pb::RangeResponse
    "kv/put" Put pb::PutRequest => pb::PutResponse
    "kv/deleterange" DeleteRange pb::DeleteRangeRequest => pb::DeleteRangeResponse
    "kv/txn" Txn pb::TxnRequest => pb::TxnResponse
    "kv/compaction" Compact pb::CompactionRequest => pb::CompactionResponse
    "watch" Watch pb::WatchRequest => pb::WatchResponse
    "lease/grant" LeaseGrant pb::LeaseGrantRequest => pb::LeaseGrantResponse
    "lease/revoke" | "kv/lease/revoke" LeaseRevoke
        pb::LeaseRevokeRequest => pb::LeaseRevokeResponse
    "lease/keepalive" LeaseKeepAlive pb::LeaseKeepAliveRequest => pb::LeaseKeepAliveResponse
    "lease/timetolive" | "kv/lease/timetolive" LeaseTimeToLive
        pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse
    "lease/leases" | "kv/lease/leases" LeaseLeases
        pb::LeaseLeasesRequest => pb::LeaseLeasesResponse
    "cluster/member/add" MemberAdd pb::MemberAddRequest => pb::MemberAddResponse
    "cluster/member/remove" MemberRemove pb::MemberRemoveRequest => pb::MemberRemoveResponse
    "cluster/member/update" MemberUpdate pb::MemberUpdateRequest => pb::MemberUpdateResponse
    "cluster/member/list" MemberList pb::MemberListRequest => pb::MemberListResponse
    "cluster/member/promote" MemberPromote pb::MemberPromoteRequest => pb::MemberPromoteResponse
    "maintenance/alarm" Alarm pb::AlarmRequest => pb::AlarmResponse
    "maintenance/status" Status pb::StatusRequest => pb::StatusResponse
    "maintenance/defragment" Defragment pb::DefragmentRequest => pb::DefragmentResponse
    "maintenance/hash" Hash pb::HashRequest => pb::HashResponse
    "maintenance/hashkv" HashKv pb::HashKvRequest => pb::HashKvResponse
    "maintenance/downgrade" Downgrade pb::DowngradeRequest => pb::DowngradeResponse
    "maintenance/snapshot" Snapshot pb::SnapshotRequest => pb::SnapshotResponse
    "maintenance/transfer-leadership" MoveLeader pb::MoveLeaderRequest => pb::MoveLeaderResponse
    "auth/enable" AuthEnable pb::AuthEnableRequest => pb::AuthEnableResponse
    "auth/disable" AuthDisable pb::AuthDisableRequest => pb::AuthDisableResponse
    "auth/status" AuthStatus pb::AuthStatusRequest => pb::AuthStatusResponse
    "auth/authenticate" Authenticate pb::AuthenticateRequest => pb::AuthenticateResponse
    "auth/user/add" AuthUserAdd pb::AuthUserAddRequest => pb::AuthUserAddResponse
    "auth/user/get" AuthUserGet pb::AuthUserGetRequest => pb::AuthUserGetResponse
    "auth/user/list" AuthUserList pb::AuthUserListRequest => pb::AuthUserListResponse
    "auth/user/delete" AuthUserDelete pb::AuthUserDeleteRequest => pb::AuthUserDeleteResponse
    "auth/user/changepw" AuthUserChangePassword
        pb::AuthUserChangePasswordRequest => pb::AuthUserChangePasswordResponse
    "auth/user/grant" AuthUserGrantRole
        pb::AuthUserGrantRoleRequest => pb::AuthUserGrantRoleResponse
    "auth/user/revoke" AuthUserRevokeRole
        pb::AuthUserRevokeRoleRequest => pb::AuthUserRevokeRoleResponse
    "auth/role/add" AuthRoleAdd pb::AuthRoleAddRequest => pb::AuthRoleAddResponse
    "auth/role/get" AuthRoleGet pb::AuthRoleGetRequest => pb::AuthRoleGetResponse
    "auth/role/list" AuthRoleList pb::AuthRoleListRequest => pb::AuthRoleListResponse
    "auth/role/delete" AuthRoleDelete pb::AuthRoleDeleteRequest => pb::AuthRoleDeleteResponse
    "auth/role/grant" AuthRoleGrantPermission
        pb::AuthRoleGrantPermissionRequest => pb::AuthRoleGrantPermissionResponse
    "auth/role/revoke" AuthRoleRevokePermission
        pb::AuthRoleRevokePermissionRequest => pb::AuthRoleRevokePermissionResponse
    "lock/lock" Lock v3lockpb::LockRequest => v3lockpb::LockResponse
    "lock/unlock" Unlock v3lockpb::UnlockRequest => v3lockpb::UnlockResponse
    "election/campaign" Campaign v3electionpb::CampaignRequest => v3electionpb::CampaignResponse
    "election/proclaim" Proclaim v3electionpb::ProclaimRequest => v3electionpb::ProclaimResponse
    "election/leader" Leader v3electionpb::LeaderRequest => v3electionpb::LeaderResponse
    "election/observe" Observe v3electionpb::LeaderRequest => v3electionpb::LeaderResponse
    "election/resign" Resign v3electionpb::ResignRequest => v3electionpb::ResignResponse
}
