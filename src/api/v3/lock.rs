//! `v3lockpb.Lock`: locks for clients that cannot use a [queue](super::queue) directly.

use std::rc::Rc;

use urd_base::error::Rejected;
use urd_base::ids::LeaseId;
use urd_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use urd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use urd_rpc::encoded::Encoded;
use urd_rpc::method::Method;
use urd_rpc::reply::Reply;
use urd_rpc::status::{Code, Status};

use super::agent::{QueueAgent, fail_if_cancelled};
use super::queue::{QueueKey, release};
use crate::node::ApiNode;

/// `Lock`. The response comes when the caller has the lock.
pub(super) async fn lock<N: ApiNode>(
    agent: &Rc<QueueAgent<N>>,
    request: LockRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let holder =
        QueueKey::acquire(agent, reply, &request.name, LeaseId(request.lease), None).await?;
    let holder = holder.ok_or_else(|| Status::new(Code::Unknown, "mutex: session is expired"))?;
    Ok(Encoded::new(&LockResponse { header: holder.latest_header, key: holder.key }))
}

/// `Unlock`. It is no error if the key does not exist.
pub(super) async fn unlock<N: ApiNode>(
    agent: &QueueAgent<N>,
    request: UnlockRequest,
    reply: &dyn Reply,
) -> Result<Encoded, Status> {
    let UnlockRequest { key } = request;
    let header = match release(agent, reply, &key, None).await {
        Ok(header) => header,
        // As in etcd, the permission to write is enough. Such a user cannot have taken the lock.
        Err(status) if Rejected::from_text(&status.message) == Some(Rejected::PermissionDenied) => {
            fail_if_cancelled(reply)?;
            let deletion = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            agent.call::<DeleteRangeResponse>(Method::DeleteRange, &deletion).await?.header
        }
        Err(status) => return Err(status),
    };
    Ok(Encoded::new(&UnlockResponse { header }))
}
