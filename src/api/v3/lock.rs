//! `v3lockpb.Lock`: locks for clients that cannot use a [queue](super::queue) directly.

use std::rc::Rc;

use bytes::Bytes;
use urd_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use urd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use super::agent::Agent;
use super::queue::QueueKey;
use super::requests::decode;
use crate::api::node::Node;
use crate::rpc::encoded::Encoded;
use crate::rpc::method::Method;
use crate::rpc::reply::Reply;
use crate::rpc::status::{Code, Status};

/// `Lock`. The response comes when the caller has the lock.
pub(super) fn lock<N: Node>(agent: Agent<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let node = Rc::clone(&agent.node);
    let request: LockRequest = match decode(message) {
        Ok(request) => request,
        Err(status) => return reply.fail(status),
    };
    node.spawn(async move {
        let locked = async {
            let entry =
                QueueKey::create(&agent, (&*request.name, request.lease, Bytes::new())).await?;
            entry.wait_until_first(&agent, &*reply).await
        };
        match locked.await {
            Ok(Some(QueueKey { header, key, .. })) => {
                reply.unary(Encoded::new(&LockResponse { header, key }));
            }
            Ok(None) => reply.fail(Status::new(Code::Unknown, "mutex: session is expired")),
            Err(status) => reply.fail(status),
        }
    });
}

/// `Unlock`. It is no error if the key does not exist.
pub(super) fn unlock<N: Node>(agent: Agent<N>, message: &Bytes, reply: Box<dyn Reply>) {
    let node = Rc::clone(&agent.node);
    let UnlockRequest { key } = match decode(message) {
        Ok(request) => request,
        Err(status) => return reply.fail(status),
    };
    node.spawn(async move {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        match agent.call(Method::DeleteRange, &request).await {
            Ok(DeleteRangeResponse { header, .. }) => {
                reply.unary(Encoded::new(&UnlockResponse { header }));
            }
            Err(status) => reply.fail(status),
        }
    });
}
