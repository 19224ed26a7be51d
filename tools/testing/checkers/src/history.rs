//! The input of the checkers: the requests of the clients with responses and times, and all events
//! of the store.

use std::fmt;

use bytes::Bytes;
use urd_proto::etcdserverpb::request_op::Request as Op;
use urd_proto::etcdserverpb::response_op::Response as OpResponse;
use urd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use urd_proto::mvccpb::{Event, KeyValue};

use super::Violation;

/// The revision of an empty store.
pub const FIRST_REVISION: i64 = 1;
/// Longest part of a key or value in a text.
const SHOWN_BYTES: usize = 40;

/// One request of one client.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientOperation {
    /// A client has one open request at a time.
    pub client: u32,
    /// Start time in nanoseconds. All operations of a history share a clock.
    pub begun: u64,
    /// Time of the response. `None`: no response.
    pub ended: Option<u64>,
    pub request: ClientRequest,
    pub answer: ClientOutcome,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ClientRequest {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compaction(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
}

#[derive(Clone, Debug, PartialEq)]
pub enum ClientResponse {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
}

/// The outcome that the client knows.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientOutcome {
    Done(ClientResponse),
    /// The request was not applied. The text is the error.
    Refused(String),
    /// No response, or one that does not tell: the request may be applied at any later time, at
    /// most once.
    Unknown,
}

impl ClientOutcome {
    /// Whether the error, in etcd's words, reports missing space or an alarm.
    pub fn is_refused_for_space(&self) -> bool {
        matches!(self, ClientOutcome::Refused(reason) if reason.contains("database space exceeded"))
    }
}

impl ClientOperation {
    /// The response's revision.
    pub fn revision(&self) -> Option<i64> {
        match &self.answer {
            ClientOutcome::Done(response) => Some(response.revision()),
            ClientOutcome::Refused(_) | ClientOutcome::Unknown => None,
        }
    }

    pub fn response(&self) -> Option<&ClientResponse> {
        match &self.answer {
            ClientOutcome::Done(response) => Some(response),
            ClientOutcome::Refused(_) | ClientOutcome::Unknown => None,
        }
    }
}

impl ClientRequest {
    /// Whether the request can change a key.
    pub fn may_write(&self) -> bool {
        match self {
            ClientRequest::Put(_)
            | ClientRequest::DeleteRange(_)
            | ClientRequest::LeaseRevoke(_) => true,
            ClientRequest::Txn(txn) => txn_may_write(txn),
            ClientRequest::Range(_)
            | ClientRequest::Compaction(_)
            | ClientRequest::LeaseGrant(_) => false,
        }
    }

    /// Whether the request can change anything, also a lease. Clients may not repeat it.
    pub fn is_write(&self) -> bool {
        self.may_write()
            || matches!(self, ClientRequest::LeaseGrant(_) | ClientRequest::Compaction(_))
    }

    /// Whether the request can need more space, so that it may be refused without any.
    pub fn may_grow(&self) -> bool {
        match self {
            ClientRequest::Put(_) | ClientRequest::LeaseGrant(_) => true,
            ClientRequest::Txn(txn) => txn_may_put(txn),
            _ => false,
        }
    }

    /// Whether a member may respond with old data. As in etcd, that includes transactions with only
    /// serializable ranges, or without operations.
    pub fn is_serializable(&self) -> bool {
        match self {
            ClientRequest::Range(range) => range.serializable,
            ClientRequest::Txn(txn) => txn.success.iter().chain(&txn.failure).all(
                |op| matches!(&op.request, Some(Op::RequestRange(range)) if range.serializable),
            ),
            _ => false,
        }
    }
}

/// Whether any operation, in both branches, is a put.
fn txn_may_put(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestPut(_)) => true,
        Some(Op::RequestTxn(nested)) => txn_may_put(nested),
        _ => false,
    })
}

/// Whether any operation, in both branches, can change a key.
fn txn_may_write(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestPut(_) | Op::RequestDeleteRange(_)) => true,
        Some(Op::RequestTxn(nested)) => txn_may_write(nested),
        Some(Op::RequestRange(_)) | None => false,
    })
}

impl ClientResponse {
    /// The revision in the header.
    pub fn revision(&self) -> i64 {
        let header = match self {
            ClientResponse::Range(response) => &response.header,
            ClientResponse::Put(response) => &response.header,
            ClientResponse::DeleteRange(response) => &response.header,
            ClientResponse::Txn(response) => &response.header,
            ClientResponse::Compaction(response) => &response.header,
            ClientResponse::LeaseGrant(response) => &response.header,
            ClientResponse::LeaseRevoke(response) => &response.header,
        };
        header.as_ref().map_or(0, |header| header.revision)
    }

