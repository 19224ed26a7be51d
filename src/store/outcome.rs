//! The outcomes of applied requests, and how a [`ResponseDraft`] becomes a whole response.

use urd_base::error::Rejected;
use urd_engine::Checked;
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_proto::etcdserverpb::{
    AlarmResponse, CompactionResponse, DeleteRangeResponse, DowngradeResponse, LeaseGrantResponse,
    LeaseRevokeResponse, MemberAddResponse, MemberPromoteResponse, MemberRemoveResponse,
    MemberUpdateResponse, PutResponse, TxnResponse,
};
use urd_proto::header::ResponseWithHeader;
use urd_proto::mvccpb::KeyValue;

use super::draft::{ResponseBuilder, ResponseDraft};
use super::scan::ScanEnd;
use super::v2;
use super::view::View;
use super::work::{self, spend};

/// The result of a request, equal on every member.
pub type CommandOutcome = Result<CommandResponse, Rejected>;

/// The response to a request. Its header has only the revision: the API layer fills in the rest.
#[derive(Clone, Debug, PartialEq)]
pub enum CommandResponse {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Draft(Box<ResponseDraft>),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    /// Remaining TTLs were recorded. Only the proposing member waits for this response.
    LeaseCheckpoints,
    /// Expired leases were revoked. Only the proposing member waits for this response.
    LeaseExpiry,
    Alarm(AlarmResponse),
    MemberAdd(MemberAddResponse),
    MemberRemove(MemberRemoveResponse),
    MemberPromote(MemberPromoteResponse),
    MemberUpdate(MemberUpdateResponse),
    /// A member's name and client URLs were stored. Only that member waits for this response.
    MemberPublish,
    /// A `ClusterVersion` or `Identify` command was applied. No request waits for this response.
    ClusterVersion,
    /// Has only a header, so it decodes as any of etcd's auth responses. For a login, the API layer
    /// adds the token.
    Auth(ResponseWithHeader),
    V2(Box<v2::Outcome>),
    /// The number of `expire` events of v2 nodes. Only the proposing member waits for this
    /// response.
    V2Expiry(u64),
    /// A migration step was applied. Only the migration waits for this response.
    Migration,
    Downgrade(DowngradeResponse),
}

impl ResponseBuilder {
    /// The response to an applied request: a [`ResponseDraft`] if key-values must still be read for
    /// it, or else the final response.
    pub(super) fn into_response(self, response: Operation) -> CommandResponse {
        if self.reads.is_empty() {
            final_response(response)
        } else {
            CommandResponse::Draft(Box::new(self.into_draft(response)))
        }
    }
}

fn final_response(response: Operation) -> CommandResponse {
    match response {
        Operation::ResponsePut(response) => CommandResponse::Put(response),
        Operation::ResponseDeleteRange(response) => CommandResponse::DeleteRange(response),
        Operation::ResponseTxn(response) => CommandResponse::Txn(response),
        Operation::ResponseRange(_) => unreachable!("invariant: ranges are in transactions"),
    }
}

impl ResponseDraft {
    /// Fills in the response's key-values from `view`. Returns `Err(self)` if that costs more than
    /// copying about `work` bytes.
    pub fn complete(self, view: &View, work: usize) -> Checked<Result<CommandResponse, Self>> {
        Ok(match self.read(view, work)? {
            Some(key_values) => Ok(self.fill(key_values)),
            None => Err(self),
        })
    }

    /// `None` if reading costs more than copying about `work` bytes. The last value may exceed that.
    pub fn read(&self, view: &View, mut work: usize) -> Checked<Option<DraftKeyValues>> {
        let mut read_results = Vec::new();
        for read in &self.reads {
            if work == 0 {
                return Ok(None);
            }
            let mut kvs: Vec<KeyValue> = Vec::new();
            let Some(end) = read.begin_scan(view)?.step(view.snapshot(), &mut work, &mut kvs)?
            else {
                return Ok(None);
            };
            spend(&mut work, work::OPERATION_COST);
            read_results.push(ReadResult { operation_index: read.operation_index, kvs, end });
        }
        Ok(Some(DraftKeyValues(read_results)))
    }

    /// `key_values` must be from this draft's [`read`](Self::read).
    pub fn fill(mut self, key_values: DraftKeyValues) -> CommandResponse {
        fill_in(&mut self.response, key_values.0);
        final_response(self.response)
    }
}

/// What a draft lacks.
#[derive(Debug)]
pub struct DraftKeyValues(Vec<ReadResult>);

impl DraftKeyValues {
    pub fn encoded_len(&self) -> usize {
        self.0.iter().flat_map(|read| &read.kvs).map(prost::Message::encoded_len).sum()
    }
}

/// The key-values for the response of one range, put or deletion.
#[derive(Debug)]
struct ReadResult {
    operation_index: usize,
    kvs: Vec<KeyValue>,
    end: ScanEnd,
}

/// Moves each of the `read_results`, which are in the order of the operations, into the response of
/// its operation.
fn fill_in(response: &mut Operation, read_results: Vec<ReadResult>) {
    let mut read_results = read_results.into_iter().peekable();
    let mut operation_index = 0;
    for_each_operation(response, &mut |response| {
        if let Some(ReadResult { mut kvs, end, .. }) =
            read_results.next_if(|read| read.operation_index == operation_index)
        {
            match response {
                Operation::ResponseRange(range) => {
                    range.kvs = kvs;
                    range.more = end.more;
                    range.count = end.count;
                }
                Operation::ResponsePut(put) => put.prev_kv = kvs.pop(),
                Operation::ResponseDeleteRange(delete) => delete.prev_kvs = kvs,
                Operation::ResponseTxn(_) => unreachable!("invariant: it has no key-values"),
            }
        }
        operation_index += 1;
    });
    debug_assert!(read_results.next().is_none(), "invariant: each read belongs to an operation");
}

/// Calls `visit` with the response of each range, put and deletion, in order.
fn for_each_operation(response: &mut Operation, visit: &mut impl FnMut(&mut Operation)) {
    let Operation::ResponseTxn(txn) = response else { return visit(response) };
    for nested in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        for_each_operation(nested, visit);
    }
}
