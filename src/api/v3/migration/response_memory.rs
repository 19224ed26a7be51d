//! The memory for the responses to forwarded calls, whose length only the source knows.

use std::sync::Arc;

use bytes::Bytes;
use urd_base::limits::RESPONSE_BYTES_MAX;
use urd_base::mutex::Mutex;
use urd_memory::{Account, Grant, Kind};
use urd_proto::etcdserverpb::LeaseTimeToLiveRequest;
use urd_proto::etcdserverpb::request_op::Request;
use urd_rpc::call::Call;
use urd_rpc::method::Method;

use super::common::CALL_BYTES;
use crate::fair_queue::{FairQueue, Place};
use crate::migration::source::ResponseGate;
use crate::node::Tasks;
use crate::v3::requests::{decode, decode_txn};

/// A shard has one place for each this many bytes that a call can get.
const BYTES_PER_PLACE: usize = 8 << 20;
const TOO_LARGE: &str = "urd: the source has carried out the request, but its response needs more \
                         memory than --memory-limit allows; read the keys in pages";

/// What a response may contain. Each kind has its own queue, so that lists that wait for memory do not
/// hold up updates and locks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    SingleKeys,
    Lists,
}

/// The first window of a response arrives without a grant, so only a few calls may expect a long one.
pub(super) async fn wait_for_place(node: &impl Tasks, call: &Call) -> Option<Place> {
    let content = content_of_call(call.method, &call.message)?;
    let places = node.state().account.pool().grant_bytes_max(Kind::Work) / BYTES_PER_PLACE;
    let new_queue = || FairQueue::with_places(places.clamp(4, 4096));
    let queue = node.state().slow_readers.forwarding[content as usize].get_or_init(new_queue);
    Some(queue.enter(&(&call.reply.scheduler_share()).into()).await)
}

/// `None` for a response without keys.
fn content_of_call(method: Method, message: &Bytes) -> Option<Content> {
    content_of(&match method {
        Method::Put => Request::RequestPut(decode(message).ok()?),
        Method::DeleteRange => Request::RequestDeleteRange(decode(message).ok()?),
        Method::Txn => Request::RequestTxn(decode_txn(message).ok()?),
        Method::LeaseTimeToLive => {
            return decode::<LeaseTimeToLiveRequest>(message).ok()?.keys.then_some(Content::Lists);
        }
        Method::LeaseLeases => return Some(Content::Lists),
        _ => return None,
    })
}

fn content_of(request: &Request) -> Option<Content> {
    let of_range = |is_one_key| if is_one_key { Content::SingleKeys } else { Content::Lists };
    match request {
        Request::RequestPut(put) => put.prev_kv.then_some(Content::SingleKeys),
        Request::RequestDeleteRange(it) => it.prev_kv.then(|| of_range(it.range_end.is_empty())),
        Request::RequestRange(it) => Some(of_range(it.range_end.is_empty() || it.limit == 1)),
        Request::RequestTxn(txn) => {
            let operations = txn.success.iter().chain(&txn.failure);
            operations.filter_map(|it| content_of(it.request.as_ref()?)).max()
        }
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

    /// The gate keeps `place` until the call to the source has ended, even if its caller has not waited.
    pub(super) fn gate(&self, place: Option<Place>) -> ResponseGate {
        let memory = self.clone();
        Arc::new(move |bytes| {
            let _kept = &place;
            Box::pin(memory.clone().admit(bytes))
        })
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
