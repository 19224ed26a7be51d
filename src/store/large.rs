//! Responses that are too large to be encoded at once: first measured, then encoded in parts from their view.
//!
//! gRPC sends the length of a message before the message. So a first walk adds up the length of the response
//! ([`LargeRead`]), and a second one encodes it ([`LargeMessage`]), a part whenever the connection has space. Between two parts
//! only the position of the second walk is kept, whatever the response's size. Long values are copied in parts, too.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use urd_engine::Checked;
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_proto::etcdserverpb::{RangeResponse, ResponseHeader};

use super::change_id::ChangeId;
use super::draft::{DeferredRead, OPERATION_BYTES, ResponseDraft};
use super::encoding::{KVS_TAG, KeyValueFields, KeyValueShape};
use super::range_scan::RangeScan;
use super::record::{Live, Loaded};
use super::scan::{RangeSink, Scan, ScanEnd, ScanMeasure};
use super::view::View;
use super::work::{self, spend};

/// Scan budget for one part of a large response. It bounds the time spent on records that are skipped.
const PART_WORK_BYTES: usize = 512 * 1024;
/// Field number of `TxnResponse.responses`.
const RESPONSES_FIELD: u32 = 3;
/// Tags of `PutResponse.prev_kv` and `DeleteRangeResponse.prev_kvs`: fields 2 and 3, length-delimited.
const PREV_KV_TAG: u8 = 2 << 3 | 2;
const PREV_KVS_TAG: u8 = 3 << 3 | 2;

/// A large response while its length is being computed: gRPC sends the length before the message.
#[derive(Debug)]
pub struct LargeRead {
    view: View,
    /// The large response without its key-values, which are read from the store while it is sent.
    response: Operation,
    /// The key-values of a range request that were already encoded when its response turned out to be large.
    begun: Bytes,
    /// The response's reads of ranges and `prev_kv`s that are still to be measured, in order.
    waiting: std::vec::IntoIter<DeferredRead>,
    /// The range or `prev_kv` read that is being measured: (index of its operation, its scan, its encoded size so far).
    current: Option<(usize, Box<Scan>, ScanMeasure)>,
    measured: VecDeque<Measured>,
    /// Encoded size of the large response's key-values, counting only the ranges and `prev_kv`s that are completely measured.
    bytes: u64,
    /// Estimated memory that the unsent response holds, except for the range scan in progress.
    held_bytes: usize,
}

#[derive(Debug)]
struct Measured {
    operation: usize,
    scan: Box<Scan>,
    bytes: u64,
    end: ScanEnd,
}

impl LargeRead {
    /// Continues a range request after its response turned out to be large. `begun` has the key-values that are already encoded.
    pub fn range(scan: RangeScan, begun: Bytes) -> Self {
        let (view, scan) = scan.into_parts();
        let response = Operation::ResponseRange(RangeResponse::default());
        let read = Self::draft(view, ResponseDraft { response, reads: Vec::new(), operations: 0 });
        let current = Some((0, Box::new(scan), ScanMeasure::default()));
        Self { held_bytes: begun.len(), begun, current, ..read }
    }

    /// Prepares to read from `view` the key-values that the response in `draft` lacks.
    pub fn draft(view: View, draft: ResponseDraft) -> Self {
        Self {
            view,
            response: draft.response,
            begun: Bytes::new(),
            waiting: draft.reads.into_iter(),
            current: None,
            measured: VecDeque::new(),
            bytes: 0,
            held_bytes: draft.operations * OPERATION_BYTES,
        }
    }

    /// Adds up the response's length until about `budget_bytes` have been read. True once the length is known.
    pub fn measure(&mut self, mut budget_bytes: usize) -> Checked<bool> {
        let snapshot = self.view.snapshot();
        loop {
            if self.current.is_none()
                && let Some(read) = self.waiting.next()
            {
                let scan = Box::new(read.scan(&self.view)?);
                self.current = Some((read.operation, scan, ScanMeasure::default()));
            }
            let Some((operation, mut scan, mut measure)) = self.current.take() else { break };
            let Some(end) = scan.measure(snapshot, &mut budget_bytes, &mut measure)? else {
                self.current = Some((operation, scan, measure));
                return Ok(false);
            };
            let bytes = measure.bytes.0;
            self.bytes += bytes;
            self.held_bytes += scan.held_bytes();
            self.measured.push_back(Measured { operation, scan, bytes, end });
            spend(&mut budget_bytes, work::OPERATION);
            if budget_bytes == 0 {
                break;
            }
        }
        Ok(self.waiting.len() == 0)
    }

