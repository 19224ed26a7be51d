//! Ends a long response whose client has stopped reading, because its view keeps obsolete files on
//! the disk and obsolete changes in memory, and others may wait for its [`Workspace`].

use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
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
/// How long a client may pause while other calls wait for the memory of its response.
const PRESSURE_STALL_MAX: Duration = Duration::from_secs(10);
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct StallGuard {
    /// The kind of response, for the log.
    kind: &'static str,
    pin: Pin,
    holds_workspace: bool,
    holds_txn: bool,
}

impl StallGuard {
    /// For a response that reads from the newest view, or from one that was the newest just now.
    pub(super) fn new(node: &impl Tasks, kind: &'static str) -> Self {
        let state = node.state();
        let memory_limit = state.turns.memory().limit();
        let pin = state.memory.shared.pins.pin(&node.published().sizes, memory_limit);
        Self { kind, pin, holds_workspace: false, holds_txn: false }
    }

    /// Records that the response holds `workspace`, which no longer grows.
    pub(super) fn holds(&mut self, workspace: &Workspace) {
        self.holds_workspace = workspace.may_delay_others();
    }

    /// Records that the call holds the [memory of a decoded transaction](super::cost).
    pub(super) fn holds_txn(&mut self) {
        self.holds_txn = true;
    }

    /// Waits until the client can take more data (`ready`). The error ends the call.
    pub(super) async fn wait<T>(
        &mut self,
        node: &impl Tasks,
        ready: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let Self { kind, pin, holds_workspace, holds_txn } = self;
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
            if !(*holds_workspace || *holds_txn) {
                return pending().await;
            }
            let state = node.state();
            let failed_reservations = || state.memory.shared.failed_reservations.load(Relaxed);
            let mut pause = PRESSURE_STALL_MAX;
            loop {
                let failed_before = failed_reservations();
                node.sleep(pause).await;
                if *holds_workspace && state.turns.memory().pressure() == MemoryPressure::Severe
                    || *holds_txn && failed_reservations() > failed_before
                {
                    return;
                }
                pause = PRESSURE_POLL_INTERVAL;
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
