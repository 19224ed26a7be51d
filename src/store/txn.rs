//! Transactions: compares, then one of two lists of operations.
//!
//! The order is etcd's:
//! 1. *All* compares are evaluated on the state before the transaction, including those of nested
//!    transactions in the chosen branches. The operations' writes do not affect them.
//! 2. All operations of the chosen branches are checked, in order, on the same state. The first
//!    error rejects the whole transaction, so that nothing has to be undone.
//! 3. The operations run in order; each sees the changes of those before it. Their key-values are
//!    not read here: see [`draft`](super::draft).
//!
//! Each step runs in slices of [`work`].
//!
//! The response of a nested transaction has an empty header; all others have one with the revision.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use bytes::Bytes;
use urd_base::coverage::RarePath;
use urd_base::error::Rejected;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked, EngineReader};
use urd_proto::etcdserverpb::request_op::Request;
use urd_proto::etcdserverpb::response_op::Response;
use urd_proto::etcdserverpb::{
    RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

use super::compare::Compares;
use super::draft::{OPERATION_BYTES, ResponseBuilder, ResponseDraft};
use super::encoding::header;
use super::failure::{RequestFailure, separate_damage};
use super::mvcc::{KeyWriter, check_put};
use super::state::StoreState;
use super::validate;
use super::view::View;
use super::work::{self, spend};

const OUTERMOST_DEPTH: usize = 0;

/// Whether a transaction has only ranges, in both branches. A nested transaction is not a range.
pub fn is_read_only(request: &TxnRequest) -> bool {
    both_branches(request).all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether a transaction has a put or a deletion, in any branch and at any depth. Only then does it
/// go through raft.
pub fn has_writes(request: &TxnRequest) -> bool {
    both_branches(request).any(|op| match &op.request {
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => true,
        Some(Request::RequestTxn(nested)) => has_writes(nested),
        Some(Request::RequestRange(_)) | None => false,
    })
}

/// Whether a transaction has only serializable ranges, so that any member may serve it from its own
/// state.
pub fn is_serializable(request: &TxnRequest) -> bool {
    both_branches(request)
        .all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

fn both_branches(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

/// Number of compares and operations, in all branches and at any depth.
fn count_compares_and_operations(request: &TxnRequest) -> usize {
    let nested = both_branches(request).map(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => 1 + count_compares_and_operations(nested),
        _ => 1,
    });
    request.compare.len() + nested.sum::<usize>()
}

fn chosen_branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}

/// How far a transaction has run, so that it can pause and resume.
#[derive(Debug, Default)]
pub(super) struct TxnProgress {
    compares: Compares,
    /// Stack of the nested transactions whose chosen branch is being validated, the outermost
    /// first.
    checking_stack: Vec<BranchCheck>,
    /// Start key of an earlier `DeleteRange` of this transaction that has no upper bound. A put
    /// with `ignore_value` or `ignore_lease` at or above this key must fail. Other deletions are
    /// not tracked: `validate` rejects any that overlap a put.
    open_deletion_start: Option<Bytes>,
    /// Whether the compares succeeded, for the outer transaction and each nested one that will run,
    /// in the order of execution.
    chosen_branches: VecDeque<bool>,
    has_chosen_all: bool,
    /// While operations run: the responses of the transactions that have begun and not ended, the
    /// outermost first.
    running_stack: Vec<TxnResponse>,
}

/// How far the chosen branch of one transaction is validated.
#[derive(Clone, Copy, Debug)]
struct BranchCheck {
    /// Whether the compares succeeded.
    succeeded: bool,
    checked_operations: usize,
}

/// The store's state before a transaction, against which its compares and checks run.
struct StateBefore<'a> {
    reader: &'a EngineReader,
    state: &'a StoreState,
    /// Whether compares fail once they have read `COMPARED_KEYS_MAX` more keys than the store has.
    has_compare_limit: bool,
}

impl TxnProgress {
    /// Runs a transaction until it ends or `work` is spent.
    pub(super) fn apply(
        &mut self,
        writer: &mut KeyWriter<'_>,
        response_builder: &mut ResponseBuilder,
        state: &StoreState,
        has_compare_limit: bool,
        request: &TxnRequest,
        work: &mut usize,
    ) -> Poll<Result<TxnResponse, RequestFailure>> {
        let state_before = StateBefore { reader: writer.engine(), state, has_compare_limit };
        ready!(self.choose_branches(&state_before, request, OUTERMOST_DEPTH, work))?;
        let mut run_operation = |request: &Request, work: &mut usize| {
            Poll::Ready(Ok(match request {
                Request::RequestRange(range) => {
                    response_builder.defer_range(range, writer.last_change(), work)
                }
                Request::RequestPut(put) => {
                    Response::ResponsePut(response_builder.apply_put(writer, put, work)?)
                }
                Request::RequestDeleteRange(delete) => Response::ResponseDeleteRange(ready!(
                    response_builder.apply_delete(writer, delete, work)
                )?),
                Request::RequestTxn(_) => unreachable!("invariant: `run_branch` descends into it"),
            }))
        };
        let response = ready!(self.run_branch(request, OUTERMOST_DEPTH, work, &mut run_operation))?;
        Poll::Ready(Ok(TxnResponse { header: header(writer.revision()), ..response }))
    }

    /// Steps 1 and 2 for the transaction at `depth`: evaluates its compares, and checks the
    /// operations of the chosen branch.
    fn choose_branches(
        &mut self,
        state_before: &StateBefore<'_>,
        request: &TxnRequest,
        depth: usize,
        work: &mut usize,
    ) -> Poll<Result<(), RequestFailure>> {
        if self.has_chosen_all {
            return Poll::Ready(Ok(()));
        }
        // A transaction that is not on the stack yet has still to evaluate its compares.
        if depth == self.checking_stack.len() {
            let StateBefore { reader, has_compare_limit, .. } = *state_before;
            let compares =
                self.compares.all_hold(reader, &request.compare, has_compare_limit, work);
            let succeeded = ready!(compares)?;
            self.chosen_branches.push_back(succeeded);
            self.checking_stack.push(BranchCheck { succeeded, checked_operations: 0 });
        }
        while let BranchCheck { succeeded, checked_operations } = self.checking_stack[depth]
            && let Some(op) = chosen_branch(request, succeeded).get(checked_operations)
        {
            if *work == 0 {
                return Poll::Pending;
            }
            match &op.request {
                Some(Request::RequestTxn(nested)) => {
                    ready!(self.choose_branches(state_before, nested, depth + 1, work))?;
                }
                Some(operation) => self.check_operation(state_before, operation)?,
                None => {}
            }
            spend(work, work::CHECK_COST);
            self.checking_stack[depth].checked_operations += 1;
        }
        self.checking_stack.pop();
        self.has_chosen_all = depth == OUTERMOST_DEPTH;
        Poll::Ready(Ok(()))
    }

    /// Checks that an operation of a chosen branch will not fail.
    fn check_operation(
        &mut self,
        state_before: &StateBefore<'_>,
        operation: &Request,
    ) -> Result<(), RequestFailure> {
        let is_deleted =
            |key: &Bytes| self.open_deletion_start.as_ref().is_some_and(|from| from <= key);
        match operation {
            Request::RequestRange(range) => check_range(state_before.state, range)?,
            Request::RequestPut(put) => {
                check_put(state_before.reader, put)?;
                if (put.ignore_value || put.ignore_lease) && is_deleted(&put.key) {
                    return Err(Rejected::KeyNotFound.into());
                }
            }
            Request::RequestDeleteRange(delete)
                if *delete.range_end == [0] && !is_deleted(&delete.key) =>
            {
                self.open_deletion_start = Some(delete.key.clone());
            }
            Request::RequestDeleteRange(_) | Request::RequestTxn(_) => {}
        }
        Ok(())
    }

    /// Step 3 for the transaction at `depth`. `run_operation` runs a range, a put or a deletion.
    fn run_branch(
        &mut self,
        request: &TxnRequest,
        depth: usize,
        work: &mut usize,
        run_operation: &mut impl FnMut(&Request, &mut usize) -> Poll<Checked<Response>>,
    ) -> Poll<Checked<TxnResponse>> {
        // A transaction that is not on the stack yet begins its response. After a pause, the
        // responses so far say where to continue.
        if depth == self.running_stack.len() {
            let succeeded =
                self.chosen_branches.pop_front().expect("invariant: each has chosen a branch");
            let responses = Vec::with_capacity(chosen_branch(request, succeeded).len());
            // The response of a nested transaction has an empty header. The caller replaces the
            // outermost one.
            let header = Some(ResponseHeader::default());
            self.running_stack.push(TxnResponse { header, succeeded, responses });
        }
        while let TxnResponse { succeeded, responses, .. } = &self.running_stack[depth]
            && let Some(op) = chosen_branch(request, *succeeded).get(responses.len())
        {
            if *work == 0 {
                RarePath::PausedTransaction.mark_test_coverage();
                return Poll::Pending;
            }
            let response = match &op.request {
                Some(Request::RequestTxn(nested)) => {
                    let nested = ready!(self.run_branch(nested, depth + 1, work, run_operation))?;
                    Some(Response::ResponseTxn(nested))
                }
                Some(request) => Some(ready!(run_operation(request, work))?),
                None => None,
            };
            self.running_stack[depth].responses.push(ResponseOp { response });
        }
        spend(work, work::OPERATION_COST);
        Poll::Ready(Ok(self.running_stack.pop().expect("invariant: the response was begun above")))
    }
}

/// Checks a range within a transaction. Unlike in a plain range, only 0 means the newest revision:
/// a negative one is rejected if it is below the compacted revision, which is -1 before the first
/// compaction.
fn check_range(state: &StoreState, request: &RangeRequest) -> Result<(), Rejected> {
    validate::range(request)?;
    match Revision(request.revision) {
        Revision(0) => Ok(()),
        requested => state.check_readable(requested),
    }
}

/// A transaction without [writes](has_writes), which runs on a view and not through the log.
#[derive(Debug)]
pub struct TxnRead {
    view: View,
    request: TxnRequest,
    progress: TxnProgress,
    response_builder: ResponseBuilder,
}

impl TxnRead {
    pub fn new(view: View, request: TxnRequest) -> Self {
        assert!(!has_writes(&request), "invariant: a transaction that writes is proposed");
        Self {
            view,
            request,
            progress: TxnProgress::default(),
            response_builder: ResponseBuilder::default(),
        }
    }

    /// Continues until `work` is spent. Do not call it again after `Ready`.
    pub fn step(&mut self, work: usize) -> Checked<Poll<Result<ResponseDraft, Rejected>>> {
        match self.draft_response(work) {
            Poll::Ready(result) => separate_damage(result).map(Poll::Ready),
            Poll::Pending => Ok(Poll::Pending),
        }
    }

    fn draft_response(&mut self, mut work: usize) -> Poll<Result<ResponseDraft, RequestFailure>> {
        let Self { view, request, progress, response_builder } = self;
        let newest = view.revision();
        // The limit on the number of compared keys keeps a transaction from blocking all writes. A
        // read blocks none.
        let state_before =
            StateBefore { reader: view.snapshot(), state: view.state(), has_compare_limit: false };
        ready!(progress.choose_branches(&state_before, request, OUTERMOST_DEPTH, &mut work))?;
        let mut run_operation = |request: &Request, work: &mut usize| {
            let Request::RequestRange(range) = request else {
                unreachable!("invariant: no writes")
            };
            Poll::Ready(Ok(response_builder.defer_range(range, ChangeId::last_of(newest), work)))
        };
        let response =
            ready!(progress.run_branch(request, OUTERMOST_DEPTH, &mut work, &mut run_operation))?;
        let response = TxnResponse { header: header(newest), ..response };
        Poll::Ready(
            Ok(std::mem::take(response_builder).into_draft(Response::ResponseTxn(response))),
        )
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    pub fn into_request(self) -> TxnRequest {
        self.request
    }

    /// Estimated memory that the transaction takes while its compares and operations run.
    pub fn held_bytes(&self) -> usize {
        count_compares_and_operations(&self.request) * OPERATION_BYTES
    }
}
