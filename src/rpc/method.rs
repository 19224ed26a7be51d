//! The gRPC methods, by path.

/// Which side of a call sends a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streaming {
    Unary,
    /// Only the server sends a stream.
    Answers,
    Both,
}

macro_rules! methods {
    ($($method:ident $streaming:ident $path:literal)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $(#[doc = concat!("`", $path, "`")] $method,)+
        }

        impl Method {
            /// All methods, in the order of their discriminants.
            pub const ALL: &'static [Self] = &[$(Self::$method,)+];

            /// The method of an HTTP/2 `:path`, such as `/etcdserverpb.KV/Put`.
            pub fn parse(path: &str) -> Option<Self> {
                Some(match path {
                    $($path => Self::$method,)+
                    _ => return None,
                })
            }

            /// The method's HTTP/2 `:path`, such as `/etcdserverpb.KV/Put`.
            pub const fn path(self) -> &'static str {
                match self {
                    $(Self::$method => $path,)+
                }
            }

            #[inline]
            pub const fn streaming(self) -> Streaming {
                match self {
                    $(Self::$method => Streaming::$streaming,)+
                }
            }
        }
    };
}

methods! {
    Range Unary "/etcdserverpb.KV/Range"
    RangeStream Answers "/etcdserverpb.KV/RangeStream"
    Put Unary "/etcdserverpb.KV/Put"
    DeleteRange Unary "/etcdserverpb.KV/DeleteRange"
    Txn Unary "/etcdserverpb.KV/Txn"
    Compact Unary "/etcdserverpb.KV/Compact"
    Watch Both "/etcdserverpb.Watch/Watch"
    LeaseGrant Unary "/etcdserverpb.Lease/LeaseGrant"
    LeaseRevoke Unary "/etcdserverpb.Lease/LeaseRevoke"
    LeaseKeepAlive Both "/etcdserverpb.Lease/LeaseKeepAlive"
    LeaseTimeToLive Unary "/etcdserverpb.Lease/LeaseTimeToLive"
    LeaseLeases Unary "/etcdserverpb.Lease/LeaseLeases"
    MemberAdd Unary "/etcdserverpb.Cluster/MemberAdd"
    MemberRemove Unary "/etcdserverpb.Cluster/MemberRemove"
    MemberUpdate Unary "/etcdserverpb.Cluster/MemberUpdate"
    MemberPromote Unary "/etcdserverpb.Cluster/MemberPromote"
    MemberList Unary "/etcdserverpb.Cluster/MemberList"
    Alarm Unary "/etcdserverpb.Maintenance/Alarm"
    Defragment Unary "/etcdserverpb.Maintenance/Defragment"
    Status Unary "/etcdserverpb.Maintenance/Status"
    Hash Unary "/etcdserverpb.Maintenance/Hash"
    HashKv Unary "/etcdserverpb.Maintenance/HashKV"
    Snapshot Answers "/etcdserverpb.Maintenance/Snapshot"
    MoveLeader Unary "/etcdserverpb.Maintenance/MoveLeader"
    Downgrade Unary "/etcdserverpb.Maintenance/Downgrade"
    AuthEnable Unary "/etcdserverpb.Auth/AuthEnable"
    AuthDisable Unary "/etcdserverpb.Auth/AuthDisable"
    AuthStatus Unary "/etcdserverpb.Auth/AuthStatus"
    Authenticate Unary "/etcdserverpb.Auth/Authenticate"
    AuthUserAdd Unary "/etcdserverpb.Auth/UserAdd"
    AuthUserGet Unary "/etcdserverpb.Auth/UserGet"
    AuthUserList Unary "/etcdserverpb.Auth/UserList"
    AuthUserDelete Unary "/etcdserverpb.Auth/UserDelete"
    AuthUserChangePassword Unary "/etcdserverpb.Auth/UserChangePassword"
    AuthUserGrantRole Unary "/etcdserverpb.Auth/UserGrantRole"
    AuthUserRevokeRole Unary "/etcdserverpb.Auth/UserRevokeRole"
    AuthRoleAdd Unary "/etcdserverpb.Auth/RoleAdd"
    AuthRoleGet Unary "/etcdserverpb.Auth/RoleGet"
    AuthRoleList Unary "/etcdserverpb.Auth/RoleList"
    AuthRoleDelete Unary "/etcdserverpb.Auth/RoleDelete"
    AuthRoleGrantPermission Unary "/etcdserverpb.Auth/RoleGrantPermission"
    AuthRoleRevokePermission Unary "/etcdserverpb.Auth/RoleRevokePermission"
    Lock Unary "/v3lockpb.Lock/Lock"
    Unlock Unary "/v3lockpb.Lock/Unlock"
    Campaign Unary "/v3electionpb.Election/Campaign"
    Proclaim Unary "/v3electionpb.Election/Proclaim"
    Leader Unary "/v3electionpb.Election/Leader"
    Observe Answers "/v3electionpb.Election/Observe"
    Resign Unary "/v3electionpb.Election/Resign"
    MigrationStatus Unary "/urdpb.Migration/Status"
    MigrationFinish Unary "/urdpb.Migration/Finish"
    MigrationAbort Unary "/urdpb.Migration/Abort"
    MigrationRelease Unary "/urdpb.Migration/Release"
    Scrub Unary "/urdpb.Repair/Scrub"
    RepairHashKv Unary "/urdpb.Repair/HashKV"
    Progress Unary "/urdpb.Repair/Progress"
    Usage Unary "/urdpb.Diagnostics/Usage"
    Load Unary "/urdpb.Diagnostics/Load"
    HealthCheck Unary "/grpc.health.v1.Health/Check"
    HealthList Unary "/grpc.health.v1.Health/List"
    HealthWatch Answers "/grpc.health.v1.Health/Watch"
    Reflection Both "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
    ReflectionAlpha Both "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
}

impl Method {
    /// The names of the service and the method, such as `etcdserverpb.KV` and `Put`.
    pub fn names(self) -> (&'static str, &'static str) {
        self.path().trim_start_matches('/').split_once('/').expect("invariant: all paths are so")
    }

    #[inline]
    pub fn streams_requests(self) -> bool {
        self.streaming() == Streaming::Both
    }

    /// Whether the call's one response comes only after another client has acted.
    pub fn waits_for_others(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign)
    }

    /// Whether the call keeps its request for as long as it waits, which may be for ever.
    pub fn keeps_request(self) -> bool {
        self.waits_for_others() || self == Self::Observe
    }

    /// Whether the call may stay open for ever, even if its client reads all responses.
    pub fn is_lasting(self) -> bool {
        self.streams_requests()
            || self.waits_for_others()
            || matches!(self, Self::Observe | Self::HealthWatch)
    }

    pub fn is_reflection(self) -> bool {
        matches!(self, Self::Reflection | Self::ReflectionAlpha)
    }

    /// Whether some method of `service`, such as `etcdserverpb.KV`, is served.
    pub fn is_service(service: &str) -> bool {
        Self::ALL.iter().any(|method| method.names().0 == service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_methods_by_path() {
        for (number, method) in Method::ALL.iter().enumerate() {
            assert_eq!((*method as usize, Method::parse(method.path())), (number, Some(*method)));
        }
        assert_eq!(Method::HashKv.names(), ("etcdserverpb.Maintenance", "HashKV"));
        assert!(Method::is_service("grpc.health.v1.Health") && !Method::is_service("etcdserverpb"));
    }
}