    /// Whether the response reports changed keys. False for `LeaseRevoke`, whose response does not
    /// say whether keys were deleted.
    pub fn says_it_wrote(&self) -> bool {
        match self {
            ClientResponse::Put(_) => true,
            ClientResponse::DeleteRange(response) => response.deleted > 0,
            ClientResponse::Txn(response) => txn_wrote(response),
            _ => false,
        }
    }

    /// Calls `show` for all headers, also those in transactions.
    pub fn for_each_header(&mut self, show: &mut impl FnMut(&mut ResponseHeader)) {
        let own = match self {
            ClientResponse::Range(response) => &mut response.header,
            ClientResponse::Put(response) => &mut response.header,
            ClientResponse::DeleteRange(response) => &mut response.header,
            ClientResponse::Compaction(response) => &mut response.header,
            ClientResponse::LeaseGrant(response) => &mut response.header,
            ClientResponse::LeaseRevoke(response) => &mut response.header,
            ClientResponse::Txn(response) => return txn_headers(response, show),
        };
        own.iter_mut().for_each(show);
    }

    /// Calls `show` for all key-values in order.
    pub fn for_each_key_value(&mut self, show: &mut impl FnMut(&mut KeyValue)) {
        match self {
            ClientResponse::Range(response) => response.kvs.iter_mut().for_each(show),
            ClientResponse::Put(response) => response.prev_kv.iter_mut().for_each(show),
            ClientResponse::DeleteRange(response) => response.prev_kvs.iter_mut().for_each(show),
            ClientResponse::Txn(response) => txn_key_values(response, show),
            ClientResponse::Compaction(_)
            | ClientResponse::LeaseGrant(_)
            | ClientResponse::LeaseRevoke(_) => {}
        }
    }
}

fn txn_wrote(response: &TxnResponse) -> bool {
    response.responses.iter().any(|op| match &op.response {
        Some(OpResponse::ResponsePut(_)) => true,
        Some(OpResponse::ResponseDeleteRange(response)) => response.deleted > 0,
        Some(OpResponse::ResponseTxn(nested)) => txn_wrote(nested),
        Some(OpResponse::ResponseRange(_)) | None => false,
    })
}

fn txn_headers(response: &mut TxnResponse, show: &mut impl FnMut(&mut ResponseHeader)) {
    response.header.iter_mut().for_each(&mut *show);
    for op in &mut response.responses {
        match &mut op.response {
            Some(OpResponse::ResponseRange(range)) => range.header.iter_mut().for_each(&mut *show),
            Some(OpResponse::ResponsePut(put)) => put.header.iter_mut().for_each(&mut *show),
            Some(OpResponse::ResponseDeleteRange(delete)) => {
                delete.header.iter_mut().for_each(&mut *show);
            }
            Some(OpResponse::ResponseTxn(nested)) => txn_headers(nested, show),
            None => {}
        }
    }
}

fn txn_key_values(response: &mut TxnResponse, show: &mut impl FnMut(&mut KeyValue)) {
    for op in &mut response.responses {
        match &mut op.response {
            Some(OpResponse::ResponseRange(range)) => range.kvs.iter_mut().for_each(&mut *show),
            Some(OpResponse::ResponsePut(put)) => put.prev_kv.iter_mut().for_each(&mut *show),
            Some(OpResponse::ResponseDeleteRange(delete)) => {
                delete.prev_kvs.iter_mut().for_each(&mut *show);
            }
            Some(OpResponse::ResponseTxn(nested)) => txn_key_values(nested, show),
            None => {}
        }
    }
}

/// All events of the store from the first write on, by revision, without a gap.
///
/// A simulator collects them from the applied entries, a test with processes from a watch on all
/// keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventTimeline {
    /// Invariant: item `nth` has the events of revision `FIRST_REVISION + 1 + nth`, at least one.
    revisions: Vec<Vec<Event>>,
}

impl EventTimeline {
    /// Fails if a revision is missing, out of order or empty, or has an event of another revision.
    pub fn new(
        revisions: impl IntoIterator<Item = (i64, Vec<Event>)>,
    ) -> Result<EventTimeline, Violation> {
        let mut timeline = EventTimeline::default();
        for (revision, events) in revisions {
            timeline.push(revision, events)?;
        }
        Ok(timeline)
    }

