//! Linearizable reads.

use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_proto::etcdserverpb::{RangeRequest, TxnRequest};
use urd_rpc::reply::Reply;

/// A linearizable read, which waits until this member has applied all writes that were acknowledged before the read began.
pub enum WaitingRead {
    Range(RangeRequest, Box<dyn Reply>),
    RangeStream(RangeRequest, Box<dyn Reply>),
    /// A transaction that writes nothing.
    Txn(TxnRequest, Box<dyn Reply>),
    MemberList(Box<dyn Reply>),
    /// A task that does the read itself. It is woken through this channel once the read index is applied.
    Wake(oneshot::Sender<Result<(), Unavailable>>),
}
