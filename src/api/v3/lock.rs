//! `v3lockpb.Lock`: locks for clients that cannot use a [queue](super::queue) directly.

use bytes::Bytes;
use urd_base::ids::LeaseId;
use urd_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use urd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::Reply;
use urd_rpc::status::{Code, Status};

use super::agent::QueueAgent;
use super::queue::QueueKey;
use crate::node::ApiNode;

/// `Lock`. The response comes when the caller has the lock.
pub(super) async fn lock<N: ApiNode>(
    agent: &QueueAgent<N>,
    request: LockRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let queue_key =
        QueueKey::create(agent, &request.name, LeaseId(request.lease), Bytes::new()).await?;
    let expired = || Status::new(Code::Unknown, "mutex: session is expired");
    let holder = queue_key.wait_until_first(agent, reply).await?.ok_or_else(expired)?;
    Ok(Encoded::new(&LockResponse { header: holder.latest_header, key: holder.key }))
}

/// `Unlock`. It is no error if the key does not exist.
pub(super) async fn unlock<N: ApiNode>(
    agent: &QueueAgent<N>,
    request: UnlockRequest,
) -> Result<Encoded, Status> {
    let deletion = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    let DeleteRangeResponse { header, .. } = agent.call(Method::DeleteRange, &deletion).await?;
    Ok(Encoded::new(&UnlockResponse { header }))
}
