//! Responses that are too large to be encoded at once: first measured, then encoded in parts from
//! their view.
//!
//! gRPC sends the length of a message before the message. So a first walk adds up the length of the
//! response ([`LargeRead`]), and a second one encodes it ([`LargeMessage`]), a part whenever the
//! connection has space. Between two parts only the position of the second walk is kept, whatever
//! the response's size. Long keys and values are copied in parts, too.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;
use urd_engine::{ChangeId, Checked};
use urd_proto::etcdserverpb::response_op::Response as Operation;
use urd_proto::etcdserverpb::{RangeResponse, ResponseHeader};

use super::draft::{DeferredRead, OPERATION_BYTES, ResponseDraft};
use super::encoding::{
    KVS_TAG, KeyValueFields, KeyValueShape, delimited_field_bytes, encode_key_value, encode_tagged,
};
use super::range_scan::RangeScan;
use super::record::{LiveKeyValue, LoadedKeyValue};
use super::scan::{RangeSink, Scan, ScanEnd, ScanMeasure};
use super::value::ValueForm;
use super::view::View;
use super::work::{self, spend};

/// Scan budget for one part of a large response. It bounds the time spent on records that are
/// skipped.
const PART_WORK_BYTES: usize = 512 * 1024;
/// A key-value with this cost spends a scan's whole budget, so that the scan pauses after it.
const PAUSE_COST: usize = usize::MAX;
/// Tag of `TxnResponse.responses`: field 3, length-delimited.
const RESPONSES_TAG: u8 = 3 << 3 | 2;
/// Tags of `PutResponse.prev_kv` and `DeleteRangeResponse.prev_kvs`: fields 2 and 3,
/// length-delimited.
const PREV_KV_TAG: u8 = 2 << 3 | 2;
const PREV_KVS_TAG: u8 = 3 << 3 | 2;

/// A large response that is being measured.
#[derive(Clone, Debug)]
pub struct LargeRead {
    view: View,
    /// The earliest change as of which any key-values are read. `None` if none are.
    oldest: Option<ChangeId>,
    /// The response without its key-values.
    response: Operation,
    /// The key-values of a range request that were already encoded when its response turned out to
    /// be large.
    encoded_key_values: Bytes,
    /// In the order of the operations.
    unmeasured_reads: std::vec::IntoIter<DeferredRead>,
    current_read: Option<CurrentRead>,
    measured_reads: VecDeque<MeasuredRead>,
    /// Encoded size of the key-values of `measured_reads`.
    finished_reads_bytes: u64,
    /// Estimated memory that the unsent response holds, except for `encoded_key_values` and the scan
    /// in progress.
    held_bytes: usize,
}

#[derive(Clone, Debug)]
struct CurrentRead {
    operation_index: usize,
    scan: Box<Scan>,
    measure: ScanMeasure,
}

#[derive(Clone, Debug)]
struct MeasuredRead {
    operation_index: usize,
    scan: Box<Scan>,
    bytes: u64,
    end: ScanEnd,
}

impl LargeRead {
    /// Continues a range whose response turned out to be large. `scan` reads what follows
    /// `encoded_key_values`.
    pub fn range(scan: RangeScan, encoded_key_values: Bytes) -> Self {
        let (view, scan) = scan.into_parts();
        let oldest = Some(scan.until());
        let response = Operation::ResponseRange(RangeResponse::default());
        let read =
            Self::draft(view, ResponseDraft { response, reads: Vec::new(), operation_count: 1 });
        let current_read = Some(CurrentRead {
            operation_index: 0,
            scan: Box::new(scan),
            measure: ScanMeasure::default(),
        });
        Self { oldest, encoded_key_values, current_read, ..read }
    }

    /// Prepares to read the key-values that `draft` lacks.
    pub fn draft(view: View, draft: ResponseDraft) -> Self {
        Self {
            view,
            oldest: draft.reads.iter().map(|read| read.until).min(),
            response: draft.response,
            encoded_key_values: Bytes::new(),
            unmeasured_reads: draft.reads.into_iter(),
            current_read: None,
            measured_reads: VecDeque::new(),
            finished_reads_bytes: 0,
            held_bytes: draft.operation_count * OPERATION_BYTES,
        }
    }

