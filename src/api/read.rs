//! Linearizable reads.

use tokio::sync::oneshot;
use urd_base::error::Unavailable;
use urd_proto::etcdserverpb::{RangeRequest, TxnRequest};
use urd_rpc::reply::Reply;

/// A linearizable read that waits for its read index to be applied.
pub enum WaitingRead {
    Range(RangeRequest, Box<dyn Reply>),
    RangeStream(RangeRequest, Box<dyn Reply>),
    /// A transaction that writes nothing.
    Txn(TxnRequest, Box<dyn Reply>),
    MemberList(Box<dyn Reply>),
    /// Wakes a task that does the read itself.
    Wake(oneshot::Sender<Result<(), Unavailable>>),
}