    /// Encoded size of the key-values measured so far: a lower bound of the large response's length.
    pub fn bytes(&self) -> u64 {
        let current = self.current.as_ref().map_or(0, |(.., measure)| measure.bytes.0);
        self.begun.len() as u64 + self.bytes + current
    }

    /// Estimated memory that the unsent response holds. It grows while a range is sorted, but not after the response is measured.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes + self.current.as_ref().map_or(0, |(_, scan, _)| scan.held_bytes())
    }

    /// Turns the response into a message to encode, with `head` as its header. [`LargeRead::measure`] must have returned true.
    pub fn into_message(mut self, head: ResponseHeader) -> LargeMessage {
        let is_measured = self.current.is_none() && self.waiting.len() == 0;
        assert!(is_measured, "invariant: the response's length is known");
        *match &mut self.response {
            Operation::ResponseRange(response) => &mut response.header,
            Operation::ResponsePut(response) => &mut response.header,
            Operation::ResponseDeleteRange(response) => &mut response.header,
            Operation::ResponseTxn(response) => &mut response.header,
        } = Some(head);
        let mut layout =
            Layout { message: LargeMessage::new(self.view), measured: self.measured, operation: 0 };
        layout.message.push_bytes(self.begun);
        layout.add(self.response);
        assert!(layout.measured.is_empty(), "invariant: each read belongs to an operation");
        layout.message
    }
}

/// Lays out a response as a sequence of encoded bytes and of range scans that are encoded later.
struct Layout {
    message: LargeMessage,
    measured: VecDeque<Measured>,
    /// Index of the next range, put or deletion to add to the response. Used to find that operation's key-values in `measured`.
    operation: usize,
}

impl Layout {
    /// Appends an operation's response to the outgoing message. The key-values of a range come before its other fields, those of
    /// a put or a deletion after them.
    fn add(&mut self, response: Operation) {
        match response {
            Operation::ResponseRange(response) => {
                let end = self.add_key_values(KVS_TAG);
                let ScanEnd { more, count } = end.expect("invariant: each range is read");
                let tail = RangeResponse { more, count, ..response };
                self.message.push_bytes(tail.encode_to_vec().into());
            }
            Operation::ResponsePut(response) => {
                self.message.push_bytes(response.encode_to_vec().into());
                self.add_key_values(PREV_KV_TAG);
            }
            Operation::ResponseDeleteRange(response) => {
                self.message.push_bytes(response.encode_to_vec().into());
                self.add_key_values(PREV_KVS_TAG);
            }
            Operation::ResponseTxn(mut response) => {
                let operations = std::mem::take(&mut response.responses);
                self.message.push_bytes(response.encode_to_vec().into());
                for op in operations {
                    self.add_to_txn(op.response);
                }
            }
        }
    }

    /// Adds the key-values of the response's next range, put or deletion, as a scan that runs while the response is sent. Returns
    /// the scan's `more` and `count`, or `None` if that operation reads no key-values.
    fn add_key_values(&mut self, tag: u8) -> Option<ScanEnd> {
        let operation = self.operation;
        self.operation += 1;
        let Measured { scan, bytes, end, .. } =
            self.measured.pop_front_if(|measured| measured.operation == operation)?;
        self.message.left += bytes;
        self.message.pieces.push_back(Piece::Range { scan, tag, left: bytes });
        Some(end)
    }

    /// Adds an element of `TxnResponse.responses`. The protobuf tags and lengths before it are filled in once its size is known.
    fn add_to_txn(&mut self, response: Option<Operation>) {
        let place = self.message.pieces.len();
        let before = self.message.left;
        self.message.push_bytes(Bytes::new());
        let mut head = BytesMut::new();
        encode_key(RESPONSES_FIELD, WireType::LengthDelimited, &mut head);
        if let Some(response) = response {
            // The field number of the response in the oneof of `ResponseOp`.
            let field = match &response {
                Operation::ResponseRange(_) => 1,
                Operation::ResponsePut(_) => 2,
                Operation::ResponseDeleteRange(_) => 3,
                Operation::ResponseTxn(_) => 4,
            };
            self.add(response);
            let bytes = self.message.left - before;
            encode_varint((key_len(field) + encoded_len_varint(bytes)) as u64 + bytes, &mut head);
            encode_key(field, WireType::LengthDelimited, &mut head);
            encode_varint(bytes, &mut head);
        } else {
            encode_varint(0, &mut head);
        }
        self.message.left += head.len() as u64;
        self.message.pieces[place] = Piece::Bytes(head.freeze());
    }
}

/// A large gRPC response of known length. It is encoded from a view part by part, whenever the connection has space.
#[derive(Debug)]
pub struct LargeMessage {
    view: View,
    pieces: VecDeque<Piece>,
    /// Bytes of the large response that are not encoded yet.
    left: u64,
    /// A long value that did not fit into the previous part of the response. The next part continues it.
    long: Option<LongValue>,
}

