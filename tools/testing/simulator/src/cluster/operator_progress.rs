//! The operator's progress in freeing space after the quota was exceeded.

use crate::calls::CallId;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OperatorStep {
    #[default]
    Idle,
    Deleting,
    Deleted,
    Compacting,
    Compacted,
    /// The number of checks since the defragmentation.
    Waiting(u32),
}

#[derive(Debug, Default)]
pub(super) struct Operator {
    pub(super) step: OperatorStep,
    /// The last trial put, and whether it succeeded.
    put: Option<(CallId, bool)>,
    /// Alarms that members have raised themselves.
    pub(super) alarms: u64,
    /// How often all alarms were disarmed.
    pub(super) times_freed: u64,
}

impl Operator {
    /// The operator has received a response, or has stopped waiting for it.
    pub(super) fn end_call(&mut self, call: CallId, is_done: bool) {
        if let Some((put, was_done)) = &mut self.put
            && *put == call
        {
            *was_done = is_done;
            return;
        }
        self.step = match (self.step, is_done) {
            (OperatorStep::Deleting, true) => OperatorStep::Deleted,
            // It fails if a client has compacted the same revision.
            (OperatorStep::Compacting, _) => OperatorStep::Compacted,
            (_, _) => OperatorStep::Idle,
        };
    }

    pub(super) fn begin_put(&mut self, call: CallId) {
        self.put = Some((call, false));
    }

    pub(super) fn was_put(&self) -> bool {
        self.put.is_some_and(|(_, was_done)| was_done)
    }
}
