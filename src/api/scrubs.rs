//! What a member knows about the soundness of its files, and the call that starts a scrub.

use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_proto::urdpb::{ScrubRequest, ScrubResponse};

use super::encoded::Encoded;
use super::node::{State, Tasks, header};
use super::reply::Reply;
use super::status::CANCELLED;
use super::v3::decode;

const LOOK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Default)]
pub struct ScrubState {
    /// The first damage that this process has found.
    pub damage: Option<String>,
    /// The damage is in a file that follows from others.
    pub is_index_damaged: bool,
    /// The numbers of the newest scrubs that were requested, have begun and have ended.
    requested: u64,
    begun: u64,
    pub ended: u64,
    /// Bytes that the last scrub has read.
    pub bytes: u64,
    /// Unix times of the last scrub without damage and of the last repair, in seconds; 0 for none.
    pub scrubbed: u64,
    pub repaired: u64,
}

impl ScrubState {
    pub fn is_scrubbing(&self) -> bool {
        self.begun > self.ended
    }
}

/// All shards share it.
#[derive(Debug, Default)]
pub struct Scrubs(Mutex<ScrubState>);

impl Scrubs {
    pub fn get(&self) -> ScrubState {
        self.update(|state| state.clone())
    }

    pub fn update<T>(&self, change: impl FnOnce(&mut ScrubState) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the number of a scrub that begins now, if one is due or requested.
    pub fn begin(&self, is_due: bool) -> Option<u64> {
        self.update(|state| {
            let begins = is_due || state.requested > state.begun;
            state.begun += u64::from(begins);
            begins.then_some(state.begun)
        })
    }
}

/// `Scrub`: responds after a whole scrub. Calls that arrive before it begins share it.
pub(super) fn call<N: State + Tasks>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    if let Err(status) = decode::<ScrubRequest>(message) {
        return reply.fail(status);
    }
    let number = node.state().scrubs.update(|state| {
        state.requested = state.begun + 1;
        state.requested
    });
    let waiting = Rc::clone(node);
    node.spawn(async move {
        while !reply.cancelled() {
            let ScrubState { ended, bytes, damage, .. } = waiting.state().scrubs.get();
            if ended >= number || damage.is_some() {
                let published = waiting.published();
                let header =
                    header(&waiting.state().identity, &published, published.view.revision());
                let (header, damage) = (Some(header), damage.unwrap_or_default());
                return reply.unary(Encoded::new(&ScrubResponse { header, bytes, damage }));
            }
            if waiting.is_draining() {
                return reply.fail(Unavailable::Stopped.into());
            }
            waiting.sleep(LOOK_INTERVAL).await;
        }
        reply.fail(CANCELLED);
    });
}
