//! Logs the response to a request that the member makes itself.

use crate::rpc::reply::{Respond, callback};

/// A callback that logs the outcome of one of the member's own proposals. `what` names the request, as a verb.
pub fn log_response(what: &'static str) -> Box<dyn Respond> {
    callback(move |response| match response {
        Ok(_) => tracing::debug!("done: {what}"),
        // A failed proposal is harmless, since its task checks again later. A client did the same first, or the leader changed.
        Err(status) => tracing::debug!("did not {what}: {}", status.message),
    })
}
