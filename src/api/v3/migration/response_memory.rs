//! The memory for the responses to forwarded calls, whose length only the source knows.

use std::sync::Arc;

use bytes::Bytes;
use urd_base::limits::RESPONSE_BYTES_MAX;
use urd_base::mutex::Mutex;
use urd_memory::{Account, Grant, Kind};
use urd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use urd_rpc::call::Call;
use urd_rpc::method::Method;

use super::common::CALL_BYTES;
use crate::fair_queue::{FairQueue, Place};
use crate::migration::source::ResponseGate;
use crate::node::Tasks;
use crate::v3::requests::decode;

/// A shard has one place for each this many bytes that a call can get.
const BYTES_PER_PLACE: usize = 8 << 20;
const TOO_LARGE: &str = "urd: the source has carried out the request, but its response needs more \
                         memory than --memory-limit allows; read the keys in pages";

/// The first window of a response arrives without a grant, so only a few calls may expect a long one.
pub(super) async fn wait_for_place(node: &impl Tasks, call: &Call) -> Option<Place> {
    if !may_return_key_values(call.method, &call.message) {
        return None;
    }
    let places = node.state().account.pool().grant_bytes_max(Kind::Work) / BYTES_PER_PLACE;
    let new_queue = || FairQueue::with_places(places.clamp(4, 4096));
    let queue = node.state().slow_readers.forwarding.get_or_init(new_queue);
    Some(queue.enter(&(&call.reply.scheduler_share()).into()).await)
}

fn may_return_key_values(method: Method, message: &Bytes) -> bool {
    match method {
        Method::Put => decode(message).is_ok_and(|put: PutRequest| put.prev_kv),
        Method::DeleteRange => decode(message).is_ok_and(|it: DeleteRangeRequest| it.prev_kv),
        _ => matches!(method, Method::Txn | Method::LeaseTimeToLive | Method::LeaseLeases),
    }
}

/// The grant for one response, which the thread that receives it takes.
#[derive(Clone)]
pub(super) struct ResponseMemory {
    account: Account,
    grant: Arc<Mutex<Option<Grant>>>,
}

impl ResponseMemory {
    pub(super) fn new(account: Account) -> Self {
        Self { account, grant: Arc::default() }
    }

    pub(super) fn gate(&self) -> ResponseGate {
        let memory = self.clone();
        Arc::new(move |bytes| Box::pin(memory.clone().admit(bytes)))
    }

    async fn admit(self, bytes: usize) -> Result<(), &'static str> {
        if bytes > RESPONSE_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        if bytes > CALL_BYTES {
            // The response is copied once, to replace its header.
            let grant = self.account.take(Kind::Work, 2 * bytes).await.map_err(|_| TOO_LARGE)?;
            *self.grant.lock() = Some(grant);
        }
        Ok(())
    }

    pub(super) fn into_grant(self) -> Grant {
        self.grant.lock().take().unwrap_or_else(|| self.account.grant(Kind::Work))
    }
}