    /// Measures until about `budget_bytes` have been read. Returns whether the length is known.
    pub fn measure(&mut self, mut budget_bytes: usize) -> Checked<bool> {
        let snapshot = self.view.snapshot();
        loop {
            let CurrentRead { operation_index, mut scan, mut measure } =
                match self.current_read.take() {
                    Some(paused) => paused,
                    None => {
                        let Some(read) = self.unmeasured_reads.next() else { return Ok(true) };
                        CurrentRead {
                            operation_index: read.operation_index,
                            scan: Box::new(read.begin_scan(&self.view)?),
                            measure: ScanMeasure::default(),
                        }
                    }
                };
            let Some(end) = scan.measure(snapshot, &mut budget_bytes, &mut measure)? else {
                self.current_read = Some(CurrentRead { operation_index, scan, measure });
                return Ok(false);
            };
            let bytes = measure.encoded.bytes;
            self.finished_reads_bytes += bytes;
            self.held_bytes += scan.held_bytes();
            self.measured_reads.push_back(MeasuredRead { operation_index, scan, bytes, end });
            spend(&mut budget_bytes, work::OPERATION_COST);
            if budget_bytes == 0 {
                return Ok(self.unmeasured_reads.len() == 0);
            }
        }
    }

    /// Encoded size of the key-values visited so far, which is a lower bound on the response's
    /// length.
    pub fn bytes(&self) -> u64 {
        let current = self.current_read.as_ref().map_or(0, |read| read.measure.encoded.bytes);
        self.encoded_key_values.len() as u64 + self.finished_reads_bytes + current
    }

    /// Estimated memory that the unsent response holds. It grows while [`LargeRead::measure`]
    /// computes the response's length, because a sorted range keeps its keys. Afterwards it is
    /// constant.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes + self.current_read.as_ref().map_or(0, |read| read.scan.held_bytes())
    }

    /// See [`RangeScan::move_to`].
    pub fn move_to(&mut self, view: &View) -> bool {
        let is_counting =
            |read: &CurrentRead| read.scan.is_counting() || read.measure.is_counting();
        !self.current_read.as_ref().is_some_and(is_counting)
            && move_view(&mut self.view, view, self.oldest)
    }

    /// Whether a sort may still add to [`LargeRead::held_bytes`].
    pub fn sorts(&self) -> bool {
        self.current_read.as_ref().is_some_and(|read| read.scan.is_sorted())
            || self.unmeasured_reads.as_slice().iter().any(DeferredRead::is_sorted)
    }

    /// Turns the response into a message to encode, with the given `header`. [`LargeRead::measure`]
    /// must have returned true.
    pub fn into_message(mut self, header: ResponseHeader) -> LargeMessage {
        let is_measured = self.current_read.is_none() && self.unmeasured_reads.len() == 0;
        assert!(is_measured, "invariant: the response's length is known");
        *match &mut self.response {
            Operation::ResponseRange(response) => &mut response.header,
            Operation::ResponsePut(response) => &mut response.header,
            Operation::ResponseDeleteRange(response) => &mut response.header,
            Operation::ResponseTxn(response) => &mut response.header,
        } = Some(header);
        let mut builder = MessageBuilder {
            message: LargeMessage::new(self.view, self.oldest),
            measured_reads: self.measured_reads,
            operation_index: 0,
        };
        builder.message.push_bytes(self.encoded_key_values);
        builder.add_response(self.response);
        assert!(builder.measured_reads.is_empty(), "invariant: each read belongs to an operation");
        builder.message
    }
}

fn move_view(view: &mut View, newer: &View, oldest: Option<ChangeId>) -> bool {
    let can_move = oldest.is_none_or(|until| view.reads_alike(newer, until));
    if can_move {
        *view = newer.clone();
    }
    can_move
}

/// Lays out a response as a sequence of encoded bytes and of range scans that are encoded later.
struct MessageBuilder {
    message: LargeMessage,
    measured_reads: VecDeque<MeasuredRead>,
    /// Index of the next range, put or deletion to add.
    operation_index: usize,
}

