//! Ends a long response whose client has stopped reading, because its view keeps obsolete files on
//! the disk and obsolete changes in memory, and others may wait for its [`Workspace`].

use std::future::pending;
use std::time::Duration;

use futures_lite::future::or;
use urd_base::limits::RESPONSE_STALL_MAX;
use urd_rpc::fair::MemoryPressure;
use urd_rpc::status::{Code, Status};

use super::waits::unless_stalled;
use crate::memory::pins::Pin;
use crate::node::Tasks;
use crate::workspace::Workspace;

/// How long a client may pause once its view is [evicted](crate::memory::pins).
const EVICTED_STALL_MAX: Duration = Duration::from_secs(1);
/// How long a client may pause under severe memory pressure, if its response holds a workspace.
const PRESSURE_STALL_MAX: Duration = Duration::from_secs(10);
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct StallGuard {
    /// The kind of response, for the log.
    kind: &'static str,
    pin: Pin,
    may_delay_others: bool,
}

impl StallGuard {
    /// For a response that reads from the newest view, or from one that was the newest just now.
    pub(super) fn new(node: &impl Tasks, kind: &'static str) -> Self {
        let state = node.state();
        let memory_limit = state.turns.memory().limit();
        let pin = state.memory.shared.pins.pin(&node.published().sizes, memory_limit);
        Self { kind, pin, may_delay_others: false }
    }

    /// Records that the response holds `workspace`, which no longer grows.
    pub(super) fn holds(&mut self, workspace: &Workspace) {
        self.may_delay_others = workspace.may_delay_others();
    }

    /// Waits until the client can take more data (`ready`). The error ends the call.
    pub(super) async fn wait<T>(
        &mut self,
        node: &impl Tasks,
        ready: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let Self { kind, pin, may_delay_others } = self;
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
        };
        let under_pressure = async {
            if !*may_delay_others {
                return pending().await;
            }
            node.sleep(PRESSURE_STALL_MAX).await;
            while node.state().turns.memory().pressure() < MemoryPressure::Severe {
                node.sleep(PRESSURE_POLL_INTERVAL).await;
            }
        };
        let memory_is_needed = async {
            or(evicted, under_pressure).await;
            tracing::warn!("ending a {kind}: its client does not read, and its memory is needed");
            let text = "urd: the client has stopped reading, and the member needs the memory of \
                        the response; read without pauses, or raise --memory-limit";
            Err(Status::new(Code::ResourceExhausted, text))
        };
        or(in_time, memory_is_needed).await
    }
}
