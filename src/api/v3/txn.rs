//! Reads the key-values of responses to transactions, puts and deletions.
//!
//! The store has done the compares and writes, and left a [`ResponseDraft`]. A transaction without
//! writes makes its draft here. Few key-values are read at once. More are sent like [`large`]
//! ranges, in turns and in parts.

use std::rc::Rc;
use std::task::Poll;

use urd_base::error::Rejected;
use urd_base::limits::RANGE_SLICE_BYTES;
use urd_member::published::Published;
use urd_proto::etcdserverpb::TxnRequest;
use urd_rpc::reply::{CallEvent, Reply, SMALL_RESPONSE_BYTES};
use urd_rpc::slow::SlowCallDetails;
use urd_rpc::status::{CANCELLED, Status};
use urd_store::{CommandOutcome, CommandResponse, LargeRead, ResponseDraft, TxnRead, View};

use super::answers::{self, answer_later};
use super::cost::may_have_grant;
use super::large::{self, ResponseOrigin};
use crate::node::{
    ApiMeasurement, DAMAGED, HostUpkeep, MaintenanceAccess, Tasks, fail_if_damaged,
    fail_if_damaged_or_rejected, read_then, run_read_step, with_owned_state,
};
use crate::operations::Operations;

/// Sends the outcome of a put, a deletion or a transaction. `view` is the first state that includes
/// the write. `published` is the member's newest state, which gives the header its raft term.
pub fn answer_write<N: Tasks>(
    node: &Rc<N>,
    published: &Published,
    view: &View,
    reply: Box<dyn Reply>,
    outcome: CommandOutcome,
) {
    match outcome {
        Ok(CommandResponse::Draft(draft)) => {
            // No details are needed, because the shard logs slow writes itself.
            answer_draft(
                node,
                view.clone(),
                *draft,
                ResponseOrigin::Write,
                reply,
                SlowCallDetails::default,
            );
        }
        outcome => answers::answer(&**node, published, reply, outcome),
    }
}

/// Runs a transaction without writes on the newest state.
pub fn answer_read<N: MaintenanceAccess>(node: &Rc<N>, request: TxnRequest, reply: Box<dyn Reply>) {
    // With a grant, it waits as a large response instead, which ends if its client stalls.
    if reply.congested() && !may_have_grant(&request) {
        return answer_later(node, reply, |node, reply| answer_read(node, request, reply));
    }
    let view = node.published().view.clone();
    if view.auth().is_enabled() {
        let reader = reply.caller_for_read(view.auth().revision());
        if let Err(status) =
            fail_if_damaged_or_rejected(&**node, view.permit_txn(reader.as_ref(), &request))
        {
            return reply.fail(status);
        }
    }
    let read = TxnRead::new(view, request);
    read_then(
        node,
        with_owned_state(read, |read| read.step(RANGE_SLICE_BYTES)),
        |node, (read, draft)| {
            let Ok(draft) = fail_if_damaged(&**node, draft) else { return reply.fail(DAMAGED) };
            if let Poll::Ready(draft) = draft {
                return count_ranges_and_answer(node, read, draft, reply);
            }
            node.spawn_with(|node| async move {
                match draft_in_turns(&*node, read, &*reply).await {
                    Ok((read, draft)) => count_ranges_and_answer(&node, read, draft, reply),
                    Err(status) => reply.fail(status),
                }
            });
        },
    );
}

/// Continues a read-only transaction with long compares or many operations, one slice per turn.
async fn draft_in_turns<N: Tasks>(
    node: &N,
    mut read: TxnRead,
    reply: &dyn Reply,
) -> Result<(TxnRead, Result<ResponseDraft, Rejected>), Status> {
    let turns = &node.state().turns;
    let share = reply.scheduler_share();
    while !reply.cancelled() {
        turns.wait_for_turn(&share).await;
        let draft;
        (read, draft) = run_read_step(node, read, |read| read.step(RANGE_SLICE_BYTES)).await?;
        if let Poll::Ready(draft) = draft {
            return Ok((read, draft));
        }
    }
    Err(CANCELLED)
}

fn count_ranges_and_answer<N: MaintenanceAccess>(
    node: &Rc<N>,
    read: TxnRead,
    draft: Result<ResponseDraft, Rejected>,
    reply: Box<dyn Reply>,
) {
    let draft = match draft {
        Ok(draft) => draft,
        Err(rejected) => return reply.fail(rejected.into()),
    };
    let mut operations = Operations::default();
    operations.add_operation(draft.response());
    for _ in 0..operations.ranges {
        node.upkeep().measure(ApiMeasurement::RangeBegun);
    }
    let view = read.view().clone();
    let request = read.into_request();
    answer_draft(node, view, draft, ResponseOrigin::Read, reply, move || {
        SlowCallDetails::of_txn(&request)
    });
}

/// Completes a draft with the key-values from `view`, and sends it.
fn answer_draft<N: Tasks>(
    node: &Rc<N>,
    view: View,
    draft: ResponseDraft,
    origin: ResponseOrigin,
    mut reply: Box<dyn Reply>,
    details: impl Fn() -> SlowCallDetails + 'static,
) {
    // If the client lags in reading responses, fetch no key-values from the store yet, so that they
    // do not wait in memory.
    // The same goes for more than the connection has room for.
    let room = reply.room().clamp(SMALL_RESPONSE_BYTES, RANGE_SLICE_BYTES);
    let budget_bytes = if reply.congested() { 0 } else { room };
    let read = move || (draft.read(&view, budget_bytes), draft, view);
    read_then(node, read, move |node, (key_values, draft, view)| {
        let Ok(key_values) = fail_if_damaged(&**node, key_values) else {
            return reply.fail(DAMAGED);
        };
        let published = node.published();
        // Other responses may have taken the room during the read.
        match key_values.filter(|it| reply.takes_whole(it.encoded_len())) {
            Some(key_values) => {
                let response = draft.fill(key_values);
                let answer = || answers::answer(&**node, &published, reply, Ok(response));
                match origin {
                    ResponseOrigin::Read => node.state().slow_calls.answer(answer, details),
                    // A slow write is logged by `shard`, which has the details of its raft entry.
                    ResponseOrigin::Write => answer(),
                }
            }
            // The key-values are too many to be read at once, so the response becomes a large read.
            None => {
                if origin == ResponseOrigin::Write {
                    // Report to the call's observers, such as the audit log, that the write was
                    // applied: its response may still fail.
                    reply.record(CallEvent::Applied(&draft.head()));
                }
                let header = node.header_at(&published, draft.revision());
                let read = LargeRead::draft(view, draft);
                large::answer(node, read, None, origin, header, reply, details);
            }
        }
    });
}