    /// A timeline from single events, as a watch delivers them.
    pub fn of_events(events: impl IntoIterator<Item = Event>) -> Result<EventTimeline, Violation> {
        let mut revisions: Vec<(i64, Vec<Event>)> = Vec::new();
        for event in events {
            let revision = revision_of(&event);
            match revisions.last_mut() {
                Some((last, events)) if *last == revision => events.push(event),
                _ => revisions.push((revision, vec![event])),
            }
        }
        EventTimeline::new(revisions)
    }

    /// Adds the next revision.
    pub fn push(&mut self, revision: i64, events: Vec<Event>) -> Result<(), Violation> {
        let next = self.last() + 1;
        if revision != next {
            return Err(Violation::new(format!(
                "the truth has revision {revision} after {}",
                next - 1
            )));
        }
        if events.is_empty() || events.iter().any(|event| revision_of(event) != revision) {
            let text = format!("the truth's revision {revision} has the events {events:?}");
            return Err(Violation::new(text));
        }
        self.revisions.push(events);
        Ok(())
    }

    /// The newest revision.
    pub fn last(&self) -> i64 {
        FIRST_REVISION + self.revisions.len() as i64
    }

    /// The events of a revision. Empty for an unknown revision.
    pub fn events(&self, revision: i64) -> &[Event] {
        let nth = usize::try_from(revision - FIRST_REVISION - 1).ok();
        nth.and_then(|nth| self.revisions.get(nth)).map_or(&[], Vec::as_slice)
    }

    /// All revisions from `from` on, each with its events.
    pub fn since(&self, from: i64) -> impl Iterator<Item = (i64, &[Event])> {
        (from.max(FIRST_REVISION + 1)..=self.last())
            .map(|revision| (revision, self.events(revision)))
    }
}

pub fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

pub fn key_of(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}

/// Whether a key is in a range of a request.
pub fn in_range(key: &[u8], from: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == from,
        [0] => key >= from,
        end => key >= from && key < end,
    }
}

/// Formats a key or value for messages.
pub fn shown(bytes: &[u8]) -> String {
    let part = bytes.get(..SHOWN_BYTES).unwrap_or(bytes);
    let more = if part.len() < bytes.len() { "..." } else { "" };
    format!("{}{more}", part.escape_ascii())
}

/// Formats a range for messages.
pub fn shown_range(key: &Bytes, end: &Bytes) -> String {
    if end.is_empty() { shown(key) } else { format!("[{}, {})", shown(key), shown(end)) }
}

impl fmt::Display for ClientRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientRequest::Range(range) => {
                let kind = if range.serializable { "serializable range" } else { "range" };
                write!(f, "{kind} {}", shown_range(&range.key, &range.range_end))?;
                if range.revision > 0 { write!(f, " at {}", range.revision) } else { Ok(()) }
            }
            ClientRequest::Put(put) => {
                write!(f, "put {} = {}", shown(&put.key), shown(&put.value))?;
                if put.lease == 0 { Ok(()) } else { write!(f, " with lease {:x}", put.lease) }
            }
            ClientRequest::DeleteRange(delete) => {
                write!(f, "delete {}", shown_range(&delete.key, &delete.range_end))
            }
            ClientRequest::Txn(txn) => {
                let compares = txn.compare.len();
                let then = txn.success.len();
                let otherwise = txn.failure.len();
                write!(f, "txn of {compares} compares, {then} or {otherwise} operations")?;
                match txn.compare.first() {
                    Some(compare) => write!(f, ", on {}", shown(&compare.key)),
                    None => Ok(()),
                }
            }
            ClientRequest::Compaction(compaction) => {
                write!(f, "compaction to {}", compaction.revision)
            }
            ClientRequest::LeaseGrant(grant) => write!(f, "grant of lease {:x}", grant.id),
            ClientRequest::LeaseRevoke(revoke) => write!(f, "revocation of lease {:x}", revoke.id),
        }
    }
}

impl fmt::Display for ClientOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {}'s {} begun at {}", self.client, self.request, millis(self.begun))?;
        if let Some(ended) = self.ended {
            write!(f, ", ended at {}", millis(ended))?;
        }
        match &self.answer {
            ClientOutcome::Done(response) => {
                write!(f, ", done at revision {}", response.revision())
            }
            ClientOutcome::Refused(reason) => write!(f, ", refused: {reason}"),
            ClientOutcome::Unknown => f.write_str(", not answered"),
        }
    }
}

fn millis(nanos: u64) -> String {
    format!("{}.{:03} ms", nanos / 1_000_000, nanos / 1_000 % 1_000)
}
