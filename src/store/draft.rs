//! Responses that lack their key-values.
//!
//! Applying an entry does its compares and writes, and reads no key-values: every member and every
//! replay would pay for them. For each range, and for each `prev_kv`, it records what to read and
//! after which change. Only the member that answers reads them, from the view that publishes the
//! entry. That view has all versions that are needed, because a compaction removes nothing until
//! one pass after the compaction was published.
//!
//! A short draft is completed at once ([`ResponseDraft::complete`]), a long one in parts
//! ([`LargeRead`](super::LargeRead)).

use std::task::{Poll, ready};

use prost::Message;
use urd_base::ids::Revision;
use urd_engine::{ChangeId, Checked};
use urd_proto::etcdserverpb::range_request::SortTarget;
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnResponse,
};

use super::encoding::header;
use super::failure::separate_damage;
use super::mvcc::KeyWriter;
use super::scan::Scan;
use super::view::View;
use super::work::{self, spend};

/// Estimated memory of one operation of a transaction: first its request, and then its response and
/// its scan.
pub const OPERATION_BYTES: usize = 512;

/// The response to an applied put, deletion or transaction, without its key-values.
#[derive(Clone, Debug, PartialEq)]
pub struct ResponseDraft {
    pub(super) response: Operation,
    /// In the order of the operations.
    pub(super) reads: Vec<DeferredRead>,
    /// Number of ranges, puts and deletions in the request, including those of nested transactions.
    pub(super) operation_count: usize,
}

/// A read of the key-values for one operation's response, postponed until the entry is applied and
/// published.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct DeferredRead {
    /// Which operation of the request gets the key-values. Counts ranges, puts and deletions from
    /// 0, nested ones included.
    pub(super) operation_index: usize,
    request: RangeRequest,
    /// The response's key-values are read from the store as it was right after this change.
    pub(super) until: ChangeId,
}

impl DeferredRead {
    pub(super) fn is_sorted(&self) -> bool {
        self.request.sort_target() != SortTarget::Key
    }

    pub(super) fn begin_scan(&self, view: &View) -> Checked<Scan> {
        assert!(self.until.revision <= view.revision(), "invariant: the view contains the request");
        let scan = separate_damage(Scan::new(view, &self.request, self.until))?;
        Ok(scan.expect("invariant: all operations were checked before the first one ran"))
    }
}

/// Runs the operations of one request, and records which key-values must be read later for its
/// response.
#[derive(Debug, Default)]
pub(super) struct ResponseBuilder {
    pub(super) reads: Vec<DeferredRead>,
    operation_count: usize,
    /// Set while a range deletion is paused.
    paused_deletion_start: Option<DeletionStart>,
}

/// The state of a request just before one of its range deletions.
#[derive(Clone, Copy, Debug)]
struct DeletionStart {
    last_change: ChangeId,
    /// Number of key changes that the request had made.
    change_count: u32,
}

impl ResponseBuilder {
    /// Defers a validated range, and returns its response without key-values. `last_change` is the
    /// store's last change before this operation.
    pub(super) fn defer_range(
        &mut self,
        request: &RangeRequest,
        last_change: ChangeId,
        work: &mut usize,
    ) -> Operation {
        let reads_newest = request.revision <= 0;
        let until =
            if reads_newest { last_change } else { ChangeId::last_of(Revision(request.revision)) };
        self.defer_read(request.clone(), until);
        self.advance_to_next_operation();
        spend(work, work::OPERATION_COST);
        Operation::ResponseRange(RangeResponse {
            header: header(last_change.revision),
            ..Default::default()
        })
    }

    /// Applies a validated put, and defers the read of `prev_kv`.
    pub(super) fn apply_put(
        &mut self,
        writer: &mut KeyWriter<'_>,
        request: &PutRequest,
        work: &mut usize,
    ) -> Checked<PutResponse> {
        let change_before_put = writer.last_change();
        let key_existed = writer.put(request, work)?;
        if request.prev_kv && key_existed {
            self.defer_read(
                RangeRequest { key: request.key.clone(), ..RangeRequest::default() },
                change_before_put,
            );
        }
        self.advance_to_next_operation();
        Ok(PutResponse { header: header(writer.revision()), prev_kv: None })
    }

    pub(super) fn apply_delete(
        &mut self,
        writer: &mut KeyWriter<'_>,
        request: &DeleteRangeRequest,
        work: &mut usize,
    ) -> Poll<Checked<DeleteRangeResponse>> {
        let start = *self.paused_deletion_start.get_or_insert(DeletionStart {
            last_change: writer.last_change(),
            change_count: writer.change_count(),
        });
        ready!(writer.delete_range(request, start.change_count, work))?;
        self.paused_deletion_start = None;
        let deleted = i64::from(writer.change_count() - start.change_count);
        if request.prev_kv && deleted > 0 {
            let DeleteRangeRequest { key, range_end, .. } = request.clone();
            self.defer_read(
                RangeRequest { key, range_end, ..RangeRequest::default() },
                start.last_change,
            );
        }
        self.advance_to_next_operation();
        Poll::Ready(Ok(DeleteRangeResponse {
            header: header(writer.revision()),
            deleted,
            prev_kvs: Vec::new(),
        }))
    }

    fn defer_read(&mut self, request: RangeRequest, until: ChangeId) {
        self.reads.push(DeferredRead { operation_index: self.operation_count, request, until });
    }

    fn advance_to_next_operation(&mut self) {
        debug_assert!(
            self.paused_deletion_start.is_none(),
            "invariant: a paused deletion ends first"
        );
        self.operation_count += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.paused_deletion_start.is_none()
    }

    pub(super) fn into_draft(self, response: Operation) -> ResponseDraft {
        ResponseDraft { response, reads: self.reads, operation_count: self.operation_count }
    }
}

impl ResponseDraft {
    /// The response without its key-values.
    pub fn response(&self) -> &Operation {
        &self.response
    }

    pub fn revision(&self) -> Revision {
        let header = match &self.response {
            Operation::ResponseRange(response) => &response.header,
            Operation::ResponsePut(response) => &response.header,
            Operation::ResponseDeleteRange(response) => &response.header,
            Operation::ResponseTxn(response) => &response.header,
        };
        Revision(header.map_or(0, |header| header.revision))
    }

    /// Encodes the response as protobuf, without its key-values and without a transaction's nested
    /// responses.
    pub fn head(&self) -> Vec<u8> {
        match &self.response {
            Operation::ResponseRange(response) => response.encode_to_vec(),
            Operation::ResponsePut(response) => response.encode_to_vec(),
            Operation::ResponseDeleteRange(response) => response.encode_to_vec(),
            &Operation::ResponseTxn(TxnResponse { header, succeeded, .. }) => {
                TxnResponse { header, succeeded, responses: Vec::new() }.encode_to_vec()
            }
        }
    }
}
