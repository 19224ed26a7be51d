//! The call that starts a scrub.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use urd_base::error::Unavailable;
use urd_proto::urdpb::{ScrubRequest, ScrubResponse};

use super::requests::decode;
use crate::api::node::{State, Tasks, header};
use crate::api::scrubs::ScrubState;
use crate::rpc::encoded::Encoded;
use crate::rpc::reply::Reply;
use crate::rpc::status::CANCELLED;

const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// `Scrub`: responds after a whole scrub. Calls that arrive before it begins share it.
pub(super) fn call<N: State + Tasks>(node: &Rc<N>, message: &Bytes, reply: Box<dyn Reply>) {
    if let Err(status) = decode::<ScrubRequest>(message) {
        return reply.fail(status);
    }
    let number = node.state().scrubs.request();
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
