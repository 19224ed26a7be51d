//! The gRPC calls of operators and administrators. They come from the user `root`.

use bytes::Bytes;
use prost::Message;
use urd_proto::etcdserverpb::alarm_request::AlarmAction;
use urd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use urd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, DefragmentRequest, DowngradeRequest, HashKvRequest, HashRequest,
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest,
};
use urd_proto::urdpb::ScrubRequest;
use urd_rpc::Method;

/// The version of etcd before the one that Urd reports.
const DOWNGRADE_TARGET: &str = "3.6";

#[derive(Clone, Debug)]
pub(super) struct OperatorCall {
    pub(super) method: Method,
    pub(super) message: Bytes,
}

impl OperatorCall {
    pub(super) fn new(method: Method, request: &impl Message) -> Self {
        Self { method, message: request.encode_to_vec().into() }
    }

    pub(super) fn add_member(
        peer_urls: Vec<String>,
        is_learner: bool,
        auto_promotes: bool,
    ) -> Self {
        let request = MemberAddRequest { peer_urls, is_learner, urd_auto_promote: auto_promotes };
        Self::new(Method::MemberAdd, &request)
    }

    pub(super) fn promote_member(id: u64) -> Self {
        Self::new(Method::MemberPromote, &MemberPromoteRequest { id })
    }

    pub(super) fn remove_member(id: u64) -> Self {
        Self::new(Method::MemberRemove, &MemberRemoveRequest { id })
    }

    pub(super) fn move_leader(target_id: u64) -> Self {
        Self::new(Method::MoveLeader, &MoveLeaderRequest { target_id })
    }

    /// Raises or disarms the alarm NOSPACE of a member.
    pub(super) fn alarm(member_id: u64, action: AlarmAction) -> Self {
        let alarm = AlarmType::Nospace.into();
        Self::new(Method::Alarm, &AlarmRequest { action: action.into(), member_id, alarm })
    }

    pub(super) fn defragment() -> Self {
        Self::new(Method::Defragment, &DefragmentRequest {})
    }

    pub(super) fn scrub() -> Self {
        Self::new(Method::Scrub, &ScrubRequest {})
    }

    pub(super) fn hash() -> Self {
        Self::new(Method::Hash, &HashRequest {})
    }

    pub(super) fn hash_kv(revision: i64) -> Self {
        Self::new(Method::HashKv, &HashKvRequest { revision })
    }

    pub(super) fn downgrade(action: DowngradeAction) -> Self {
        let version = DOWNGRADE_TARGET.to_owned();
        Self::new(Method::Downgrade, &DowngradeRequest { action: action.into(), version })
    }
}
