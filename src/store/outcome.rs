//! The outcomes of applied requests.

use urd_base::error::Rejected;
use urd_proto::etcdserverpb::{
    AlarmResponse, CompactionResponse, DeleteRangeResponse, DowngradeResponse, LeaseGrantResponse,
    LeaseRevokeResponse, MemberAddResponse, MemberPromoteResponse, MemberRemoveResponse,
    MemberUpdateResponse, PutResponse, TxnResponse,
};

use super::draft::Draft;
use super::{auth, v2};

/// The result of a request, equal on every member.
pub type Outcome = Result<Response, Rejected>;

/// The response to a request. Its header has only the revision; the api fills the rest.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    /// The response to a put, a deletion or a transaction, if it lacks key-values.
    Draft(Box<Draft>),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    /// Only the member that proposed it waits for it.
    LeaseCheckpoints,
    /// Only the member that proposed it waits for it.
    LeaseExpiry,
    Alarm(AlarmResponse),
    MemberAdd(MemberAddResponse),
    MemberRemove(MemberRemoveResponse),
    MemberPromote(MemberPromoteResponse),
    MemberUpdate(MemberUpdateResponse),
    /// Only the member itself waits for it.
    MemberPublish,
    /// No request waits for it.
    ClusterVersion,
    Auth(auth::Response),
    V2(Box<v2::Outcome>),
    /// The number of events. Only the member that proposed it waits for it.
    V2Expiry(u64),
    /// Only the follower of another cluster waits for it.
    Mirror,
    Downgrade(DowngradeResponse),
}