impl MessageBuilder {
    /// A range's key-values precede its other fields, whereas `prev_kv`s follow them.
    fn add_response(&mut self, response: Operation) {
        match response {
            Operation::ResponseRange(response) => {
                let end = self.add_deferred_read(KVS_TAG);
                let ScanEnd { more, count } = end.expect("invariant: each range is read");
                let tail = RangeResponse { more, count, ..response };
                self.message.push_bytes(tail.encode_to_vec().into());
            }
            Operation::ResponsePut(response) => {
                self.message.push_bytes(response.encode_to_vec().into());
                self.add_deferred_read(PREV_KV_TAG);
            }
            Operation::ResponseDeleteRange(response) => {
                self.message.push_bytes(response.encode_to_vec().into());
                self.add_deferred_read(PREV_KVS_TAG);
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

    /// Adds the scan for the next operation's key-values, as the protobuf field `tag`. `None` if
    /// that operation reads none.
    fn add_deferred_read(&mut self, tag: u8) -> Option<ScanEnd> {
        let operation_index = self.operation_index;
        self.operation_index += 1;
        let MeasuredRead { scan, bytes: encoded_bytes, end, .. } = self
            .measured_reads
            .pop_front_if(|measured| measured.operation_index == operation_index)?;
        self.message.left_bytes += encoded_bytes;
        self.message.pieces.push_back(Piece::Range { scan, tag, left_bytes: encoded_bytes });
        Some(end)
    }

    /// Adds an element of `TxnResponse.responses`. The protobuf tags and lengths before it are
    /// filled in once its size is known.
    fn add_to_txn(&mut self, response: Option<Operation>) {
        let Some(response) = response else {
            return self.message.push_bytes(Bytes::from_static(&[RESPONSES_TAG, 0]));
        };
        // The tag of the response in the oneof of `ResponseOp`: its field number, length-delimited.
        let response_tag = match &response {
            Operation::ResponseRange(_) => 1 << 3 | 2,
            Operation::ResponsePut(_) => 2 << 3 | 2,
            Operation::ResponseDeleteRange(_) => 3 << 3 | 2,
            Operation::ResponseTxn(_) => 4 << 3 | 2,
        };
        let prefix_index = self.message.pieces.len();
        let len_before = self.message.left_bytes;
        // A placeholder for the prefix. While the message is built, `left_bytes` is its length so
        // far.
        self.message.push_bytes(Bytes::new());
        self.add_response(response);
        let response_bytes = self.message.left_bytes - len_before;
        let mut prefix = BytesMut::new();
        encode_tagged(
            RESPONSES_TAG,
            delimited_field_bytes(response_bytes as usize) as u64,
            &mut prefix,
        );
        encode_tagged(response_tag, response_bytes, &mut prefix);
        self.message.left_bytes += prefix.len() as u64;
        self.message.pieces[prefix_index] = Piece::Bytes(prefix.freeze());
    }
}

/// A measured response, which is encoded part by part.
#[derive(Debug)]
pub struct LargeMessage {
    view: View,
    oldest: Option<ChangeId>,
    pieces: VecDeque<Piece>,
    left_bytes: u64,
    /// A long key-value that did not fit into the previous part of the response. The next part
    /// continues it.
    unfinished: Option<LongKeyValue>,
}

#[derive(Debug)]
enum Piece {
    Bytes(Bytes),
    /// Key-values of the response that `scan` has yet to read: `left_bytes` when encoded, in fields
    /// with the protobuf `tag`.
    Range {
        scan: Box<Scan>,
        tag: u8,
        left_bytes: u64,
    },
}

#[derive(Debug)]
struct LongKeyValue {
    id: ChangeId,
    shape: KeyValueShape,
    /// `None` once all that precedes the value is written.
    written_key_bytes: Option<usize>,
    written_bytes: usize,
    /// A long value, decompressed once for all parts of the response. `None` if it is stored plain.
    decompressed: Option<Bytes>,
}

impl LargeMessage {
    fn new(view: View, oldest: Option<ChangeId>) -> Self {
        Self { view, oldest, pieces: VecDeque::new(), left_bytes: 0, unfinished: None }
    }

    fn push_bytes(&mut self, bytes: Bytes) {
        self.left_bytes += bytes.len() as u64;
        self.pieces.push_back(Piece::Bytes(bytes));
    }

    /// See [`RangeScan::move_to`].
    pub fn move_to(&mut self, view: &View) -> bool {
        move_view(&mut self.view, view, self.oldest)
    }

    /// Bytes that are not encoded yet.
    pub fn left(&self) -> u64 {
        self.left_bytes
    }

    /// The memory of a value that was decompressed for the previous part, and continues in the next.
    pub fn cached_bytes(&self) -> usize {
        self.unfinished.as_ref().and_then(|it| it.decompressed.as_ref()).map_or(0, Bytes::len)
    }

    /// Frees the [cached bytes](Self::cached_bytes), so that the next part decompresses them again.
    pub fn drop_cache(&mut self) {
        if let Some(value) = &mut self.unfinished {
            value.decompressed = None;
        }
    }

    /// Encodes the next `part_bytes` of the large response, or more by up to one short key-value.
    /// Returns fewer bytes, or none, if the range scan has spent its budget on records that it
    /// skips.
    pub fn part(&mut self, part_bytes: usize) -> Checked<Bytes> {
        let mut out = BytesMut::with_capacity(part_bytes);
        let view = &self.view;
        let mut work = PART_WORK_BYTES;
        while out.len() < part_bytes
            && let Some(piece) = self.pieces.front_mut()
        {
            let len_before = out.len();
            match piece {
                Piece::Bytes(bytes) => {
                    out.put_slice(&bytes.split_to(bytes.len().min(part_bytes - len_before)));
                    if bytes.is_empty() {
                        self.pieces.pop_front();
                    }
                }
                Piece::Range { left_bytes: 0, .. } => drop(self.pieces.pop_front()),
                // Finish a long key-value that did not fit, before the scan continues.
                Piece::Range { left_bytes, .. } if self.unfinished.is_some() => {
                    if let Some(unfinished) = &mut self.unfinished
                        && unfinished.copy_part(view, part_bytes - len_before, &mut out)?
                    {
                        self.unfinished = None;
                    }
                    *left_bytes -= (out.len() - len_before) as u64;
                }
                Piece::Range { scan, tag, left_bytes } => {
                    let mut sink = PartSink {
                        out: &mut out,
                        part_bytes,
                        tag: *tag,
                        unfinished: &mut self.unfinished,
                    };
                    let end = scan.step(view.snapshot(), &mut work, &mut sink)?;
                    *left_bytes -= (out.len() - len_before) as u64;
                    if self.unfinished.is_some() {
                        continue;
                    }
                    assert!(
                        end.is_none() || *left_bytes == 0,
                        "invariant: a range is as long as it was measured"
                    );
                    // With bytes left, the scan has paused: the part is full, or the budget is
                    // spent.
                    if *left_bytes > 0 || work == 0 {
                        break;
                    }
                }
            }
        }
        self.left_bytes -= out.len() as u64;
        Ok(out.freeze())
    }
}

/// Encodes key-values into one part until it is full.
struct PartSink<'a> {
    out: &'a mut BytesMut,
    part_bytes: usize,
    tag: u8,
    unfinished: &'a mut Option<LongKeyValue>,
}

impl RangeSink for PartSink<'_> {
    /// If a long key-value does not fit, leaves all from its key on to `unfinished`.
    fn push(&mut self, live: &LiveKeyValue<'_>, shape: KeyValueShape) -> Checked<usize> {
        let fields = KeyValueFields::of(live, shape);
        if fields.is_long() && self.out.len() + fields.field_len() > self.part_bytes {
            fields.encode_tag_and_length(self.tag, self.out);
            fields.encode_before_key(self.out);
            *self.unfinished = Some(LongKeyValue {
                id: live.id,
                shape,
                written_key_bytes: Some(0),
                written_bytes: 0,
                decompressed: None,
            });
            return Ok(PAUSE_COST);
        }
        let encoded_bytes = encode_key_value(self.tag, live, shape, self.out)?;
        Ok(if self.out.len() < self.part_bytes { encoded_bytes } else { PAUSE_COST })
    }
}

impl LongKeyValue {
    /// Appends up to `free_bytes` more of the key and the value to `out`. Returns true once the
    /// key-value is completely encoded.
    fn copy_part(
        &mut self,
        view: &View,
        mut free_bytes: usize,
        out: &mut BytesMut,
    ) -> Checked<bool> {
        let live = LoadedKeyValue::read_existing(view.snapshot(), self.id)?;
        let fields = KeyValueFields::of(&live, self.shape);
        if let Some(begin) = self.written_key_bytes {
            let end = live.key.len().min(begin.saturating_add(free_bytes));
            out.put_slice(&live.key[begin..end]);
            free_bytes -= end - begin;
            self.written_key_bytes = Some(end).filter(|end| *end < live.key.len());
            if self.written_key_bytes.is_some() {
                return Ok(false);
            }
            fields.encode_between_key_and_value(out);
        }
        let value = fields.value();
        let end = value.len().min(self.written_bytes.saturating_add(free_bytes));
        let part = self.written_bytes..end;
        if part.len() == value.len() {
            value.append_uncompressed(out);
        } else if value.form() == ValueForm::Plain {
            out.put_slice(&value.stored_bytes()[part]);
        } else {
            out.put_slice(&self.decompressed.get_or_insert_with(|| value.to_bytes())[part]);
        }
        self.written_bytes = end;
        let is_complete = end == value.len();
        if is_complete {
            fields.encode_after_value(out);
        }
        Ok(is_complete)
    }
}
