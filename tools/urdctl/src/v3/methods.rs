//! The gRPC methods: path, message types, and whether a call changes the cluster.

use std::marker::PhantomData;

use urd_proto::{etcdserverpb as pb, urdpb};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The gRPC method only reads, or renews a lease, so a call is safe to retry.
    Read,
    /// The gRPC method changes the cluster, so a retried call may have a different result.
    Change,
}

/// A gRPC method of etcd's API, with the request type `Q` and the response type `A`.
#[derive(Debug)]
pub(crate) struct Method<Q, A> {
    pub path: &'static str,
    pub effect: Effect,
    types: PhantomData<fn(Q) -> A>,
}

const fn urd_method<Q, A>(path: &'static str, effect: Effect) -> Method<Q, A> {
    Method { path, effect, types: PhantomData }
}

pub(crate) const MIGRATION_STATUS: Method<urdpb::StatusRequest, urdpb::StatusResponse> =
    urd_method("/urdpb.Migration/Status", Effect::Read);
pub(crate) const MIGRATION_FINISH: Method<urdpb::FinishRequest, urdpb::FinishResponse> =
    urd_method("/urdpb.Migration/Finish", Effect::Change);
pub(crate) const MIGRATION_ABORT: Method<urdpb::AbortRequest, urdpb::AbortResponse> =
    urd_method("/urdpb.Migration/Abort", Effect::Change);
pub(crate) const MIGRATION_RELEASE: Method<urdpb::ReleaseRequest, urdpb::ReleaseResponse> =
    urd_method("/urdpb.Migration/Release", Effect::Change);
pub(crate) const SCRUB: Method<urdpb::ScrubRequest, urdpb::ScrubResponse> =
    urd_method("/urdpb.Repair/Scrub", Effect::Change);
pub(crate) const PROGRESS: Method<urdpb::ProgressRequest, urdpb::ProgressResponse> =
    urd_method("/urdpb.Repair/Progress", Effect::Read);
pub(crate) const USAGE: Method<urdpb::UsageRequest, urdpb::UsageResponse> =
    urd_method("/urdpb.Diagnostics/Usage", Effect::Read);
pub(crate) const LOAD: Method<urdpb::LoadRequest, urdpb::LoadResponse> =
    urd_method("/urdpb.Diagnostics/Load", Effect::Read);
pub(crate) const REPAIR_HASH_KV: Method<pb::HashKvRequest, pb::HashKvResponse> =
    urd_method("/urdpb.Repair/HashKV", Effect::Read);

macro_rules! methods {
    ($($name:ident: $service:literal / $method:literal, $request:ident -> $response:ident, $effect:ident;)*) => {
        $(pub(crate) const $name: Method<pb::$request, pb::$response> = Method {
            path: concat!("/etcdserverpb.", $service, "/", $method),
            effect: Effect::$effect,
            types: PhantomData,
        };)*
    };
}