#[derive(Debug)]
enum Piece {
    Bytes(Bytes),
    /// Key-values of the response that `scan` has yet to read: `left` encoded bytes, in fields with the protobuf `tag`.
    Range {
        scan: Box<Scan>,
        tag: u8,
        left: u64,
    },
}

#[derive(Debug)]
struct LongValue {
    id: ChangeId,
    /// Number of the value's bytes that were already written to the response.
    made: usize,
    /// A long value, decompressed once for all parts of the response. `None` if it is stored plain, or too long to keep.
    decompressed: Option<Bytes>,
}

impl LargeMessage {
    fn new(view: View) -> Self {
        Self { view, pieces: VecDeque::new(), left: 0, long: None }
    }

    fn push_bytes(&mut self, bytes: Bytes) {
        self.left += bytes.len() as u64;
        self.pieces.push_back(Piece::Bytes(bytes));
    }

    /// Bytes of the large response that are not encoded yet: at first its whole length, at the end 0.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Encodes the next `space` bytes of the large response, or more by up to one short key-value. Returns fewer bytes, or none,
    /// if the range scan has spent its budget on records that it skips.
    pub fn part(&mut self, space: usize) -> Checked<Bytes> {
        let mut out = BytesMut::with_capacity(space);
        let view = &self.view;
        let mut work = PART_WORK_BYTES;
        while out.len() < space
            && let Some(piece) = self.pieces.front_mut()
        {
            let before = out.len();
            match piece {
                Piece::Bytes(bytes) => {
                    out.put_slice(&bytes.split_to(bytes.len().min(space - before)));
                    if bytes.is_empty() {
                        self.pieces.pop_front();
                    }
                }
                Piece::Range { left: 0, .. } => drop(self.pieces.pop_front()),
                Piece::Range { left, .. } if self.long.is_some() => {
                    if let Some(long) = &mut self.long
                        && long.copy(view, space - before, &mut out)?
                    {
                        self.long = None;
                    }
                    *left -= (out.len() - before) as u64;
                }
                Piece::Range { scan, tag, left } => {
                    let mut sink = Part { out: &mut out, space, tag: *tag, long: &mut self.long };
                    let end = scan.step(view.snapshot(), &mut work, &mut sink)?;
                    *left -= (out.len() - before) as u64;
                    if self.long.is_none() && *left > 0 {
                        assert!(end.is_none(), "invariant: a range is as long as it was measured");
                        break;
                    }
                    if work == 0 && self.long.is_none() {
                        break;
                    }
                }
            }
        }
        self.left -= out.len() as u64;
        Ok(out.freeze())
    }
}

/// Encodes scanned key-values into one part of a large response until it is full. A long value that does not fit is deferred.
struct Part<'a> {
    out: &'a mut BytesMut,
    space: usize,
    tag: u8,
    long: &'a mut Option<LongValue>,
}

impl RangeSink for Part<'_> {
    fn push(&mut self, live: &Live<'_>, shape: KeyValueShape) -> Checked<usize> {
        let fields = KeyValueFields::of(live, shape);
        let begin = self.out.len();
        if fields.is_long() && self.out.len() + fields.field_len() > self.space {
            fields.encode_until_value(self.out);
            // The encoder writes the tag of `RangeResponse.kvs`, but a `prev_kv` has another one.
            self.out[begin] = self.tag;
            *self.long = Some(LongValue { id: live.id, made: 0, decompressed: None });
            // This cost spends the scan's whole budget, so that it stops here.
            return Ok(usize::MAX);
        }
        let bytes = self.out.push(live, shape)?;
        self.out[begin] = self.tag;
        Ok(if self.out.len() < self.space { bytes } else { usize::MAX })
    }
}

impl LongValue {
    /// Appends up to `space` more bytes of a long value to `out`. Returns true once its key-value is completely encoded.
    fn copy(&mut self, view: &View, space: usize, out: &mut BytesMut) -> Checked<bool> {
        let live = Loaded::known(view.snapshot(), self.id)?;
        let fields = KeyValueFields::of(&live, KeyValueShape::Whole);
        let value = fields.value();
        let end = value.len().min(self.made.saturating_add(space));
        let part = self.made..end;
        if part.len() == value.len() {
            value.write(out);
        } else if value.is_kept_decompressed() {
            out.put_slice(&self.decompressed.get_or_insert_with(|| value.to_bytes())[part]);
        } else {
            value.with(|value| out.put_slice(&value[part]));
        }
        self.made = end;
        let is_over = end == value.len();
        if is_over {
            fields.encode_tail(out);
        }
        Ok(is_over)
    }
}
