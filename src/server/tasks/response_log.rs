//! Logs the response to a request that the member makes itself.

use urd_rpc::reply::{Respond, callback};

/// A callback that logs the outcome of one of the member's own proposals. `what` names the request,
/// as a verb.
pub fn log_response(what: &'static str) -> Box<dyn Respond> {
    callback(move |response| match response {
        Ok(_) => tracing::debug!("done: {what}"),
        // A failure is harmless: the proposing task checks later whether its compaction or alarm is
        // still needed. Usual causes are a leader change, or a client that made the same request
        // first.
        Err(status) => tracing::debug!("did not {what}: {}", status.message),
    })
}