methods! {
    RANGE: "KV" / "Range", RangeRequest -> RangeResponse, Read;
    RANGE_STREAM: "KV" / "RangeStream", RangeRequest -> RangeStreamResponse, Read;
    PUT: "KV" / "Put", PutRequest -> PutResponse, Change;
    DELETE_RANGE: "KV" / "DeleteRange", DeleteRangeRequest -> DeleteRangeResponse, Change;
    TXN: "KV" / "Txn", TxnRequest -> TxnResponse, Change;
    COMPACT: "KV" / "Compact", CompactionRequest -> CompactionResponse, Change;
    WATCH: "Watch" / "Watch", WatchRequest -> WatchResponse, Read;
    LEASE_GRANT: "Lease" / "LeaseGrant", LeaseGrantRequest -> LeaseGrantResponse, Change;
    LEASE_REVOKE: "Lease" / "LeaseRevoke", LeaseRevokeRequest -> LeaseRevokeResponse, Change;
    LEASE_KEEP_ALIVE: "Lease" / "LeaseKeepAlive", LeaseKeepAliveRequest -> LeaseKeepAliveResponse, Read;
    LEASE_TIME_TO_LIVE: "Lease" / "LeaseTimeToLive", LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse, Read;
    LEASE_LEASES: "Lease" / "LeaseLeases", LeaseLeasesRequest -> LeaseLeasesResponse, Read;
    MEMBER_ADD: "Cluster" / "MemberAdd", MemberAddRequest -> MemberAddResponse, Change;
    MEMBER_REMOVE: "Cluster" / "MemberRemove", MemberRemoveRequest -> MemberRemoveResponse, Change;
    MEMBER_UPDATE: "Cluster" / "MemberUpdate", MemberUpdateRequest -> MemberUpdateResponse, Change;
    MEMBER_PROMOTE: "Cluster" / "MemberPromote", MemberPromoteRequest -> MemberPromoteResponse, Change;
    MEMBER_LIST: "Cluster" / "MemberList", MemberListRequest -> MemberListResponse, Read;
    ALARM_CHANGE: "Maintenance" / "Alarm", AlarmRequest -> AlarmResponse, Change;
    ALARM_LIST: "Maintenance" / "Alarm", AlarmRequest -> AlarmResponse, Read;
    STATUS: "Maintenance" / "Status", StatusRequest -> StatusResponse, Read;
    DEFRAGMENT: "Maintenance" / "Defragment", DefragmentRequest -> DefragmentResponse, Change;
    HASH_KV: "Maintenance" / "HashKV", HashKvRequest -> HashKvResponse, Read;
    SNAPSHOT: "Maintenance" / "Snapshot", SnapshotRequest -> SnapshotResponse, Read;
    MOVE_LEADER: "Maintenance" / "MoveLeader", MoveLeaderRequest -> MoveLeaderResponse, Change;
    DOWNGRADE: "Maintenance" / "Downgrade", DowngradeRequest -> DowngradeResponse, Change;
    AUTH_ENABLE: "Auth" / "AuthEnable", AuthEnableRequest -> AuthEnableResponse, Change;
    AUTH_DISABLE: "Auth" / "AuthDisable", AuthDisableRequest -> AuthDisableResponse, Change;
    AUTH_STATUS: "Auth" / "AuthStatus", AuthStatusRequest -> AuthStatusResponse, Read;
    USER_ADD: "Auth" / "UserAdd", AuthUserAddRequest -> AuthUserAddResponse, Change;
    USER_GET: "Auth" / "UserGet", AuthUserGetRequest -> AuthUserGetResponse, Read;
    USER_LIST: "Auth" / "UserList", AuthUserListRequest -> AuthUserListResponse, Read;
    USER_DELETE: "Auth" / "UserDelete", AuthUserDeleteRequest -> AuthUserDeleteResponse, Change;
    USER_CHANGE_PASSWORD: "Auth" / "UserChangePassword",
        AuthUserChangePasswordRequest -> AuthUserChangePasswordResponse, Change;
    USER_GRANT_ROLE: "Auth" / "UserGrantRole", AuthUserGrantRoleRequest -> AuthUserGrantRoleResponse, Change;
    USER_REVOKE_ROLE: "Auth" / "UserRevokeRole", AuthUserRevokeRoleRequest -> AuthUserRevokeRoleResponse, Change;
    ROLE_ADD: "Auth" / "RoleAdd", AuthRoleAddRequest -> AuthRoleAddResponse, Change;
    ROLE_GET: "Auth" / "RoleGet", AuthRoleGetRequest -> AuthRoleGetResponse, Read;
    ROLE_LIST: "Auth" / "RoleList", AuthRoleListRequest -> AuthRoleListResponse, Read;
    ROLE_DELETE: "Auth" / "RoleDelete", AuthRoleDeleteRequest -> AuthRoleDeleteResponse, Change;
    ROLE_GRANT_PERMISSION: "Auth" / "RoleGrantPermission",
        AuthRoleGrantPermissionRequest -> AuthRoleGrantPermissionResponse, Change;
    ROLE_REVOKE_PERMISSION: "Auth" / "RoleRevokePermission",
        AuthRoleRevokePermissionRequest -> AuthRoleRevokePermissionResponse, Change;
}
