//! Ends a long response whose client has stopped reading, because its view keeps obsolete files on
//! the disk and obsolete changes in memory.

use std::time::Duration;

use urd_base::limits::RESPONSE_STALL_MAX;
use urd_rpc::status::{Code, Status};

use super::waits::unless_stalled;
use crate::memory::pins::Pin;
use crate::node::Tasks;

/// How long a client may pause once its view is [evicted](crate::memory::pins).
const EVICTED_STALL_MAX: Duration = Duration::from_secs(1);

pub(super) struct StallGuard {
    /// The kind of response, for the log.
    kind: &'static str,
    pin: Pin,
}

impl StallGuard {
    /// For a response that reads from the newest view, or from one that was the newest just now.
    pub(super) fn new(node: &impl Tasks, kind: &'static str) -> Self {
        let state = node.state();
        let memory_limit = state.turns.memory().limit();
        Self { kind, pin: state.memory.shared.pins.pin(&node.published().sizes, memory_limit) }
    }

    /// Waits until the client can take more data (`ready`). The error ends the call.
    pub(super) async fn wait<T>(
        &mut self,
        node: &impl Tasks,
        ready: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let Self { kind, pin } = self;
        let in_time = async {
            unless_stalled(node, kind, RESPONSE_STALL_MAX, ready).await.ok_or_else(|| {
                let seconds = RESPONSE_STALL_MAX.as_secs();
                let text =
                    format!("etcdserver: the client has taken no data for {seconds} seconds");
                Status::new(Code::DeadlineExceeded, text)
            })
        };
        let evicted = async {
            node.sleep(EVICTED_STALL_MAX).await;
            pin.until_evicted().await;
            tracing::warn!("ending a {kind}: its client does not read, and its memory is needed");
            let text = "urd: the client has stopped reading, and the member needs the memory of \
                        the response; read without pauses, or raise --memory-limit";
            Err(Status::new(Code::ResourceExhausted, text))
        };
        futures_lite::future::or(in_time, evicted).await
    }
}
